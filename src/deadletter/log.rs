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
use super::checkpoint::{LetterCheckpoint, MIN_AUDIT_RECORDS};
use super::ledger::LetterPlaces;
use super::letter::{Letter, LetterId};
use super::pending::PendingReader;
use crate::common::check_result::Outcome;
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::record::Record;
use crate::config::{DeadLetters, KafkaProperties};
use crate::kafka::{
    Creation, EndOffsets, Follower, IfMissing, Inspector, ReadEnd, RequestError, Role, Settings,
    StateReader, Tailer, TopicReader, TopicSpec, describe, read_topic,
};

/// How long a topic just created may take to appear.
const CREATION: Duration = Duration::from_secs(10);
const AUDIT_LOOKUP: Duration = Duration::from_secs(1);
/// The `max.message.bytes` to ask for in turn, before the broker's default. The first is about what a broker takes
/// in one request, which leaves room for what was too large elsewhere. Managed services have the others as caps.
const RECORD_LIMITS: [usize; 4] = [100 << 20, 32 << 20, 20 << 20, 8 << 20];

pub(super) const GROUP: &str = "walpost-dead-letters";
pub(super) const LETTERS: &str = "dead-letter topic";
pub(super) const AUDIT: &str = "audit topic";

/// The dead-letter topic and its audit topic, as one connector sees them.
#[derive(Debug, Clone)]
pub(crate) struct Log {
    pub(super) connector: String,
    pub(super) topics: DeadLetters,
    /// The producer's, since it writes there.
    pub(super) properties: KafkaProperties,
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

/// What [`Log::read`] or [`Log::read_pending`] came across.
#[derive(Debug, Default)]
pub(crate) struct News {
    /// Where the audit topic ended: what is said later is for [`Log::follow`].
    pub(super) audited: EndOffsets,
    /// Records that are no dead letters of walpost.
    pub(crate) foreign: u64,
    /// Where [`Log::read_pending`] ended.
    pub(super) progress: LetterCheckpoint,
    /// How many records of the audit topic it read after the last checkpoint.
    pub(super) audit_records: usize,
}

impl News {
    /// Whether [`Log::next_checkpoint`] is worth a call, after `written` more audit records.
    pub(crate) fn may_need_checkpoint(&self, written: usize) -> bool {
        self.audit_records + written >= MIN_AUDIT_RECORDS
    }

