//! A fast wrong answer does not count: every record is read back and checked.

use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::KafkaError;
use rdkafka::message::{BorrowedMessage, Headers as _, Message as _};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};

use crate::harness::backlog::Backlog;
use crate::harness::workload::{CHANGES, KEYS};
use crate::support::wait;

/// Reads all partitions of a topic from the beginning, and says where each ends.
fn reader(bootstrap: &str, topic: &str) -> BaseConsumer {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("group.id", "reader")
        .set("enable.auto.commit", "false")
        .set("enable.partition.eof", "true")
        .set("fetch.queue.backoff.ms", "10")
        .set("fetch.wait.max.ms", "10")
        .create()
        .unwrap();
    let mut list = TopicPartitionList::new();
    for partition in 0..partitions(&consumer, topic) {
        list.add_partition_offset(topic, partition, Offset::Beginning)
            .unwrap();
    }
    consumer.assign(&list).unwrap();
    consumer
}

/// Reads what is written to `topics` from now on.
pub(crate) fn follower(bootstrap: &str, topics: &[String]) -> BaseConsumer {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("group.id", "reader")
        .set("enable.auto.commit", "false")
        .set("fetch.wait.max.ms", "100")
        .create()
        .unwrap();
    let mut list = TopicPartitionList::new();
    let lookup = Lookup::new(bootstrap);
    for topic in topics {
        let ends = lookup.end_offsets(topic, lookup.partitions(topic));
        for (partition, end) in (0..).zip(ends) {
            list.add_partition_offset(topic, partition, Offset::Offset(end))
                .unwrap();
        }
    }
    consumer.assign(&list).unwrap();
    consumer
}

/// A client that cannot fetch. librdkafka may crash if one client both fetches and lists offsets.
pub(crate) struct Lookup(BaseConsumer);

impl Lookup {
    pub(crate) fn new(bootstrap: &str) -> Self {
        Self::with_isolation(bootstrap, "read_committed")
    }

    pub(crate) fn with_isolation(bootstrap: &str, level: &str) -> Self {
        let mut config = ClientConfig::new();
        config.set("isolation.level", level);
        Self(config.set("bootstrap.servers", bootstrap).create().unwrap())
    }

    pub(crate) fn partitions(&self, topic: &str) -> i32 {
        partitions(&self.0, topic)
    }

    /// The last stable offset of each partition, or its high watermark with `read_uncommitted`.
    pub(crate) fn end_offsets(&self, topic: &str, partitions: i32) -> Vec<i64> {
        wait::value("the leaders list their offsets", wait::SOON, || {
            let mut list = TopicPartitionList::new();
            list.add_partition_range(topic, 0, partitions - 1);
            list.set_all_offsets(Offset::End).unwrap();
            #[expect(clippy::disallowed_methods, reason = "this client cannot fetch")]
            let ends = self.0.offsets_for_times(list, wait::SOON).ok()?;
            let ends = ends.elements().into_iter();
            ends.map(|end| end.offset().to_raw().filter(|end| *end >= 0))
                .collect()
        })
    }
}

/// How many partitions `topic` has.
fn partitions(consumer: &BaseConsumer, topic: &str) -> i32 {
    wait::value("the broker knows the topic", wait::SOON, || {
        let metadata = consumer.fetch_metadata(Some(topic), wait::SOON).ok()?;
        Some(metadata.topics()[0].partitions().len() as i32).filter(|count| *count > 0)
    })
}

/// Reads a topic to its end without looking at the records, and returns their number.
pub(crate) fn count(bootstrap: &str, topic: &str) -> u64 {
    let mut seen = 0;
    read(bootstrap, topic, |_| seen += 1);
    seen
}

/// One record for each row, and each with a value of more than `bytes`.
pub(crate) fn large_values(bootstrap: &str, topic: &str, rows: u64, bytes: usize) {
    let mut seen = 0;
    read(bootstrap, topic, |message| {
        assert!(message.payload_len() > bytes, "a record lacks its value");
        seen += 1;
    });
    assert_eq!(seen, rows, "each row is one record of {topic}");
}

