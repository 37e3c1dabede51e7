use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;

use super::super::link::peer::{Action, PATIENCE, Peer, versions_up_to, wait_until};
use super::super::machine::Error;
use super::super::wire::{self, Api};
use super::*;
use crate::kafka::Fallback;

const TRANSACTIONAL: &[(&str, &str)] = &[("transactional.id", "test")];

#[derive(PartialEq)]
enum TestRecord {
    Ordinary,
    Panicking,
}

impl Record for TestRecord {
    fn content(
        &self,
        now_ms: i64,
    ) -> wire::Record<'_, impl ExactSizeIterator<Item = (&[u8], Option<&[u8]>)>> {
        assert!(*self == Self::Ordinary, "a deliberate panic");
        wire::Record {
            key: None,
            value: None,
            headers: std::iter::empty(),
            timestamp_ms: now_ms,
        }
    }

    fn size(&self) -> usize {
        0
    }

    fn is_alone(&self) -> bool {
        false
    }
}

#[derive(Default)]
struct Reports {
    outcomes: Mutex<Vec<Result<(), Code>>>,
    errors: ClientErrors,
    has_failed: AtomicBool,
}

impl Reporter<TestRecord> for Reports {
    fn delivered(&self, _: &str, _: i32, _: i64, records: &[TestRecord]) {
        self.outcomes
            .lock()
            .extend(records.iter().map(|_| Ok::<(), Code>(())));
    }

    fn rejected(&self, _: &str, _: i32, code: Code, _: &TestRecord) {
        self.outcomes.lock().push(Err(code));
    }

    fn errors(&self) -> &ClientErrors {
        &self.errors
    }

    fn disconnected(&self) {}

    fn failed(&self) {
        self.has_failed.store(true, Ordering::SeqCst);
    }
}

struct Client {
    driver: Driver<TestRecord>,
    reports: Arc<Reports>,
}

impl Client {
    fn start(peer: &Peer, properties: &[(&str, &str)]) -> Self {
        let reports = Arc::new(Reports::default());
        let driver = Driver::start(peer.settings(properties), Arc::clone(&reports)).unwrap();
        Self { driver, reports }
    }

    fn send(&self, record: TestRecord) {
        self.driver.send(&Arc::from("t"), 0, vec![record]);
        self.driver.wake();
    }

    async fn outcomes(&self) -> Vec<Result<(), Code>> {
        wait_until(|| self.driver.pending() == 0).await;
        self.reports.outcomes.lock().clone()
    }
}

async fn finish(call: impl Future<Output = TransactionResult>) -> TransactionResult {
    tokio::time::timeout(PATIENCE, call).await.unwrap()
}

#[tokio::test]
async fn a_record_is_delivered_after_a_disconnect_and_a_timeout() {
    static STATUS: OnceLock<Arc<Status>> = OnceLock::new();
    let has_ignored = AtomicBool::new(false);
    let peer = Peer::start(None, move |request| match request.api {
        // On a busy machine, a request can time out before the peer closes its connection.
        Api::Produce if STATUS.wait().disconnects.load(Ordering::SeqCst) == 0 => Action::Close,
        Api::Produce if !has_ignored.swap(true, Ordering::SeqCst) => Action::Ignore,
        _ => Action::Succeed,
    });
    let client = Client::start(&peer, &[("request.timeout.ms", "1000")]);
    STATUS.get_or_init(|| Arc::clone(&client.driver.status));
    client.send(TestRecord::Ordinary);
    assert_eq!(client.outcomes().await, [Ok(())]);
    assert_eq!(client.driver.disconnects(), 1);
    assert_eq!(
        client.reports.errors.current(),
        None,
        "neither is a warning"
    );
    drop(client);
    peer.wait_until_closed().await;
}

#[tokio::test]
async fn a_purge_rejects_all_records_and_allows_only_an_abort() {
    let peer = Peer::on(Api::Produce, Action::Ignore);
    let client = Client::start(&peer, TRANSACTIONAL);
    let driver = &client.driver;
    finish(driver.init_transactions()).await.unwrap();
    client.send(TestRecord::Ordinary);
    wait_until(|| !peer.received(Api::Produce).is_empty()).await;
    driver.purge();
    client.send(TestRecord::Ordinary);
    driver.send_by_hash(&Arc::from("t"), 0, TestRecord::Ordinary);
    assert_eq!(client.outcomes().await, [Err(Code::PurgeQueue); 3]);
    assert_eq!(
        finish(driver.commit_transaction()).await,
        Err(TransactionError::Undelivered)
    );
    finish(driver.abort_transaction()).await.unwrap();
    drop(client);
    peer.wait_until_closed().await;
    assert_eq!(peer.received(Api::Produce).len(), 1);
    assert_eq!(peer.received(Api::EndTxn).len(), 1);
}