    /// Where the audit topic ended, for [`Log::follow`].
    pub(crate) fn audit_ends(&self) -> EndOffsets {
        self.audited.clone()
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

    pub(crate) fn reader(&self) -> Result<TopicReader, Failure> {
        TopicReader::open(&self.properties, &self.client_id())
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

    /// Hands every letter of the connector to `take`, in the order of each partition.
    ///
    /// # Errors
    /// A topic cannot be read. One that is missing is empty.
    pub(crate) async fn read(
        &self,
        take: impl FnMut(FoundLetter) + Send + 'static,
    ) -> Result<News, Failure> {
        let log = self.clone();
        let decode = move |record: &BorrowedMessage<'_>| log.decode(record);
        self.read_as(decode, take).await
    }

    /// As [`Log::read`], for a source's pending letters. It skips the others as far as a checkpoint allows.
    pub(crate) async fn read_pending(
        &self,
        mut take: impl FnMut(FoundLetter) + Send + 'static,
    ) -> Result<News, Failure> {
        let log = self.clone();
        tokio::task::spawn_blocking(move || PendingReader::new(&log).read(&mut take))
            .await
            .map_err(|error| Failure::internal(format!("read {LETTERS}")).caused_by(error))?
    }

    /// Passes those of a source's letters at `places` that the topic still has to `take`. Blocks.
    pub(crate) fn read_places(
        &self,
        places: &LetterPlaces,
        take: &mut dyn FnMut(FoundLetter),
    ) -> Result<(), Failure> {
        PendingReader::new(self).read_places(places, take)
    }

    /// A source's newest checkpoint, if it is intact. Blocks.
    pub(crate) fn last_checkpoint(&self) -> Result<Option<LetterCheckpoint>, Failure> {
        PendingReader::new(self).last_checkpoint()
    }

    /// The record of a checkpoint, if one is due. It continues from `news` of [`Log::read_pending`].
    pub(crate) async fn next_checkpoint(
        &self,
        news: News,
    ) -> Result<Option<Record<'static>>, Failure> {
        let log = self.clone();
        tokio::task::spawn_blocking(move || PendingReader::new(&log).next_checkpoint(news))
            .await
            .map_err(|error| Failure::internal(format!("read {AUDIT}")).caused_by(error))?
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
    pub(crate) async fn read_as<L>(
        &self,
        decode: impl Fn(&BorrowedMessage<'_>) -> Result<(LetterId, L), Unlike> + Send + 'static,
        take: impl FnMut(FoundLetter<L>) + Send + 'static,
    ) -> Result<News, Failure> {
        let log = self.clone();
        tokio::task::spawn_blocking(move || log.read_both(decode, take))
            .await
            .map_err(|error| {
                Failure::internal(format!("read {LETTERS} {:?}", self.topics.topic))
                    .caused_by(error)
            })?
    }

    /// Passes the records in a span of offsets of each partition to `take`, and returns the results that
    /// are not `None`. It does not read the audit topic.
    pub(crate) async fn read_spans<T: Send + 'static>(
        &self,
        spans: BTreeMap<i32, Range<i64>>,
        take: impl Fn(&BorrowedMessage<'_>) -> Option<T> + Send + 'static,
    ) -> Result<Vec<T>, Failure> {
        let log = self.clone();
        let reading = tokio::task::spawn_blocking(move || -> Result<Vec<T>, Failure> {
            let mut reader = StateReader::open(
                ReadEnd::HighWatermark,
                &log.properties,
                GROUP,
                (LETTERS, &log.topics.topic),
                IfMissing::Empty,
            )?;
            reader.limit_to(&spans);
            let mut taken = Vec::new();
            reader.read_rest(&mut |record| taken.extend(take(record)))?;
            Ok(taken)
        });
        reading
            .await
            .map_err(|error| Failure::internal(format!("read {LETTERS}")).caused_by(error))?
    }

    /// The audit first: what is said of a letter while the letters are read is news for the
    /// follower.
    fn read_both<L>(
        &self,
        decode: impl Fn(&BorrowedMessage<'_>) -> Result<(LetterId, L), Unlike>,
        mut take: impl FnMut(FoundLetter<L>),
    ) -> Result<News, Failure> {
        let mut settled: HashMap<LetterId, Vec<Action>> = HashMap::new();
        let topic = self.topics.audit_topic();
        let audited = read_topic(
            &self.properties,
            GROUP,
            (AUDIT, &topic),
            IfMissing::Empty,
            |message| {
                if let Some(audit) = self.audit(message.payload())
                    && let Some(letter) = audit.letter
                    && audit.action.settles()
                {
                    settled.entry(letter).or_default().push(audit.action);
                }
            },
        )?;
        let mut news = News {
            audited,
            ..News::default()
        };
        let topic = &self.topics.topic;
        read_topic(
            &self.properties,
            GROUP,
            (LETTERS, topic),
            IfMissing::Empty,
            |message| {
                let (id, letter) = match decode(message) {
                    Ok(letter) => letter,
                    Err(unlike) => {
                        news.foreign += u64::from(unlike == Unlike::Letter);
                        return;
                    }
                };
                let found = FoundLetter {
                    id,
                    letter,
                    partition: message.partition(),
                    offset: message.offset(),
                    time_ms: message.timestamp().to_millis(),
                    settled: settled.get_mut(&id).and_then(Vec::pop),
                };
                take(found);
            },
        )?;
        Ok(news)
    }

    /// The audit records with this action.
    pub(crate) async fn audits(&self, action: Action) -> Result<Vec<Audit>, Failure> {
        let log = self.clone();
        let topic = self.topics.audit_topic();
        let reading = tokio::task::spawn_blocking(move || {
            let mut audits = Vec::new();
            read_topic(
                &log.properties,
                GROUP,
                (AUDIT, &topic),
                IfMissing::Empty,
                |message| {
                    audits.extend(
                        log.audit(message.payload())
                            .filter(|audit| audit.action == action),
                    );
                },
            )?;
            Ok(audits)
        });
        reading
            .await
            .map_err(|error| Failure::internal(format!("read {AUDIT}")).caused_by(error))?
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
