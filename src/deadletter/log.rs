//! The two topics: created, read from end to end, and followed.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::time::Duration;

use rdkafka::Message as _;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::message::BorrowedMessage;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::DropGuard;

use super::audit::{Action, Audit};
use super::letter::{Letter, LetterId};
use crate::common::check_result::Outcome;
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::config::{DeadLetters, KafkaProperties};
use crate::kafka::{
    Creation, EndOffsets, Follower, IfMissing, Inspector, ReadEnd, RequestError, Role, Settings,
    StateReader, Tailer, TopicReader, TopicSpec, describe,
};

/// How long a topic just created may take to appear.
const CREATION: Duration = Duration::from_secs(10);
const AUDIT_LOOKUP: Duration = Duration::from_secs(1);
/// The `max.message.bytes` to ask for in turn, before the broker's default. The first is about what a broker takes
/// in one request, which leaves room for what was too large elsewhere. Managed services have the others as caps.
const RECORD_LIMITS: [usize; 4] = [100 << 20, 32 << 20, 20 << 20, 8 << 20];

/// How many of a source's letters wait between the thread that reads them and their receiver.
pub(super) const READ_AHEAD: usize = 64;

const GROUP: &str = "walpost-dead-letters";
pub(super) const LETTERS: &str = "dead-letter topic";
pub(super) const AUDIT: &str = "audit topic";

/// The dead-letter topic and its audit topic, as one connector sees them.
#[derive(Debug, Clone)]
pub(crate) struct Log {
    pub(super) connector: String,
    pub(super) topics: DeadLetters,
    /// The producer's, since it writes there.
    properties: KafkaProperties,
}

/// Why a record of the dead-letter topic is left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unlike {
    /// It is no dead letter of walpost.
    Letter,
    /// It is one of another connector.
    Connector,
}

/// A letter of the connector, found in the topic.
#[derive(Debug)]
pub(crate) struct FoundLetter<L = Letter> {
    /// The letter.
    pub(crate) letter: L,
    /// Its name.
    pub(crate) id: LetterId,
    /// Where it is.
    pub(crate) partition: i32,
    /// Where it is.
    pub(crate) offset: i64,
    /// When it was written, milliseconds since the Unix epoch.
    pub(crate) time_ms: Option<i64>,
    /// What became of it; `None` while it waits.
    pub(crate) settled: Option<Action>,
}

impl<L> FoundLetter<L> {
    pub(crate) fn place(&self) -> (LetterId, i32, i64) {
        (self.id, self.partition, self.offset)
    }

    pub(super) fn pending(record: &BorrowedMessage<'_>, id: LetterId, letter: L) -> Self {
        Self {
            letter,
            id,
            partition: record.partition(),
            offset: record.offset(),
            time_ms: record.timestamp().to_millis(),
            settled: None,
        }
    }
}

impl Log {
    /// The topics of the connector called `connector`, which writes there with these properties; nothing
    /// is asked yet.
    pub(crate) fn new(connector: &str, topics: &DeadLetters, producer: &KafkaProperties) -> Self {
        Self {
            connector: connector.to_owned(),
            topics: topics.clone(),
            properties: producer.clone(),
        }
    }

    /// Sees to it that the topics are there, the second one only if `audited`.
    ///
    /// # Errors
    /// `Config` or `Retriable`, naming topic and right or property.
    pub(crate) async fn create(&self, audited: bool) -> Result<(), Failure> {
        self.warn_if_deleted().await?;
        self.ensure_both(audited, Creation::Create).await?;
        self.warn_of_retention(audited).await;
        Ok(())
    }

    pub(crate) async fn warn_of_retention(&self, audited: bool) {
        if let Some(warning) = self.retention_warning(audited).await {
            warn!(LogCode::DeadLettersMayExpire, "{warning}");
        }
    }

    /// The limits by which Kafka deletes records of the topics, as far as their settings can be read.
    pub(crate) async fn retention_warning(&self, audited: bool) -> Option<String> {
        let admin = Inspector::open(&self.properties).ok()?;
        let audit = self.topics.audit_topic();
        let topics = [
            (
                LETTERS,
                &self.topics.topic,
                "deletes pending records, whose events are then lost",
            ),
            (
                AUDIT,
                &audit,
                "deletes its records, and replayed or discarded ones become pending again",
            ),
        ];
        let mut warnings = Vec::new();
        for (what, topic, effect) in topics.into_iter().take(1 + usize::from(audited)) {
            let settings = admin.topic_settings(topic).await.unwrap_or_default();
            let limits = [
                ("retention.ms", settings.retention_ms),
                ("retention.bytes", settings.retention_bytes),
            ];
            for (name, limit) in limits {
                if let Some(limit @ 0..) = limit {
                    warnings.push(format!(
                        "{what} {topic:?} has {name}={limit}, so Kafka {effect}; set {name}=-1 on it"
                    ));
                }
            }
        }
        (!warnings.is_empty()).then(|| warnings.join("; "))
    }