#[tokio::test]
async fn a_purge_leaves_the_outcome_of_a_running_commit_unknown() {
    let peer = Peer::on(Api::EndTxn, Action::Ignore);
    let client = Client::start(&peer, TRANSACTIONAL);
    let driver = &client.driver;
    finish(driver.init_transactions()).await.unwrap();
    client.send(TestRecord::Ordinary);
    let commits = [driver.commit_transaction(), driver.commit_transaction()];
    wait_until(|| !peer.received(Api::EndTxn).is_empty()).await;
    driver.purge();
    for commit in commits {
        assert!(matches!(
            finish(commit).await,
            Err(TransactionError::Unknown { .. })
        ));
    }
    finish(driver.abort_transaction()).await.unwrap_err();
    peer.wait_until_closed().await;
    assert_eq!(peer.received(Api::EndTxn).len(), 1);
}

#[tokio::test]
async fn a_broker_without_the_needed_versions_is_fatal() {
    let peer = Peer::on(Api::ApiVersions, Action::Respond(versions_up_to(8)));
    let client = Client::start(&peer, &[]);
    client.send(TestRecord::Ordinary);
    assert_eq!(client.outcomes().await, [Err(Code::PurgeQueue)]);
    let (code, message) = client.driver.fatal().unwrap();
    assert_eq!(code, Code::InvalidConfig);
    assert!(message.contains("Produce v9"), "{message}");
}

#[tokio::test]
async fn an_incompatible_response_asks_for_one_restart_with_librdkafka() {
    let without_topics = vec![0, 1, 0, 0, 0, 0, 0];
    // Tagged fields, throttle time and error code, then producer id, epoch and tagged fields.
    let unsupported_version = [&[0_u8, 0, 0, 0, 0, 0, 35][..], &[0; 11]].concat();
    for (api, response, expected) in [
        (Api::ApiVersions, versions_up_to(8), "Produce v9"),
        (Api::Metadata, vec![0], "malformed"),
        (Api::Produce, without_topics, "does not match"),
        (Api::InitProducerId, unsupported_version, "UNSUPPORTED"),
    ] {
        let peer = Peer::on(api, Action::Respond(response));
        let fallback = Fallback::default();
        let reports = Arc::new(Reports::default());
        let mut settings = peer.settings(&[]);
        settings.fallback = Some(fallback.clone());
        let driver = Driver::start(settings, Arc::clone(&reports)).unwrap();
        let client = Client { driver, reports };
        client.send(TestRecord::Ordinary);
        wait_until(|| client.driver.fatal().is_some() || client.driver.pending() == 0).await;
        let reason = fallback.reason().unwrap();
        assert!(reason.contains(expected), "{reason}");
        assert!(fallback.take_restart());
        assert!(!fallback.take_restart());
    }
}

#[tokio::test]
async fn a_repeated_connection_error_is_recorded_once() {
    let peer = Peer::on(Api::ApiVersions, Action::Close);
    let client = Client::start(&peer, &[("reconnect.backoff.ms", "1")]);
    client.send(TestRecord::Ordinary);
    let errors = &client.reports.errors;
    wait_until(|| errors.current().is_some()).await;
    errors.clear();
    let before = peer.received(Api::ApiVersions).len();
    wait_until(|| peer.received(Api::ApiVersions).len() >= before + 2).await;
    assert_eq!(errors.current(), None);
}

#[tokio::test]
async fn a_panic_of_the_thread_fails_the_producer() {
    let client = Client::start(&Peer::on(Api::Produce, Action::Succeed), &[]);
    client.send(TestRecord::Panicking);
    assert!(client.outcomes().await.is_empty());
    assert!(client.reports.has_failed.load(Ordering::SeqCst));
    assert_eq!(client.driver.fatal().unwrap().1, THREAD_ENDED);
    finish(client.driver.commit_transaction())
        .await
        .unwrap_err();
}

#[test]
fn a_brokers_code_never_becomes_a_local_error() {
    for (number, code) in [
        (10, Code::MessageSizeTooLarge),
        (-169, Code::Unknown),
        (i16::MAX, Code::Unknown),
    ] {
        assert_eq!(status::code_of(Error::Broker(number)), code);
    }
}
