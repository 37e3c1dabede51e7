//! Acts with `mark.sent.statement`.

use crate::broker_faults::BrokerFault;
use crate::plan::{Fault, Plan};
use crate::stage::Stage;
use crate::support::Connector;

pub(crate) const SCHEMA: &str = "alter table outbox add sent_at timestamptz";

pub(crate) fn configure(connector: Connector) -> Connector {
    let statement = "UPDATE outbox SET sent_at = now() WHERE id = ANY (:ids)";
    (connector.set("mark.sent.statement", statement))
        .set("mark.unsent.condition", "sent_at IS NULL")
}

/// After a crash, a row is marked only if its topic still has the record.
pub(crate) fn adapt(plan: &mut Plan) {
    let faults = &mut plan.faults;
    faults.retain(|(_, fault)| !matches!(fault, Fault::Broker(BrokerFault::RecreateTopic { .. })));
}

/// The highest marked number of each key.
pub(crate) fn newest_marked(stage: &mut Stage) -> Vec<(String, i64)> {
    let sql = "select aggregateid, max(n) from outbox where sent_at is not null group by 1";
    stage.ask(sql).unwrap_or_default()
}

pub(crate) fn all_marked(stage: &mut Stage) -> Result<(), String> {
    let sql = "select aggregateid, count(*) from outbox where sent_at is null group by 1";
    match stage.ask(sql) {
        Some(unmarked) if unmarked.is_empty() => Ok(()),
        unmarked => Err(format!(
            "delivered rows are not marked, by key: {unmarked:?}"
        )),
    }
}
