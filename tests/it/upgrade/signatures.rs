//! The signatures of the functions in release 8b0a05c, checked by the compiler.
//!
//! `make semver` does not compare the types of parameters and results. A line here never changes.

#![allow(dead_code, unused_mut, clippy::all, reason = "compiled, never run")]

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Map, Value};
use tokio::time::Instant;
use tokio_postgres::Row;
use tokio_util::sync::CancellationToken;
use walpost::avro::{Error, Schema};
use walpost::cluster::{Cluster, Configs, Entry, Known, States, StatusRecord, Verdict};
use walpost::commands::{
    Finding, InitRequest, LetterFilter, ListFormat, OffsetArgument, RecoverRequest, RelayOptions,
    VerifyRequest,
};
use walpost::config::properties::Family;
use walpost::config::{
    Config, Connector, Database, DatePattern, DatePatternError, DeadLetters, Definition,
    ErrorPolicy, Field, Host, KafkaProperties, LoadRequest, Loaded, NameFilter, Notice, Parameter,
    Pattern, Plugin, Problem, Properties, Query, Reconciliation, RegexError, Renamed, Secret,
    SessionTarget, SinkConnector, Slot, SourceConnector, SqlType, SslMode, Statement, TableFilter,
    TopicRewriter, Validation, Worker, WorkerPairs,
};
use walpost::deadletter::{
    Action, Admission, Audit, Cause, ErrorStage, FoundLetter, Full, Kept, Letter, LetterId, Log,
    News, RowOperation, Tail, Unreadable, Waiting,
};
use walpost::dry_run::{PreviewRequest, ShadowRequest};
use walpost::error::{Class, Failure};
use walpost::fleet::{Assignment, Fleet, RunState};
use walpost::foreign::Events;
use walpost::herder::{
    Away, Herder, Info, LetterAction, PartitionOffset, Refusal, Restart, Status, WaitingLetters,
};
use walpost::http::Listeners;
use walpost::http::bodies::{Changes, Creation};
use walpost::keystore::{Identity, StoreError};
use walpost::lsn::{CommitInfo, Lsn, ResumePoint};
use walpost::observability::{
    About, Awaited, Backlog, LogFormat, Logger, Observability, Progress, Queue, ServerHealth,
    SnapshotView, State, Telemetry, TopicCounter, Trouble,
};
use walpost::offset::{
    Decision, OffsetIdentity, OffsetStore, Own, OwnTables, Ownership, Partial, Policy, ServerFacts,
    SlotFacts, Stored, StoredOffset,
};
use walpost::outbox::{Item, Notices, Outbox, Outcome, Poison, Subject};
use walpost::postgres::protocol::ReplicationFrame;
use walpost::postgres::row::{Cell, Column, Span, Tuple};
use walpost::postgres::{Malformed, Prepared, ServerIdentity, Session};
use walpost::producer::{
    BatchSize, Committed, Delivered, InFlight, Moved, PositionRecord, Producer, ProducerOptions,
};
use walpost::reconcile::{FindingClass, KeyFinding, ReconcileRequest, RunTotals};
use walpost::record::{Origin, Record};
use walpost::source::pgoutput::{Message, ParseError};
use walpost::source::row::{Change, Event, LogicalMessage, Relation, TableFacts};
use walpost::source::{
    CreatedSlot, Foreign, Holder, Inventory, OutboxTable, Preflight, PublicationReport,
    Replication, ServerSample, SetupLock, SlotState, SnapshotProgress, SnapshotReader, Source,
    StartOptions, Unfinished,
};

/// Assigns each function to a pointer of its released type.
macro_rules! pointers {
    ($($function:path => $pointer:ty;)*) => {
        $(const _: $pointer = $function;)*
    };
}

/// Calls each function with typed arguments: those that are async, generic or borrow from an argument.
macro_rules! calls {
    ($($function:path [$($name:ident: $type:ty),*] $(.$then:tt $(($($none:tt)*))?)? -> $result:ty;)*) => {
        $(const _: () = {
            async fn call($($name: $type),*) {
                let _: $result = $function($($name),*)$(.$then $(($($none)*))?)?;
            }
        };)*
    };
}