    /// The audit topic is created second, so on its own it shows that the dead-letter topic was deleted.
    /// Nothing else shows that to a process that did not run at the time.
    pub(crate) async fn warn_if_deleted(&self) -> Result<(), Failure> {
        if self.exists().await? {
            return Ok(());
        }
        let admin = Inspector::open(&self.properties)?;
        let audit = self.topics.audit_topic();
        // Delivery may have no ACL for the audit topic, and must not wait for one.
        let found = timeout(AUDIT_LOOKUP, admin.partition_count(&audit, Duration::ZERO));
        if let Ok(Ok(Some(_))) = found.await {
            let summary = format!("the {LETTERS} was deleted, so any pending records are lost");
            warn!(
                LogCode::DeadLettersLost,
                topic = self.topics.topic,
                message = super::loss_warning(summary).as_field()
            );
        }
        Ok(())
    }

    /// The dead-letter topic and the audit topic.
    pub(crate) fn topic_names(&self) -> [String; 2] {
        [self.topics.topic.clone(), self.topics.audit_topic()]
    }

    pub(crate) fn reader(&self) -> Result<TopicReader, Failure> {
        TopicReader::open(&self.properties, &self.client_id()).map(TopicReader::with_short_queue)
    }

    /// Fails where [`Log::create`] would, and creates nothing.
    pub(crate) async fn validate(&self, audited: bool) -> Result<(), Failure> {
        self.ensure_both(audited, Creation::ValidateOnly).await
    }

    async fn ensure_both(&self, audited: bool, creation: Creation) -> Result<(), Failure> {
        let admin = Inspector::open(&self.properties)?;
        self.ensure(
            &admin,
            LETTERS,
            &self.topics.topic,
            &RECORD_LIMITS,
            creation,
        )
        .await?;
        if audited {
            self.ensure(&admin, AUDIT, &self.topics.audit_topic(), &[], creation)
                .await?;
        }
        Ok(())
    }

    /// Whether the dead-letter topic is there.
    ///
    /// # Errors
    /// As [`Log::create`].
    pub(crate) async fn exists(&self) -> Result<bool, Failure> {
        let admin = Inspector::open(&self.properties)?;
        let found = admin
            .partition_count(&self.topics.topic, Duration::ZERO)
            .await?;
        Ok(found.is_some())
    }

    /// As [`Inspector::describe_existing`], for the dead-letter topic.
    pub(crate) async fn describe_existing(&self) -> Result<Outcome, Failure> {
        let admin = Inspector::open(&self.properties)?;
        Ok(admin.describe_existing(&self.topics.topic).await)
    }

    fn client_id(&self) -> String {
        format!("walpost-dead-letters-{}", self.connector)
    }

    async fn ensure(
        &self,
        admin: &Inspector,
        what: &str,
        topic: &str,
        record_limits: &[usize],
        creation: Creation,
    ) -> Result<(), Failure> {
        if admin
            .partition_count(topic, Duration::ZERO)
            .await?
            .is_some()
        {
            return self.check(admin, what, topic).await;
        }
        let mut limits = record_limits.iter().copied();
        let (is_new, max_message_bytes) = loop {
            let limit = limits.next();
            let plan = TopicSpec {
                topic,
                partitions: 1,
                replication_factor: self.topics.replication_factor,
                settings: &topic_settings(limit),
            };
            match admin.create(&plan, creation).await {
                Ok(is_new) => break (is_new, limit),
                Err(error) if limit.is_some() && may_reject_a_setting(error.code) => {}
                Err(error) => return Err(creation.mark(&error, not_created(what, &plan, &error))),
            }
        };
        if creation == Creation::ValidateOnly {
            return Ok(());
        }
        if is_new {
            tracing::info!(topic, max_message_bytes, "created the {what}");
        }
        match admin.partition_count(topic, CREATION).await? {
            Some(_) if is_new => Ok(()),
            Some(_) => self.check(admin, what, topic).await,
            None => Err(Failure::retriable(format!(
                "create {what} {topic:?}: it has not appeared yet"
            ))
            .coded(LogCode::TopicMissing)),
        }
    }

