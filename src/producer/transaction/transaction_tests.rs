//! Against librdkafka's mock brokers: what each refusal in a transaction leads to. That aborted
//! records stay hidden is tested on a real broker.

use rdkafka::types::{RDKafkaApiKey as Api, RDKafkaRespErr as Answer};

use super::*;
use crate::common::lsn::Lsn;
use crate::producer::Producer;
use crate::producer::tests::{Mock, PATIENCE, TOPIC, cluster, options, origin, record};

const OFFSETS: &str = "walpost-offsets";

fn mock() -> Mock {
    let mock = cluster(1);
    mock.create_topic(OFFSETS, 1, 1).unwrap();
    mock
}

fn open(mock: &Mock) -> Producer {
    let mut options = options(mock, &[("transport", "librdkafka")]);
    options.delivery.exactly_once = Some(ExactlyOnce {
        transactional_id: "group-connector-0".to_owned(),
        boundary: crate::config::Boundary::Poll,
        timeout: Duration::from_secs(10),
        max_records: 5,
    });
    Producer::open(&options).unwrap()
}

async fn fenced(mock: &Mock) -> Producer {
    let mut producer = open(mock);
    producer.fence().await.unwrap();
    producer.prepare(TOPIC).await.unwrap();
    producer
}

fn position(raw: u64) -> PositionRecord {
    PositionRecord {
        topic: OFFSETS.to_owned(),
        key: b"key".to_vec(),
        value: b"{}".to_vec(),
        at: Lsn::new(raw).map(ResumePoint::idle),
    }
}

async fn commit(producer: &mut Producer, raw: u64) -> Result<Committed, Failure> {
    tokio::time::timeout(PATIENCE, producer.commit_now(&[position(raw)]))
        .await
        .expect("the commit is answered in time")
}

fn enqueue(producer: &mut Producer, raw: u64) -> Result<(), Failure> {
    producer.enqueue(&record("k", "1", b"{}"), origin(raw))
}

#[tokio::test]
async fn a_commit_proves_its_position_and_the_next_transaction_begins() {
    let mock = mock();
    let mut producer = fenced(&mock).await;
    for round in 1..=3 {
        enqueue(&mut producer, round * 10).unwrap();
        producer.seal(Lsn::new(round * 10).map(ResumePoint::idle));
        assert_eq!(producer.uncommitted(), 1);
        let committed = commit(&mut producer, round * 10).await.unwrap();
        assert_eq!(committed.resume_point(), position(round * 10).at);
        assert_eq!(producer.uncommitted(), 0);
        assert!(producer.has_room() && producer.is_sound());
    }
    // A position alone.
    assert!(commit(&mut producer, 100).await.is_ok());
    assert_eq!(producer.in_flight().records, 0);
}

#[tokio::test]
async fn nothing_enters_while_a_commit_is_under_way_or_the_limit_is_reached() {
    let mock = mock();
    let mut producer = fenced(&mock).await;
    for n in 1..=4 {
        enqueue(&mut producer, n).unwrap();
        assert!(producer.has_room());
    }
    producer.source_committed();
    for n in 5..=9 {
        assert!(!producer.must_split_transaction() && producer.has_room());
        enqueue(&mut producer, n).unwrap();
    }
    assert!(
        producer.must_split_transaction() && !producer.has_room(),
        "five in one transaction"
    );
    producer.seal(None);
    producer.commit(&[position(9)]).unwrap();
    assert!(producer.is_committing() && !producer.has_room());
    assert!(producer.commit(&[position(9)]).is_err(), "one at a time");
}

#[tokio::test]
async fn an_end_that_may_be_repeated_is_repeated() {
    let mock = mock();
    let mut producer = fenced(&mock).await;
    enqueue(&mut producer, 1).unwrap();
    producer.seal(None);
    mock.request_errors(
        Api::EndTxn,
        &[
            Answer::RD_KAFKA_RESP_ERR_COORDINATOR_NOT_AVAILABLE,
            Answer::RD_KAFKA_RESP_ERR_NOT_COORDINATOR,
            Answer::RD_KAFKA_RESP_ERR_COORDINATOR_LOAD_IN_PROGRESS,
        ],
    );
    assert_eq!(
        commit(&mut producer, 1).await.unwrap().resume_point(),
        position(1).at
    );
}

/// The mock broker closes the connection for this error, and librdkafka repeats the request.
const DISCONNECT: Answer = Answer::RD_KAFKA_RESP_ERR__TRANSPORT;

fn assert_no_transaction_follows(producer: &mut Producer, failure: &Failure, cause: &str) {
    assert_eq!(failure.class(), Class::Retriable, "{failure}");
    assert!(failure.to_string().contains(cause), "{failure}");
    assert!(!producer.is_sound());
    assert!(enqueue(producer, 2).is_err());
    assert!(producer.commit(&[position(2)]).is_err());
}