pointers! {
    Schema::decode => fn(&Schema, &[u8]) -> Result<String, Error>;
    Schema::parse => fn(&str, &[String]) -> Result<Schema, Error>;
    Cluster::entry => fn(&Cluster, &str) -> Option<Entry>;
    Cluster::known => fn(&Cluster, &str) -> Option<Known>;
    Cluster::names => fn(&Cluster) -> Vec<String>;
    Cluster::verdict => fn(&Cluster, &str) -> Option<Verdict>;
    Configs::orders => fn(&Configs) -> u64;
    StatusRecord::is_claim => fn(&StatusRecord) -> bool;
    walpost::cluster::task => fn(&Properties) -> Properties;
    walpost::commands::user_of_shell => fn() -> String;
    walpost::commands::validate => fn(&LoadRequest) -> Result<Loaded, Vec<Problem>>;
    Connector::name => fn(&Connector) -> &str;
    Connector::origin => fn(&Connector) -> &str;
    Database::words => fn(&Database) -> &'static [(&'static str, &'static str)];
    DatePattern::format => fn(&DatePattern, i64) -> String;
    DatePattern::new => fn(&str) -> Result<DatePattern, DatePatternError>;
    DeadLetters::audit_topic => fn(&DeadLetters) -> String;
    Definition::connector => fn(&Definition) -> Properties;
    Definition::only => fn(&Definition, &Connector) -> Definition;
    Definition::resolve => fn(&Definition) -> Result<Loaded, Vec<Problem>>;
    Definition::with => fn(&Definition, &str, &BTreeMap<String, String>) -> Definition;
    ErrorPolicy::letters_in_use => fn(&ErrorPolicy) -> Option<&DeadLetters>;
    Host::is_socket => fn(&Host) -> bool;
    KafkaProperties::overlaid => fn(&KafkaProperties, &KafkaProperties) -> KafkaProperties;
    NameFilter::excludes => fn(&NameFilter, &str) -> bool;
    NameFilter::takes => fn(&NameFilter, &str) -> bool;
    Notice::log => fn(&Notice);
    Parameter::new => fn(&'static str, SqlType) -> Parameter;
    Pattern::as_str => fn(&Pattern) -> &str;
    Pattern::matches => fn(&Pattern, &str) -> bool;
    Pattern::new => fn(&str) -> Result<Pattern, RegexError>;
    Plugin::fields => fn(&Plugin) -> Vec<Field>;
    Plugin::is_called => fn(&Plugin, &str) -> bool;
    Plugin::is_connector => fn(&Plugin) -> bool;
    Properties::class => fn(&Properties) -> &str;
    Properties::mask => fn(&mut Properties);
    Properties::name => fn(&Properties) -> &str;
    Properties::unmask => fn(&mut Properties, &Properties);
    Reconciliation::at_source => fn(&Reconciliation) -> Vec<&Query>;
    Secret::reveal => fn(&Secret) -> &str;
    SessionTarget::word => fn(SessionTarget) -> &'static str;
    SinkConnector::group => fn(&SinkConnector) -> &str;
    SourceConnector::at => fn(&SourceConnector, &Host) -> SourceConnector;
    SourceConnector::following => fn(&SourceConnector, Vec<Renamed>) -> SourceConnector;
    SourceConnector::wants_messages => fn(&SourceConnector) -> bool;
    SslMode::word => fn(SslMode) -> &'static str;
    Statement::new => fn(&str, &[Parameter]) -> Result<Statement, String>;
    TableFilter::excludes => fn(&TableFilter, &str, &str) -> bool;
    TableFilter::names => fn(&TableFilter, &str, &str) -> bool;
    TableFilter::takes => fn(&TableFilter, &str, &str) -> bool;
    TableFilter::takes_leaf => fn(&TableFilter, &str, &str) -> bool;
    TopicRewriter::rewrite => fn(&TopicRewriter, &str) -> Result<Option<String>, fancy_regex::Error>;
    Validation::new => fn(&Properties, &[Problem]) -> Validation;
    walpost::config::database_at => fn(&str, &str) -> Result<Database, String>;
    walpost::config::load => fn(&LoadRequest) -> Result<Loaded, Vec<Problem>>;
    walpost::config::plugins => fn() -> Vec<Plugin>;
    walpost::config::properties::Kind::describe => fn(walpost::config::properties::Kind) -> String;
    walpost::config::properties::json => fn() -> Value;
    walpost::config::properties::markdown => fn() -> String;
    walpost::config::source_from_pairs => fn(&str, Vec<(String, String)>, &WorkerPairs) -> Result<SourceConnector, Vec<Problem>>;
    walpost::config::users => fn(&[u8]) -> Vec<(String, String)>;
    Action::label => fn(Action) -> &'static str;
    Action::settles => fn(Action) -> bool;
    Audit::decode => fn(&[u8]) -> Result<Audit, Unreadable>;
    Audit::of => fn(&Letter, Action, &str, i64) -> Audit;
    Audit::on => fn(&str, &[u8], Action, &str, i64) -> Audit;
    Audit::record => fn(&Audit, &str) -> Record<'static>;
    Cause::label => fn(Cause) -> &'static str;
    ErrorStage::label => fn(ErrorStage) -> &'static str;
    Kept::tuple => fn(&Kept) -> Tuple<'_>;
    Letter::decode => fn(&[u8]) -> Result<Letter, Unreadable>;
    Letter::describe => fn(&Letter) -> String;
    Letter::encode => fn(&Letter) -> Vec<u8>;
    Letter::id => fn(&Letter) -> LetterId;
    Letter::is_of_snapshot => fn(&Letter) -> bool;
    Letter::record => fn(&Letter, &str, Option<&str>, i64) -> Record<'static>;
    Letter::table => fn(&Letter) -> Option<String>;
    Log::follow => fn(&Log, News) -> Result<Tail, Failure>;
    Log::new => fn(&str, &DeadLetters, &KafkaProperties) -> Log;
    RowOperation::label => fn(RowOperation) -> &'static str;
    Waiting::admit => fn(&mut Waiting, LetterId, Option<&[u8]>) -> Result<Admission, Full>;
    Waiting::aggregates => fn(&Waiting) -> usize;
    Waiting::expect_no_more => fn(&mut Waiting) -> Result<(), Full>;
    Waiting::expects => fn(&Waiting, LetterId) -> bool;
    Waiting::expects_any => fn(&Waiting) -> bool;
    Waiting::holds => fn(&Waiting, &[u8]) -> bool;
    Waiting::is_idle => fn(&Waiting) -> bool;
    Waiting::letters => fn(&Waiting) -> usize;
    Waiting::passed => fn(&mut Waiting, Lsn) -> Result<(), Full>;
    Waiting::recover => fn(&mut Waiting, LetterId, Option<&[u8]>, Option<Lsn>) -> Result<(), Full>;
    Waiting::settle => fn(&mut Waiting, LetterId, Option<&[u8]>) -> bool;
    Class::exit_code => fn(Class) -> u8;
    Class::label => fn(Class) -> &'static str;
    Failure::about_access => fn(Failure) -> Failure;
    Failure::about_held_slot => fn(Failure) -> Failure;
    Failure::about_rights => fn(Failure) -> Failure;
    Failure::about_server_stopping => fn(Failure) -> Failure;
    Failure::at => fn(Failure, Origin) -> Failure;
    Failure::class => fn(&Failure) -> Class;
    Failure::event => fn(&Failure) -> Option<&str>;
    Failure::in_words => fn(Failure, &[(&str, &str)]) -> Failure;
    Failure::is_about_access => fn(&Failure) -> bool;
    Failure::is_about_held_slot => fn(&Failure) -> bool;
    Failure::is_about_rights => fn(&Failure) -> bool;
    Failure::is_server_stopping => fn(&Failure) -> bool;
    Failure::of_event => fn(Failure, Option<String>) -> Failure;
    Failure::on_topic => fn(Failure, &str) -> Failure;
    Failure::once_worked => fn(Failure) -> Failure;
    Failure::origin => fn(&Failure) -> Option<Origin>;
    Failure::topic => fn(&Failure) -> Option<&str>;
    Failure::within => fn(Failure, &str) -> Failure;
    Assignment::all => fn(Config) -> Vec<Assignment>;
    Fleet::add => fn(&Fleet, Assignment, bool) -> Result<(), Failure>;
    Fleet::new => fn(CancellationToken) -> Fleet;
    Fleet::observability => fn(&Fleet) -> &Observability;
    Fleet::state => fn(&Fleet, &str) -> Option<RunState>;
    Fleet::topics => fn(&Fleet, &str) -> Vec<String>;
    walpost::foreign::share_arenas => fn();
    Herder::info => fn(&Herder, &str) -> Result<Info, Refusal>;
    Herder::names => fn(&Herder) -> Result<Vec<String>, Refusal>;
    Herder::observability => fn(&Herder) -> &Observability;
    Herder::of_cluster => fn(Fleet, &str, Config) -> Herder;
    Herder::of_files => fn(Fleet, &str, Config) -> Result<Herder, Failure>;
    Herder::plugin_fields => fn(&str) -> Result<Vec<Field>, Refusal>;
    Herder::status => fn(&Herder, &str) -> Result<Status, Refusal>;
    Herder::take_over => fn(&Herder, Cluster);
    Herder::tasks => fn(&Herder, &str) -> Result<Vec<Properties>, Refusal>;
    Herder::topics => fn(&Herder, &str) -> Result<Vec<String>, Refusal>;
    Herder::worker_id => fn(&Herder) -> &str;
    walpost::herder::Kind::of => fn(&Properties) -> walpost::herder::Kind;
    Listeners::addresses => fn(&Listeners) -> Result<Vec<SocketAddr>, Failure>;
    Listeners::worker_id => fn(&Listeners) -> &str;
    walpost::http::bodies::changes => fn(&[u8]) -> Result<Changes, Refusal>;
    walpost::http::bodies::config => fn(Option<&str>, &[u8]) -> Result<Properties, Refusal>;
    walpost::http::bodies::creation => fn(&[u8]) -> Result<Creation, Refusal>;
    walpost::http::bodies::letters => fn(&[u8]) -> Result<LetterFilter, Refusal>;
    walpost::http::bodies::level => fn(&[u8]) -> Result<String, Refusal>;
    walpost::http::bodies::offsets => fn(&[u8]) -> Result<Vec<PartitionOffset>, Refusal>;
    walpost::http::probe => fn(&str) -> Result<(), Failure>;
    walpost::keystore::certificates => fn(&[u8], Option<&str>) -> Result<Vec<CertificateDer<'static>>, StoreError>;
    walpost::keystore::identity => fn(&[u8], Option<&str>, Option<&str>) -> Result<Identity, StoreError>;
    walpost::keystore::private_key => fn(&[u8], Option<&str>) -> Result<PrivateKeyDer<'static>, StoreError>;
    Lsn::as_u64 => fn(Lsn) -> u64;
    Lsn::bytes_since => fn(Lsn, Lsn) -> u64;
    Lsn::new => fn(u64) -> Option<Lsn>;
    ResumePoint::after_commit => fn(Lsn, CommitInfo) -> ResumePoint;
    ResumePoint::after_message => fn(Lsn) -> ResumePoint;
    ResumePoint::commit => fn(ResumePoint) -> Option<CommitInfo>;
    ResumePoint::idle => fn(Lsn) -> ResumePoint;
    ResumePoint::lsn => fn(ResumePoint) -> Lsn;
    ResumePoint::restored => fn(Lsn, Option<CommitInfo>) -> ResumePoint;
    ResumePoint::slot_start => fn(Lsn) -> ResumePoint;
    Observability::connector => fn(&Observability, About) -> Telemetry;
    Observability::forget => fn(&Observability, &Telemetry);
    Observability::new => fn() -> Observability;
    Observability::topics => fn(&Observability, &str) -> Vec<String>;
    Telemetry::awaits => fn(&Telemetry, Awaited);
    Telemetry::backlog => fn(&Telemetry, Option<Backlog>);
    Telemetry::beat => fn(&Telemetry);
    Telemetry::blocked => fn(&Telemetry, usize, usize);
    Telemetry::dead_letter => fn(&Telemetry, &'static str);
    Telemetry::dropped => fn(&Telemetry, &'static str, u64);
    Telemetry::error => fn(&Telemetry, Class);
    Telemetry::failed => fn(&Telemetry, Class, String);
    Telemetry::progress => fn(&Telemetry, &Progress);
    Telemetry::queue => fn(&Telemetry, Queue);
    Telemetry::reconciled => fn(&Telemetry, Vec<(&'static str, u64)>);
    Telemetry::reconnected => fn(&Telemetry);
    Telemetry::renamed_tables => fn(&Telemetry, usize);
    Telemetry::repeated => fn(&Telemetry, u64);
    Telemetry::replaced => fn(&Telemetry, &'static str, u64);
    Telemetry::retry => fn(&Telemetry);
    Telemetry::server => fn(&Telemetry, Option<ServerHealth>);
    Telemetry::snapshot => fn(&Telemetry, Option<SnapshotView>);
    Telemetry::snapshot_completed => fn(&Telemetry);
    Telemetry::state => fn(&Telemetry, State);
    Telemetry::topic => fn(&Telemetry, &str) -> TopicCounter;
    Telemetry::trouble => fn(&Telemetry, Trouble, Option<String>);
    TopicCounter::add => fn(&TopicCounter, u64, u64);
    TopicCounter::add_unkeyed => fn(&TopicCounter, u64);
    walpost::observability::flush_log => fn(Duration);
    walpost::observability::init_logging => fn(Option<&str>, LogFormat) -> Result<(), Failure>;
    walpost::observability::loggers => fn() -> BTreeMap<String, Logger>;
    walpost::observability::queue_logs => fn() -> Result<(), Failure>;
    walpost::observability::set_logger => fn(&str, &str) -> Option<Vec<String>>;
    walpost::observability::write_log => fn(&[u8]);
    Decision::streams => fn(&Decision) -> bool;
    OffsetStore::describe => fn(&OffsetStore) -> String;
    OffsetStore::identify => fn(&mut OffsetStore, OffsetIdentity);
    OffsetStore::owes_tables => fn(&OffsetStore) -> bool;
    OffsetStore::recall => fn(&mut OffsetStore, Ownership, Option<&StoredOffset>);
    OffsetStore::record => fn(&OffsetStore, ResumePoint, Option<Partial>) -> Result<PositionRecord, Failure>;
    OffsetStore::snapshot_record => fn(&OffsetStore) -> Result<PositionRecord, Failure>;
    OffsetStore::stop_record => fn(&OffsetStore, ResumePoint, Option<Partial>, Partial) -> Result<PositionRecord, Failure>;
    OffsetStore::stopped_behind => fn(&OffsetStore) -> Option<Partial>;
    Ownership::all => fn(&Ownership) -> OwnTables;
    Ownership::find => fn(&Ownership, u32) -> Option<Own>;
    Ownership::is_owed => fn(&Ownership) -> bool;
    Ownership::learn => fn(&Ownership, u32, Own);
    Ownership::recall => fn(&Ownership, OwnTables);
    Ownership::settle => fn(&Ownership, &OwnTables, OwnTables, OwnTables, Lsn);
    Ownership::warn_of => fn(&Ownership, u32) -> bool;
    Policy::of => fn(&SourceConnector) -> Policy;
    SlotFacts::is_invalidated => fn(&SlotFacts) -> bool;
    Stored::resume_point => fn(&Stored) -> ResumePoint;
    Stored::with => fn(&Committed) -> Option<Stored>;
    StoredOffset::decode => fn(&Map<String, Value>) -> Result<StoredOffset, String>;
    walpost::offset::decide => fn(Option<&StoredOffset>, Option<&SlotFacts>, &ServerFacts, &Policy) -> Decision;
    Outbox::bind => fn(&mut Outbox, &Arc<Relation>, &TableFacts) -> Result<(), Failure>;
    Outbox::heartbeat => fn(&Outbox, i64) -> Result<Record<'static>, Failure>;
    Outbox::new => fn(&SourceConnector, &str) -> Outbox;
    Outbox::take_notices => fn(&mut Outbox) -> Notices;
    Prepared::for_events => fn(Prepared) -> Prepared;
    Session::host => fn(&Session) -> &Host;
    Session::is_closed => fn(&Session) -> bool;
    walpost::postgres::protocol::parse_data_row => fn(&[u8], &mut Vec<Span>) -> Result<(), Malformed>;
    walpost::postgres::protocol::parse_frame => fn(&[u8]) -> Result<ReplicationFrame, Malformed>;
    walpost::postgres::protocol::parse_row_description => fn(&[u8]) -> Result<Vec<Column>, Malformed>;
    walpost::postgres::protocol::split_message => fn(&[u8]) -> Result<Option<(u8, usize)>, Malformed>;
    BatchSize::learned => fn(&BatchSize) -> Option<usize>;
    Committed::resume_point => fn(&Committed) -> Option<ResumePoint>;
    Delivered::resume_point => fn(&Delivered) -> ResumePoint;
    Producer::be_wary => fn(&mut Producer);
    Producer::commit => fn(&mut Producer, &PositionRecord) -> Result<(), Failure>;
    Producer::fail => fn(&Producer);
    Producer::fill_ratio => fn(&Producer) -> f64;
    Producer::has_room => fn(&Producer) -> bool;
    Producer::has_whole => fn(&Producer) -> bool;
    Producer::in_flight => fn(&Producer) -> InFlight;
    Producer::is_committing => fn(&Producer) -> bool;
    Producer::is_cut => fn(&Producer) -> bool;
    Producer::is_idle => fn(&Producer) -> bool;
    Producer::is_sound => fn(&Producer) -> bool;
    Producer::open => fn(&ProducerOptions) -> Result<Producer, Failure>;
    Producer::seal => fn(&mut Producer, Option<ResumePoint>);
    Producer::source_committed => fn(&mut Producer);
    Producer::trouble => fn(&Producer) -> Option<String>;
    Producer::uncommitted => fn(&Producer) -> u64;
    walpost::producer::client_build => fn() -> String;
    FindingClass::label => fn(FindingClass) -> &'static str;
    walpost::redact::redact => fn(&str) -> Cow<'_, str>;
    walpost::redact::redact_one => fn(&str, &str) -> String;
    OutboxTable::label => fn(&OutboxTable) -> String;
    OutboxTable::qualified => fn(&OutboxTable) -> String;
    Preflight::foreign => fn(&Preflight) -> Foreign;
    Preflight::summary => fn(&Preflight) -> String;
    SlotState::is_lost => fn(&SlotState) -> bool;
    SnapshotReader::next_event => fn(&mut SnapshotReader) -> Result<Option<Event<'_>>, Failure>;
    SnapshotReader::progress => fn(&SnapshotReader) -> SnapshotProgress;
    Source::backend_pid => fn(&Source) -> i32;
    Source::confirmed => fn(&Source) -> Option<Lsn>;
    Source::in_transaction => fn(&Source) -> bool;
    Source::next_event => fn(&mut Source) -> Result<Option<Event<'_>>, Failure>;
    Source::provide_transaction_metadata => fn(&mut Source, bool);
    Source::received => fn(&Source) -> Lsn;
    Source::receiving_since_us => fn(&Source) -> Option<i64>;
    Source::status_due => fn(&Source) -> Instant;
    Source::unfinished => fn(&Source) -> Unfinished;
    walpost::source::pgoutput::parse => fn(&[u8], &mut Vec<Span>) -> Result<Message, ParseError>;
    walpost::traces::finish => fn();
    walpost::traces::start => fn();
    walpost::foreign::exit => fn(i32) -> !;
}

calls! {
    Cluster::aim [a: &Cluster, b: &str, c: walpost::cluster::Target].await -> Result<(), Failure>;
    Cluster::configure [a: &Cluster, b: &str, c: &Properties, d: Option<walpost::cluster::Target>].await -> Result<(), Failure>;
    Cluster::delete [a: &Cluster, b: &str].await -> Result<(), Failure>;
    Cluster::forget [a: &Cluster, b: &str].await -> Result<(), Failure>;
    Cluster::forget_topics [a: &Cluster, b: &str].await -> Result<(), Failure>;
    Cluster::log_at [a: &Cluster, b: &str, c: &str].await -> Result<(), Failure>;
    Cluster::restart [a: &Cluster, b: &str, c: bool].await -> Result<(), Failure>;
    Cluster::workers [a: &Cluster].await -> Result<Vec<String>, Failure>;
    Configs::get [a: &Configs, b: &str] -> Option<&Entry>;
    Configs::iter [a: &Configs].next() -> Option<(&str, &Entry)>;
    Configs::levels_after [a: &Configs, b: u64].next() -> Option<(&str, &str)>;
    States::get [a: &States, b: &str] -> Option<&Known>;
    States::names [a: &States].next() -> Option<&str>;
    walpost::cluster::check [a: &Config].await -> Vec<Finding>;
    walpost::cluster::definition [a: &Config, b: &str].await -> Result<Definition, Failure>;
    walpost::cluster::run [a: Config, b: Fleet, c: String, d: impl FnOnce(Cluster), e: CancellationToken].await -> Result<(), Failure>;
    walpost::commands::adopt_offsets [a: &Config, b: &str].await -> Result<String, Failure>;
    walpost::commands::check [a: &Config].await -> Vec<Finding>;
    walpost::commands::discard_letters [a: &Config, b: &LetterFilter, c: &str].await -> Result<String, Failure>;
    walpost::commands::init [a: &InitRequest, b: impl Fn(&str) -> Result<(), Failure>].await -> Result<u8, Failure>;
    walpost::commands::init_with [a: &InitRequest, b: &RelayOptions, c: impl Fn(&str) -> Result<(), Failure>].await -> Result<u8, Failure>;
    walpost::commands::list_letters [a: &Config, b: &LetterFilter, c: bool, d: ListFormat, e: impl FnMut(&str) -> Result<(), Failure>].await -> Result<(), Failure>;
    walpost::commands::locate [a: &Config, b: &walpost::commands::Target, c: ListFormat].await -> Result<String, Failure>;
    walpost::commands::preview_reset [a: &Config].await -> Result<String, Failure>;
    walpost::commands::reconcile [a: &Config, b: &ReconcileRequest, c: ListFormat, d: impl Fn(&str) -> Result<(), Failure>].await -> Result<u8, Failure>;
    walpost::commands::recover [a: &Config, b: RecoverRequest, c: ListFormat].await -> Result<String, Failure>;
    walpost::commands::replay_letters [a: &Config, b: &LetterFilter, c: &str].await -> Result<String, Failure>;
    walpost::commands::reset_offset [a: &Config].await -> Result<String, Failure>;
    walpost::commands::set_offset [a: &Config, b: Lsn].await -> Result<String, Failure>;
    walpost::commands::set_offsets [a: &Config, b: Vec<OffsetArgument>].await -> Result<String, Failure>;
    walpost::commands::show_letters [a: &Config, b: &LetterFilter, c: impl FnMut(&str) -> Result<(), Failure>].await -> Result<(), Failure>;
    walpost::commands::show_offset [a: &Config].await -> Result<String, Failure>;
    walpost::commands::verify [a: &Config, b: VerifyRequest, c: ListFormat].await -> Result<(String, u8), Failure>;
    walpost::commands::waiting_letters [a: &Config, b: impl FnMut(Value)].await -> Result<(), Failure>;
    Host::new [a: impl Into<String>, b: u16] -> Host;
    KafkaProperties::get [a: &KafkaProperties, b: &str] -> Option<&str>;
    Secret::new [a: impl Into<String>] -> Secret;
    TableFilter::known_as [a: &'_ TableFilter, b: &'_ str, c: &'_ str] -> (&'_ str, &'_ str);
    walpost::config::properties::families [].next() -> Option<&'static Family>;
    walpost::credentials::fetch [a: &Definition].await -> Result<(), Failure>;
    walpost::credentials::load [a: &LoadRequest].await -> Result<Result<Loaded, Vec<Problem>>, Failure>;
    walpost::credentials::load_when_available [a: &LoadRequest].await -> Result<Loaded, Vec<Problem>>;
    Kept::push [a: &mut Kept, b: Cell<'_>] -> ();
    Log::create [a: &Log, b: bool].await -> Result<(), Failure>;
    Log::exists [a: &Log].await -> Result<bool, Failure>;
    Log::read [a: &Log, b: impl FnMut(FoundLetter) + Send + 'static].await -> Result<News, Failure>;
    Tail::next [a: &mut Tail].await -> Result<Audit, Failure>;
    walpost::dry_run::preview [a: &Config, b: &PreviewRequest, c: impl Fn(&str) -> Result<(), Failure>].await -> Result<(), Failure>;
    walpost::dry_run::shadow [a: &Config, b: &ShadowRequest, c: &CancellationToken, d: impl Fn(&str) -> Result<(), Failure>].await -> Result<u8, Failure>;
    Failure::config [a: impl Into<String>] -> Failure;
    Failure::gap [a: impl Into<String>] -> Failure;
    Failure::internal [a: impl Into<String>] -> Failure;
    Failure::new [a: Class, b: impl Into<String>] -> Failure;
    Failure::poison [a: impl Into<String>] -> Failure;
    Failure::retriable [a: impl Into<String>] -> Failure;
    Fleet::finished [a: &Fleet].await -> u8;
    Fleet::pause [a: &Fleet, b: &str].await -> Result<(), Failure>;
    Fleet::remove [a: &Fleet, b: &str].await -> Result<(), Failure>;
    Fleet::replace [a: &Fleet, b: Assignment].await -> Result<(), Failure>;
    Fleet::restart [a: &Fleet, b: &str].await -> Result<(), Failure>;
    Fleet::resume [a: &Fleet, b: &str].await -> Result<(), Failure>;
    Fleet::stop [a: &Fleet, b: &str].await -> Result<(), Failure>;
    Events::any [a: &Events<'_>] -> bool;
    Herder::alter_offsets [a: &Herder, b: &str, c: Vec<PartitionOffset>].await -> Result<(), Refusal>;
    Herder::cluster_id [a: &Herder].await -> Option<String>;
    Herder::configure [a: &Herder, b: Properties].await -> Result<(Info, bool), Refusal>;
    Herder::create [a: &Herder, b: Properties, c: walpost::cluster::Target].await -> Result<Info, Refusal>;
    Herder::delete [a: &Herder, b: &str].await -> Result<(), Refusal>;
    Herder::direct [a: &Herder, b: &str, c: walpost::cluster::Target].await -> Result<(), Refusal>;
    Herder::forget_topics [a: &Herder, b: &str].await -> Result<(), Refusal>;
    Herder::kafka_away [a: &Herder].await -> Option<Away>;
    Herder::letters [a: &Herder, b: &str].await -> Result<WaitingLetters, Refusal>;
    Herder::log_at_everywhere [a: &Herder, b: &str, c: &str].await -> Result<(), Refusal>;
    Herder::offsets [a: &Herder, b: &str].await -> Result<Vec<PartitionOffset>, Refusal>;
    Herder::patch [a: &Herder, b: &str, c: BTreeMap<String, Option<String>>].await -> Result<Info, Refusal>;
    Herder::reset_offsets [a: &Herder, b: &str].await -> Result<(), Refusal>;
    Herder::restart [a: &Herder, b: &str, c: Restart].await -> Result<Status, Refusal>;
    Herder::restart_task [a: &Herder, b: &str, c: u32].await -> Result<(), Refusal>;
    Herder::settle_letters [a: &Herder, b: &str, c: LetterAction, d: LetterFilter, e: String].await -> Result<Option<String>, Refusal>;
    Herder::validate [a: &Herder, b: &str, c: Properties].await -> Result<Validation, Refusal>;
    Listeners::open [a: &Worker].await -> Result<Listeners, Failure>;
    Listeners::serve [a: Listeners, b: Herder, c: CancellationToken].await -> Result<(), Failure>;
    Telemetry::arrived [a: &Telemetry, b: impl Iterator<Item = (i64, u64)>] -> ();
    Telemetry::beating [a: Telemetry].await -> ();
    OffsetStore::begin_snapshot [a: &OffsetStore].await -> Result<(), Failure>;
    OffsetStore::load [a: &mut OffsetStore].await -> Result<Option<StoredOffset>, Failure>;
    OffsetStore::open [a: &Worker, b: &SourceConnector].await -> Result<OffsetStore, Failure>;
    OffsetStore::open_existing [a: &Worker, b: &SourceConnector].await -> Result<Option<OffsetStore>, Failure>;
    OffsetStore::put [a: &mut OffsetStore, b: Map<String, Value>].await -> Result<(), Failure>;
    OffsetStore::reset [a: &mut OffsetStore, b: bool].await -> Result<(), Failure>;
    OffsetStore::set [a: &mut OffsetStore, b: Lsn].await -> Result<(), Failure>;
    OffsetStore::store [a: &OffsetStore, b: Delivered, c: Option<Partial>].await -> Result<Stored, Failure>;
    OffsetStore::store_tables [a: &OffsetStore, b: ResumePoint, c: Option<Partial>].await -> Result<(), Failure>;
    OffsetStore::survey [a: &Worker, b: &SourceConnector].await -> Result<String, Failure>;
    OffsetStore::written [a: &OffsetStore].await -> Result<Option<Map<String, Value>>, Failure>;
    Item::commit [a: &Item<'_>] -> Option<CommitInfo>;
    Item::lsn [a: &Item<'_>] -> Lsn;
    Outbox::message [a: &'_ mut Outbox, b: &LogicalMessage<'_>, c: i64] -> Result<Outcome<'_>, Poison>;
    Outbox::raw_topic [a: &Outbox, b: &Item<'_>] -> String;
    Outbox::record_of [a: &'_ mut Outbox, b: &Item<'_>, c: i64] -> Result<Outcome<'_>, Poison>;
    Outbox::route [a: &'_ mut Outbox, b: &Change<'_>, c: i64] -> Result<Outcome<'_>, Poison>;
    Outbox::shown [a: &'_ Outbox, b: u32, c: usize, d: &'_ [u8]] -> Option<Cow<'_, [u8]>>;
    Outbox::subject [a: &Outbox, b: &Item<'_>] -> Subject;
    Prepared::rows [a: &Prepared, b: &[Option<&str>]].await -> Result<Vec<Row>, Failure>;
    Prepared::run [a: &Prepared, b: &[Option<&str>]].await -> Result<u64, Failure>;
    Session::advance_slot [a: &Session, b: &str, c: Lsn].await -> Result<(), Failure>;
    Session::check_rights [a: &Session, b: &str, c: &Statement].await -> Result<(), Failure>;
    Session::connect [a: &Database, b: &str].await -> Result<Session, Failure>;
    Session::define [a: &Session, b: &str, c: &Statement].await -> Result<(), Failure>;
    Session::drop_slot [a: &Session, b: &str].await -> Result<(), Failure>;
    Session::ensure_publication [a: &Session, b: &SourceConnector].await -> Result<PublicationReport, Failure>;
    Session::execute [a: &Session, b: &str].await -> Result<(), Failure>;
    Session::facts [a: &Session, b: &Relation].await -> Result<TableFacts, Failure>;
    Session::identify [a: &Session].await -> Result<ServerIdentity, Failure>;
    Session::inventory [a: &Session, b: &SourceConnector, c: &OwnTables].await -> Result<(Inventory, Lsn), Failure>;
    Session::lock_setup [a: &Session, b: &str].await -> Result<Option<SetupLock>, Failure>;
    Session::outbox_table [a: &Session, b: &str].await -> Result<OutboxTable, Failure>;
    Session::outbox_tables [a: &Session].await -> Result<Vec<OutboxTable>, Failure>;
    Session::preflight [a: &Session, b: &SourceConnector].await -> Result<Preflight, Vec<Failure>>;
    Session::prepare [a: &Session, b: &str, c: &Statement].await -> Result<Prepared, Failure>;
    Session::publication_trouble [a: &Session, b: &SourceConnector].await -> Result<Option<String>, Failure>;
    Session::sample [a: &Session, b: &str].await -> Result<ServerSample, Failure>;
    Session::slot [a: &Session, b: &str].await -> Result<Option<SlotState>, Failure>;
    Session::slot_creation_waits_for [a: &Session, b: &str].await -> Result<Vec<Holder>, Failure>;
    Session::try_lock_letters [a: &Session, b: &str].await -> Result<bool, Failure>;
    Tuple::cell [a: &Tuple<'_>, b: usize] -> Cell<'_>;
    Tuple::is_empty [a: &Tuple<'_>] -> bool;
    Tuple::len [a: &Tuple<'_>] -> usize;
    Tuple::new [a: &'_ [u8], b: &'_ [Span]] -> Tuple<'_>;
    Producer::abandon [a: &mut Producer].await -> ();
    Producer::admits [a: &mut Producer, b: &Record<'_>] -> bool;
    Producer::commit_now [a: &mut Producer, b: &PositionRecord].await -> Result<Committed, Failure>;
    Producer::enqueue [a: &mut Producer, b: &Record<'_>, c: Origin] -> Result<(), Failure>;
    Producer::fence [a: &Producer].await -> Result<(), Failure>;
    Producer::is_unsure [a: &mut Producer, b: &Record<'_>] -> bool;
    Producer::judge [a: &Producer, b: &Record<'_>, c: Origin] -> Result<(), Failure>;
    Producer::prepare [a: &mut Producer, b: &str].await -> Result<(), Failure>;
    Producer::prepare_for [a: &mut Producer, b: &Record<'_>].await -> Result<(), Failure>;
    Producer::probe [a: &Producer].await -> Result<(), Failure>;
    Producer::progressed [a: &mut Producer].await -> Result<Moved, Failure>;
    Producer::replace [a: &mut Producer, b: &PositionRecord].await -> Result<Committed, Failure>;
    walpost::reconcile::run [a: &Reconciliation, b: &ReconcileRequest, c: impl FnMut(&KeyFinding) -> Result<(), Failure>].await -> Result<RunTotals, Failure>;
    Record::event_id [a: &Record<'_>] -> Option<String>;
    Record::into_owned [a: Record<'_>] -> Record<'static>;
    Record::size [a: &Record<'_>] -> usize;
    Replication::close [a: Replication].await -> ();
    Replication::connect [a: &Database].await -> Result<Replication, Failure>;
    Replication::create_slot [a: &mut Replication, b: &Slot].await -> Result<CreatedSlot, Failure>;
    Replication::create_temporary_slot [a: &mut Replication, b: &Slot].await -> Result<CreatedSlot, Failure>;
    Replication::expect [a: &mut Replication, b: &ServerIdentity].await -> Result<(), Failure>;
    Replication::past_timelines [a: &mut Replication, b: u32].await -> Vec<(u32, Lsn)>;
    Replication::start [a: Replication, b: StartOptions].await -> Result<Source, Failure>;
    SetupLock::check [a: &SetupLock].await -> Result<(), Failure>;
    SetupLock::release [a: SetupLock].await -> Result<(), Failure>;
    SnapshotReader::ask [a: &mut SnapshotReader].await -> Result<bool, Failure>;
    SnapshotReader::close [a: SnapshotReader].await -> ();
    SnapshotReader::fill [a: &mut SnapshotReader].await -> Result<(), Failure>;
    SnapshotReader::open [a: &Database, b: &SourceConnector, c: Option<&str>, d: ResumePoint].await -> Result<SnapshotReader, Failure>;
    Source::confirm [a: &mut Source, b: Stored].await -> Result<(), Failure>;
    Source::fill [a: &mut Source].await -> Result<(), Failure>;
    Source::report [a: &mut Source].await -> Result<(), Failure>;
    Source::stop [a: Source].await -> Result<(), Failure>;
    walpost::worker::run [a: Config, b: CancellationToken].await -> Result<u8, Failure>;
    Failure::caused_by [a: Failure, b: std::io::Error] -> Failure;
}