    /// A compacted topic would keep only the last letter of each aggregate.
    async fn check(&self, admin: &Inspector, what: &str, topic: &str) -> Result<(), Failure> {
        // Nothing else needs the settings, so they may stay unknown.
        let settings = admin.topic_settings(topic).await.unwrap_or_default();
        if let Some(policy) = settings.cleanup_policy.filter(|policy| policy.compacts) {
            return Err(Failure::config(format!(
                "{what} {topic:?} has cleanup.policy={policy}, so that all but the newest \
                 record of an aggregate would be deleted; set cleanup.policy=delete on it"
            ))
            .coded(LogCode::TopicMisconfigured));
        }
        Ok(())
    }

    /// Hands every letter of the connector to `take`, in the order of each partition. Returns the number of
    /// records that are no dead letters of walpost.
    ///
    /// # Errors
    /// A topic cannot be read. One that is missing is empty.
    pub(crate) async fn read(
        &self,
        take: impl AsyncFnMut(FoundLetter) -> Result<(), Failure>,
    ) -> Result<u64, Failure> {
        let log = self.clone();
        let decode = move |record: &BorrowedMessage<'_>| log.decode(record);
        self.read_as(READ_AHEAD, decode, take).await
    }

    /// Parses a record of a source's dead-letter topic.
    pub(crate) fn decode(
        &self,
        record: &BorrowedMessage<'_>,
    ) -> Result<(LetterId, Letter), Unlike> {
        let letter = Letter::decode(record.payload().unwrap_or_default());
        let letter = letter.map_err(|_| Unlike::Letter)?;
        if letter.connector == self.connector {
            Ok((letter.id(), letter))
        } else {
            Err(Unlike::Connector)
        }
    }

    /// The same for letters of another form.
    pub(crate) async fn read_as<L: Send + 'static>(
        &self,
        read_ahead: usize,
        decode: impl Fn(&BorrowedMessage<'_>) -> Result<(LetterId, L), Unlike> + Send + 'static,
        take: impl AsyncFnMut(FoundLetter<L>) -> Result<(), Failure>,
    ) -> Result<u64, Failure> {
        self.stream(read_ahead, take, move |log, take| {
            // The audit topic comes first, so that each letter's state is known when it arrives.
            let mut settled: HashMap<LetterId, Vec<Action>> = HashMap::new();
            log.read_audits(&mut |audit| {
                if let (Some(letter), true) = (audit.letter, audit.action.settles()) {
                    settled.entry(letter).or_default().push(audit.action);
                }
            })?;
            let mut foreign = 0;
            log.open(LETTERS, &log.topics.topic)?.read_rest(
                &mut |record| match decode(record) {
                    Ok((id, letter)) => take(FoundLetter {
                        settled: settled.get_mut(&id).and_then(Vec::pop),
                        ..FoundLetter::pending(record, id, letter)
                    }),
                    Err(unlike) => foreign += u64::from(unlike == Unlike::Letter),
                },
            )?;
            Ok(foreign)
        })
        .await
    }

    /// Passes the records in a span of offsets of each partition to `take`, and returns the results that
    /// are not `None`. It does not read the audit topic.
    pub(crate) async fn read_spans<T: Send + 'static>(
        &self,
        spans: BTreeMap<i32, Range<i64>>,
        take: impl Fn(&BorrowedMessage<'_>) -> Option<T> + Send + 'static,
    ) -> Result<Vec<T>, Failure> {
        self.blocking(move |log| {
            let mut reader = log.open(LETTERS, &log.topics.topic)?;
            reader.limit_to(&spans);
            let mut taken = Vec::new();
            reader.read_rest(&mut |record| taken.extend(take(record)))?;
            Ok(taken)
        })
        .await
    }

    /// The audit records with this action.
    pub(crate) async fn audits(&self, action: Action) -> Result<Vec<Audit>, Failure> {
        self.blocking(move |log| {
            let mut audits = Vec::new();
            log.read_audits(&mut |audit| {
                if audit.action == action {
                    audits.push(audit);
                }
            })?;
            Ok(audits)
        })
        .await
    }

    fn read_audits(&self, take: &mut dyn FnMut(Audit)) -> Result<(), Failure> {
        let mut reader = self.open(AUDIT, &self.topics.audit_topic())?;
        reader.read_rest(&mut |record| {
            if let Some(audit) = self.audit(record.payload()) {
                take(audit);
            }
        })
    }

    pub(super) fn open(&self, what: &str, topic: &str) -> Result<StateReader, Failure> {
        let end = ReadEnd::HighWatermark;
        StateReader::open(
            end,
            &self.properties,
            GROUP,
            (what, topic),
            IfMissing::Empty,
        )
    }