fn read(bootstrap: &str, topic: &str, mut visit: impl FnMut(&BorrowedMessage<'_>)) {
    let consumer = reader(bootstrap, topic);
    let mut open = partitions(&consumer, topic);
    while open > 0 {
        match consumer.poll(Duration::from_secs(120)) {
            Some(Ok(message)) => visit(&message),
            Some(Err(KafkaError::PartitionEOF(_))) => open -= 1,
            Some(Err(error)) => panic!("{topic}: {error}"),
            None => panic!("{topic} is not read to its end"),
        }
    }
}

/// Each row exactly once, each key in the order of commits, each value made from its own row.
pub(crate) fn records(backlog: &Backlog<'_>, topic: &str) {
    if backlog.workload.has_change_events() {
        change_events(backlog, topic);
    } else {
        decoded_records(backlog, topic, <[u8]>::to_vec);
    }
}

/// Each event exactly once, with its operation and the key of its row, and each update after its insert.
fn change_events(backlog: &Backlog<'_>, topic: &str) {
    let inserts = backlog.rows - backlog.updates;
    let insert_op = if backlog.workload.has_snapshot() {
        "r"
    } else {
        "c"
    };
    let mut is_seen = vec![false; usize::try_from(backlog.rows).unwrap()];
    read(&backlog.stage.scene.kafka.bootstrap(), topic, |message| {
        let n = row_number(message);
        let (row, op) = if n > inserts {
            (n - inserts, "u")
        } else {
            (n, insert_op)
        };
        assert_eq!(
            last_between(message.payload(), ("\"op\":\"", "\"")),
            op,
            "event {n}"
        );
        assert_eq!(
            last_between(message.key(), ("-8000-", "\"")).parse::<u64>(),
            Ok(row),
            "event {n}"
        );
        assert!(
            !std::mem::replace(&mut is_seen[n as usize - 1], true),
            "event {n} comes once"
        );
        assert!(
            is_seen[row as usize - 1],
            "event {n} follows the insert of its row"
        );
    });
    assert!(!is_seen.contains(&false), "each event is in {topic}");
}

/// Searches from the end, because a schema may precede the data.
fn last_between<'a>(bytes: Option<&'a [u8]>, (before, after): (&str, &str)) -> &'a str {
    let text = std::str::from_utf8(bytes.unwrap_or_default()).unwrap();
    let found = text
        .rsplit_once(before)
        .and_then(|(_, rest)| rest.split_once(after));
    found.unwrap_or_else(|| panic!("no {before} in {text}")).0
}

/// As [`records`], for values that `decode` turns into text.
pub(crate) fn decoded_records(
    backlog: &Backlog<'_>,
    topic: &str,
    decode: impl Fn(&[u8]) -> Vec<u8>,
) {
    let bootstrap = backlog.stage.scene.kafka.bootstrap();
    outbox_records(&bootstrap, topic, backlog.rows, |n, value| {
        check_value(backlog, n, &decode(value))
    });
}

/// Each row exactly once, and each key in the order of commits. `check` gets each row's number and value.
pub(crate) fn outbox_records(bootstrap: &str, topic: &str, rows: u64, check: impl Fn(u64, &[u8])) {
    let mut seen = 0;
    let mut last = vec![0; usize::try_from(KEYS).unwrap()];
    read(bootstrap, topic, |message| {
        let n = row_number(message);
        let key = key_number(message);
        assert_eq!(n % KEYS, key, "row {n} has its own key");
        let last = &mut last[usize::try_from(key).unwrap()];
        assert!(*last < n, "row {n} comes after row {last} of its key");
        *last = n;
        seen += 1;
        check(n, message.payload().unwrap_or_default());
    });
    assert_eq!(seen, rows, "each row is one record of {topic}");
}

/// From the header `id`, whose tail is the row's number, or from the payload of a change event.
pub(crate) fn row_number(message: &BorrowedMessage<'_>) -> u64 {
    let id =
        (message.headers()).and_then(|headers| headers.iter().find(|header| header.key == "id"));
    let Some(id) = id else {
        return last_between(message.payload(), CHANGES.proof)
            .parse()
            .unwrap();
    };
    let id = std::str::from_utf8(id.value.expect("an id")).unwrap();
    let digits = id.trim_matches('"').rsplit('-').next().unwrap();
    digits.parse().unwrap_or_else(|_| panic!("id {id:?}"))
}

fn key_number(message: &BorrowedMessage<'_>) -> u64 {
    let key = std::str::from_utf8(message.key().expect("a key")).unwrap();
    key[1..].parse().unwrap_or_else(|_| panic!("key {key:?}"))
}

fn check_value(backlog: &Backlog<'_>, n: u64, value: &[u8]) {
    let value = std::str::from_utf8(value).unwrap();
    let (before, after) = backlog.workload.proof;
    let found = value.find(before).map(|at| &value[at + before.len()..]);
    let number = found.and_then(|rest| rest.split(after).next());
    assert_eq!(
        number.and_then(|digits| digits.parse().ok()),
        Some(n),
        "the value of row {n} is {value:?}"
    );
}