#[tokio::test]
async fn no_transaction_follows_a_commit_without_a_response() {
    let mock = mock();
    let mut producer = fenced(&mock).await;
    mock.request_errors(Api::EndTxn, &[DISCONNECT]);
    let failure = commit(&mut producer, 1).await.unwrap_err();
    assert_no_transaction_follows(&mut producer, &failure, "not confirmed");
}

#[tokio::test]
async fn no_transaction_follows_an_unconfirmed_abort() {
    for (answer, cause) in [
        (DISCONNECT, "not confirmed"),
        (Answer::RD_KAFKA_RESP_ERR_PRODUCER_FENCED, "fenced"),
    ] {
        let mock = mock();
        let mut producer = fenced(&mock).await;
        enqueue(&mut producer, 1).unwrap();
        producer.seal(None);
        mock.request_errors(Api::EndTxn, &[answer]);
        let failure = producer.abort_when_acknowledged().await.unwrap_err();
        assert_no_transaction_follows(&mut producer, &failure, cause);
    }
}

#[tokio::test]
async fn a_fence_is_told_apart_and_leaves_the_sink_useless() {
    for (api, answer) in [
        (
            Api::EndTxn,
            Answer::RD_KAFKA_RESP_ERR_INVALID_PRODUCER_EPOCH,
        ),
        (Api::EndTxn, Answer::RD_KAFKA_RESP_ERR_PRODUCER_FENCED),
        (
            Api::AddPartitionsToTxn,
            Answer::RD_KAFKA_RESP_ERR_INVALID_PRODUCER_EPOCH,
        ),
        (
            Api::AddPartitionsToTxn,
            Answer::RD_KAFKA_RESP_ERR_PRODUCER_FENCED,
        ),
    ] {
        let mock = mock();
        let mut producer = fenced(&mock).await;
        mock.request_errors(api, &[answer]);
        enqueue(&mut producer, 1).unwrap();
        producer.seal(None);
        let failure = commit(&mut producer, 1).await.unwrap_err();
        assert_eq!(failure.class(), Class::Retriable, "{failure}");
        for word in ["fenced", "\"group-connector-0\"", "releasing the slot"] {
            assert!(
                failure.to_string().contains(word),
                "{api:?} {answer:?}: {failure}"
            );
        }
        assert!(!producer.is_sound());
        producer.abandon().await;
    }
}

#[tokio::test]
async fn what_fails_a_transaction_is_named_not_its_consequences() {
    for (api, answer, class, word) in [
        (
            Api::AddPartitionsToTxn,
            Answer::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED,
            Class::Retriable,
            "WRITE",
        ),
        (
            Api::Produce,
            Answer::RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE,
            Class::Poison,
            "max.message.bytes",
        ),
        (
            Api::EndTxn,
            Answer::RD_KAFKA_RESP_ERR_TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
            Class::Config,
            "transactional id",
        ),
    ] {
        let mock = mock();
        let mut producer = fenced(&mock).await;
        mock.request_errors(api, &[answer]);
        enqueue(&mut producer, 1).unwrap();
        producer.seal(None);
        // So that the record, not the position, meets the answer.
        let failure = loop {
            if api != Api::Produce {
                break commit(&mut producer, 1).await.unwrap_err();
            }
            let moved = tokio::time::timeout(PATIENCE, producer.progressed());
            if let Err(failure) = moved.await.expect("the refusal is heard in time") {
                break failure;
            }
        };
        assert_eq!(failure.class(), class, "{failure}");
        assert!(failure.to_string().contains(word), "{failure}");
        assert!(!producer.is_sound());
        producer.abandon().await;
    }
}

#[tokio::test]
async fn a_beginning_that_only_an_operator_can_make_possible_is_config() {
    for (answer, word) in [
        (
            Answer::RD_KAFKA_RESP_ERR_TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
            "transactional id",
        ),
        (
            Answer::RD_KAFKA_RESP_ERR_INVALID_TRANSACTION_TIMEOUT,
            "transaction.max.timeout.ms",
        ),
    ] {
        let mock = mock();
        mock.request_errors(Api::InitProducerId, &[answer]);
        let failure = open(&mock).fence().await.unwrap_err();
        assert_eq!(failure.class(), Class::Config, "{failure}");
        assert!(failure.to_string().contains(word), "{failure}");
    }
}

#[tokio::test]
async fn a_dropped_producer_leaves_its_transaction_before_the_client_is_destroyed() {
    let mock = mock();
    let mut producer = fenced(&mock).await;
    enqueue(&mut producer, 1).unwrap();
    let client = Arc::clone(producer.client.client());
    drop(producer);
    let deadline = Instant::now() + PATIENCE;
    while Arc::strong_count(&client) > 1 {
        assert!(Instant::now() < deadline, "the report thread did not end");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let record = rdkafka::producer::BaseRecord::<str, str, usize>::with_opaque_to(TOPIC, 0);
    let sent = client.send(record).map_err(|(error, _)| code_of(&error));
    assert_eq!(sent, Err(Code::State));
}