    /// Runs `read` on a blocking thread, and meanwhile passes what it finds to `take`.
    pub(super) async fn stream<F: Send + 'static, T: Send + 'static>(
        &self,
        read_ahead: usize,
        mut take: impl AsyncFnMut(F) -> Result<(), Failure>,
        read: impl FnOnce(&Log, &mut dyn FnMut(F)) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let (sender, mut receiver) = mpsc::channel(read_ahead);
        // The receiver is gone only after a failure or a cancellation.
        let reading =
            self.blocking(move |log| read(log, &mut |found| drop(sender.blocking_send(found))));
        let taking = async move {
            while let Some(found) = receiver.recv().await {
                take(found).await?;
            }
            Ok(())
        };
        let (read, taken) = tokio::join!(reading, taking);
        taken.and(read)
    }

    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Log) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let log = self.clone();
        tokio::task::spawn_blocking(move || read(&log))
            .await
            .map_err(|error| Failure::internal(format!("read {LETTERS}")).caused_by(error))?
    }

    pub(crate) fn audit(&self, value: Option<&[u8]>) -> Option<Audit> {
        Audit::decode(value.unwrap_or_default())
            .ok()
            .filter(|audit| audit.connector == self.connector)
    }

    /// Follows what is said in the audit topic from `audit_ends` on.
    ///
    /// # Errors
    /// The client cannot be made.
    pub(crate) fn follow(&self, audit_ends: &EndOffsets) -> Result<Tail, Failure> {
        let settings = Settings::translate(&self.properties, Role::Consumer, &self.client_id())?;
        let topic = self.topics.audit_topic();
        let tailer = Tailer::new(&settings, GROUP, (AUDIT, &topic), audit_ends)?;
        let (sender, receiver) = mpsc::unbounded_channel();
        let log = self.clone();
        Ok(Tail {
            receiver,
            _stop_on_drop: tailer.spawn("dead-letters", AuditForwarder { log, sender })?,
        })
    }
}

/// Sends the connector's audit records to its [`Tail`]. A send fails only once that is dropped,
/// which also stops the thread.
struct AuditForwarder {
    log: Log,
    sender: mpsc::UnboundedSender<Result<Audit, Failure>>,
}

impl Follower for AuditForwarder {
    const POLL_TIMEOUT: Duration = Duration::from_millis(250);

    fn on_record(&mut self, record: &BorrowedMessage<'_>) {
        if let Some(audit) = self.log.audit(record.payload()) {
            let _ = self.sender.send(Ok(audit));
        }
    }

    fn on_failure(&mut self, failure: Failure) {
        let _ = self.sender.send(Err(failure));
    }
}

/// What is said in the audit topic, as it is said.
pub(crate) struct Tail {
    receiver: mpsc::UnboundedReceiver<Result<Audit, Failure>>,
    _stop_on_drop: DropGuard,
}

impl Tail {
    /// The next record. Cancel-safe.
    ///
    /// # Errors
    /// The topic can be followed no longer.
    pub(crate) async fn next(&mut self) -> Result<Audit, Failure> {
        match self.receiver.recv().await {
            Some(said) => said,
            None => Err(Failure::retriable(
                "the thread that follows the audit topic has ended",
            )),
        }
    }
}

/// Records are kept for ever: a letter that a broker deletes would release its aggregate.
fn topic_settings(max_message_bytes: Option<usize>) -> BTreeMap<String, String> {
    let mut settings = BTreeMap::from([
        ("cleanup.policy".to_owned(), "delete".to_owned()),
        ("retention.ms".to_owned(), "-1".to_owned()),
        ("retention.bytes".to_owned(), "-1".to_owned()),
    ]);
    if let Some(bytes) = max_message_bytes {
        settings.insert("max.message.bytes".to_owned(), bytes.to_string());
    }
    settings
}

/// Services differ in the code with which they reject a value above their cap.
fn may_reject_a_setting(code: Code) -> bool {
    matches!(
        code,
        Code::InvalidConfig | Code::InvalidRequest | Code::PolicyViolation
    )
}

fn not_created(what: &str, plan: &TopicSpec<'_>, error: &RequestError) -> Failure {
    let code = error.code;
    let attempt = format!("create {what} {:?}", plan.topic);
    match code {
        Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed => {
            Failure::retriable(format!(
                "{attempt}: {}; grant CREATE on the topic or the cluster to the producer's \
                 principal, or create it with one partition, cleanup.policy=delete, \
                 retention.ms=-1 and retention.bytes=-1",
                describe(code)
            ))
            .coded(LogCode::KafkaAclMissing)
        }
        _ => plan.failure(&attempt, "errors.deadletterqueue.topic", error),
    }
}
