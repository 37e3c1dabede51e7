//! What the application has sent and been told, and its comparison with what Kafka has stored.

use std::collections::BTreeSet;

use super::Verdict;
use super::broker::{Outcome, Value};
use super::log::Log;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Report {
    Delivered { offset: i64 },
    Rejected,
}

#[derive(Debug, PartialEq, Eq)]
struct Sent {
    value: Value,
    partition: usize,
    producer: usize,
    transaction: usize,
    report: Option<Report>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct History {
    /// The records, whose absolute values count from 1.
    sent: Vec<Sent>,
    /// The outcome that each transaction must have; `None` if either is allowed.
    transactions: Vec<Option<Outcome>>,
    /// Counts the producers before the current one.
    producer: usize,
    /// The current producer's records without a report.
    pub(super) pending: usize,
}

fn index_of(value: Value) -> usize {
    usize::try_from(value.abs() - 1).unwrap()
}

impl History {
    pub(super) fn on_new_producer(&mut self) {
        self.producer += 1;
        self.pending = 0;
    }

    pub(super) fn begin_transaction(&mut self) {
        self.transactions.push(Some(Outcome::Abort));
    }

    pub(super) fn expect_outcome(&mut self, outcome: Option<Outcome>) {
        *self.transactions.last_mut().unwrap() = outcome;
    }

    pub(super) fn next_value(&self) -> Value {
        Value::try_from(self.sent.len() + 1).unwrap()
    }

    pub(super) fn on_sent(&mut self, value: Value, partition: usize) {
        self.pending += 1;
        self.sent.push(Sent {
            value,
            partition,
            producer: self.producer,
            transaction: self.transactions.len() - 1,
            report: None,
        });
    }

    /// The record that the same producer sent to the same partition before this one.
    fn predecessor(&self, value: Value) -> Option<&Sent> {
        let record = &self.sent[index_of(value)];
        self.sent[..index_of(value)]
            .iter()
            .rfind(|earlier| earlier.partition == record.partition)
            .filter(|earlier| earlier.producer == record.producer)
    }

    pub(super) fn on_delivered(&mut self, value: Value, offset: i64, log: &Log) -> Verdict {
        if log.value_at(offset) != Some(value) {
            return Err(format!(
                "record {value} is not stored at its acknowledged offset {offset}"
            ));
        }
        if self
            .predecessor(value)
            .is_some_and(|earlier| !matches!(earlier.report, Some(Report::Delivered { .. })))
        {
            return Err(format!(
                "record {value} was acknowledged before its predecessor"
            ));
        }
        self.on_report(value, Report::Delivered { offset })
    }

    pub(super) fn on_rejected(&mut self, value: Value) -> Verdict {
        self.on_report(value, Report::Rejected)
    }

    fn on_report(&mut self, value: Value, report: Report) -> Verdict {
        if self.sent[index_of(value)].report.replace(report).is_some() {
            return Err(format!("record {value} was reported twice"));
        }
        self.pending -= 1;
        Ok(())
    }

    /// Each record must be in its partition, and after its predecessor. For producers without transactions.
    pub(super) fn check_order(&self, logs: &[Log]) -> Verdict {
        for (partition, log) in logs.iter().enumerate() {
            let mut seen = BTreeSet::new();
            for value in log.committed() {
                if self.sent[index_of(value)].partition != partition {
                    return Err(format!("record {value} is in the wrong partition"));
                }
                if self
                    .predecessor(value)
                    .is_some_and(|earlier| !seen.contains(&earlier.value))
                {
                    return Err(format!("record {value} has overtaken its predecessor"));
                }
                seen.insert(value);
            }
        }
        Ok(())
    }

    /// The partitions must hold exactly the records of the committed transactions, in order.
    pub(super) fn check_transactions(&self, logs: &[Log]) -> Verdict {
        let visible: BTreeSet<usize> = logs
            .iter()
            .flat_map(Log::committed)
            .map(|value| self.sent[index_of(value)].transaction)
            .collect();
        let is_committed = |transaction: usize| match self.transactions[transaction] {
            Some(outcome) => outcome == Outcome::Commit,
            None => visible.contains(&transaction),
        };
        for (partition, log) in logs.iter().enumerate() {
            let expected: Vec<Value> = self
                .sent
                .iter()
                .filter(|record| record.partition == partition && is_committed(record.transaction))
                .map(|record| record.value)
                .collect();
            let committed = log.committed();
            if committed != expected {
                return Err(format!(
                    "partition {partition} has committed {committed:?} instead of {expected:?}"
                ));
            }
        }
        Ok(())
    }
}

pub(super) fn check_no_duplicates(logs: &[Log]) -> Verdict {
    let mut seen = BTreeSet::new();
    match logs
        .iter()
        .flat_map(Log::committed)
        .find(|value| !seen.insert(*value))
    {
        Some(value) => Err(format!("record {value} is stored twice")),
        None => Ok(()),
    }
}
