//! `walpost init --change-events`: a connector file for the change events of named tables and schemas.

use super::dialogue::Dialogue;
use super::existing_file::{NewFile, check_new_file};
use super::files::{self, Pairs};
use super::install::Plan;
use super::outbox::connector_name;
use super::schemas::Schemas;
use super::selection::Selection;
use super::survey::{self, Rights, Stream};
use super::trial::{report_missing_publication, try_out};
use super::{
    CHECK, InitRequest, RUN, START, compaction, install, next_steps, role, warn_of_own_credentials,
};
use crate::admin::check::snapshot::{INCREMENTAL_EFFECTS, MANY_ROWS};
use crate::common::diagnostic::{Diagnostic, Layout, Step};
use crate::common::error::Failure;
use crate::postgres::{Session, identifier, is_unknown_table, literal};
use crate::records::shared_default_topics;
use crate::source::catalog::{Catalog, Table};
use crate::source::{ReplicationSlot, Server};

const JSON_CONVERTER: &str = "org.apache.kafka.connect.json.JsonConverter";

const CONSUMERS: &str = "Snapshots and repairs publish rows again, which ClickHouse can ignore and Flink can count \
    twice. See docs/change-events-records.md#consumers";

/// librdkafka visits all its partitions for each request, which is noticeable above this many topics.
const MANY_TABLES: usize = 500;

/// Writes a connector file for the changes of the named tables and of those in the named schemas, and tries it.
pub(super) async fn init_change_events(
    request: &InitRequest,
    answer: impl Fn(&str) -> Result<(), Failure>,
) -> Result<u8, Failure> {
    let dialogue = &mut Dialogue::new(request.yes);
    if !request.print_sql {
        request.must_be_complete(dialogue)?;
    }
    request.check_slot_name()?;
    let (session, login) = request.connect(dialogue).await?;
    let unchanged = |failure: Failure| failure.within("nothing was changed");
    if let Some(problem) = Server::new(&session).wal_level_problem().await? {
        return Err(unchanged(problem));
    }
    let schemas = Schemas::find(&session, &request.schemas)
        .await
        .map_err(unchanged)?;
    let named = find(&session, &request.tables).await.map_err(unchanged)?;
    let comment = schemas.comment(&named);
    let mut selection = Selection::new(request);
    selection
        .select(&session, named, &schemas, dialogue)
        .await
        .map_err(unchanged)?;
    let mut members = selection.members.clone();
    let database = &login.database.dbname;
    let stream = stream(&session, request, database, &members, comment.as_deref()).await;
    let (name, mut stream) = stream.map_err(unchanged)?;
    let publication = &stream.publication;
    let mut after_creation = Vec::new();
    if let Some(comment) = &comment {
        after_creation.push(comment_statement(publication, comment));
        after_creation.extend(
            schemas
                .owner_statement(&session, publication, &members)
                .await?,
        );
    }
    let mut rights = survey::rights(&session, None, &stream).await?;
    if request.print_sql {
        // Otherwise the trial of the file reports them.
        for text in shared_default_topics(&name, members.iter().map(|it| &it.name)) {
            dialogue.warn(text);
        }
        // An administrator will run it.
        rights.can_publish = true;
        rights.can_create_role = true;
        let plan = Plan::for_change_events(&members, &schemas, &after_creation, &stream, &rights);
        if let Some(advice) = schemas.advice(&session, publication, &rights.role).await? {
            dialogue.note(advice);
        }
        return answer(&format!("{}\n", plan.shown(&rights.role))).map(|()| 0);
    }
    let is_large = has_many_rows(&session, &members).await.map_err(unchanged)?;
    limit_to_owner(&mut rights, &members);
    let kafka = request.kafka(dialogue)?;
    let place = request.place(&name, dialogue)?;
    let first_name = [format!("{}.changes", connector_name(database))];
    let new = NewFile {
        path: &place.connector,
        name: &name,
        has_change_events: true,
        earlier_names: &first_name,
    };
    if let Some(note) = Box::pin(check_new_file(request, new, &session, &login.database)).await? {
        dialogue.note(note);
    }
    let login = role::choose(&session, &place, None, &mut rights, login, dialogue).await?;
    let (plan, login) = loop {
        let plan = Plan::for_change_events(&members, &schemas, &after_creation, &stream, &rights);
        let failure = match install(&session, request, dialogue, &plan, login.clone()).await {
            Ok(login) => break (plan, login),
            Err(failure) => failure,
        };
        // A migration may have dropped or renamed one of the tables.
        if !is_unknown_table(&failure) {
            return Err(failure);
        }
        let named = find(&session, &request.tables).await?;
        selection
            .select(&session, named, &schemas, dialogue)
            .await?;
        if labels(&selection.members, &schemas) == labels(&members, &schemas) {
            return Err(failure);
        }
        members.clone_from(&selection.members);
        // With many tables, the publication is committed before the grants.
        let existing = has_exactly(&session, publication, &members, comment.as_deref()).await?;
        stream.published = existing == Some(true);
    };
    warn_of_own_credentials(&login, &rights, &[], dialogue);
    let lacks_publication = !stream.published && !plan.creates_publication();
    if lacks_publication {
        let steps = plan.publication_steps("Create it as the tables' owner");
        report_missing_publication(publication, steps, dialogue);
    }
    let secret = place.keep_secret(&login)?;
    let mut pairs = kafka;
    pairs.extend(files::connection(&login, secret.as_deref(), &stream));
    pairs.extend(properties(&name, &selection, &schemas));
    pairs.extend(selection.column_rules());
    let mut notes: Vec<Diagnostic> = selection.hidden_note().into_iter().collect();
    let mut probed = None;
    let first_schema = members.first().map(|table| &table.name.schema);
    let first_schema = first_schema.or(schemas.names().next());
    if let Some(schema) = first_schema {
        let added = compaction::add(request, &name, schema, &mut pairs, &login, &mut probed);
        notes.extend(Box::pin(added).await);
    }
    if is_large {
        pairs.push(("snapshot.method".to_owned(), "incremental".to_owned()));
        notes.push(incremental_advice());
    }
    notes.extend(choose_transport(
        members.len(),
        request.worker.is_some(),
        &mut pairs,
    ));
    place.write(&place.connector, &files::connector(&name, pairs))?;
    let user = &login.database.user;
    notes.extend(schemas.advice(&session, publication, user).await?);
    let code = try_out(
        request,
        &place.connector,
        probed,
        lacks_publication,
        dialogue,
    )
    .await;

    let layout = Layout::stdout();
    let files = request.connector_files(&place.connector);
    let tables = labels(&members, &schemas).join(", ");
    let mut text = layout.item(
        0,
        &format!(
            "wrote {} for the change events of {tables}",
            files.connector
        ),
    );
    let topics = format!(
        "The topics are {name}.SCHEMA.TABLE, and the first start publishes all existing rows."
    );
    for sentences in [&topics, CONSUMERS] {
        text += &layout.paragraph(2, sentences);
    }
    text += &place.secret_notice(&login);
    for note in notes {
        text += &layout.diagnostic("note: ", &note.for_connector(&files));
    }
    let mut steps = Vec::new();
    if !members.is_empty() {
        steps.push(Step::walpost("Preview the records", &["preview"]));
    }
    steps.extend([Step::walpost(CHECK, &["check"]), Step::walpost(START, &RUN)]);
    answer(&(text + &next_steps(steps, &files)))?;
    Ok(code)
}

async fn has_many_rows(session: &Session, members: &[Table]) -> Result<bool, Failure> {
    let tables = members.iter().flat_map(Table::with_partitions);
    let oids = Vec::from_iter(tables.map(|table| table.oid));
    Ok(Catalog::new(session).estimated_rows(&oids).await? > MANY_ROWS)
}

/// Adds the transport for many tables to `pairs`, and returns a note for the user. A worker's file may choose the
/// transport itself, or forbid overrides.
fn choose_transport(tables: usize, has_worker: bool, pairs: &mut Pairs) -> Option<Diagnostic> {
    if tables <= MANY_TABLES {
        return None;
    }
    let note = Diagnostic::new("librdkafka is slow with this many topics");
    if has_worker {
        let instruction = "Prefer the batching transport, in the worker's file";
        return Some(note.step(Step::setting(instruction, "producer.transport", "auto")));
    }
    pairs.push(("producer.override.transport".to_owned(), "auto".to_owned()));
    Some(note.detail(
        "The file has producer.override.transport=auto, which prefers the batching transport.",
    ))
}

fn incremental_advice() -> Diagnostic {
    Diagnostic::new("the tables are estimated at over a million rows, so the file has snapshot.method=incremental")
        .detail("That method reads tables with a key beside the stream, and resumes after a restart.")
        .detail(format!("However, {INCREMENTAL_EFFECTS}."))
        .detail("If consumers cannot handle that, set the method to transaction.")
        .step(Step::walpost("Once walpost runs, wait for the last row with", &["snapshot", "--wait"]))
}

fn labels(members: &[Table], schemas: &Schemas) -> Vec<String> {
    let future = schemas
        .names()
        .map(|name| format!("future tables in schema {name}"));
    members.iter().map(Table::label).chain(future).collect()
}

fn comment_statement(publication: &str, comment: &str) -> String {
    let publication = identifier(publication);
    format!(
        "COMMENT ON PUBLICATION {publication} IS {}",
        literal(comment)
    )
}

/// The tables in the order of their names, which is that of the snapshot.
async fn find(session: &Session, names: &[String]) -> Result<Vec<Table>, Failure> {
    let mut tables: Vec<Table> = Vec::new();
    for name in names {
        let Some(table) = Catalog::new(session).table_named(name).await? else {
            return Err(Failure::config(format!(
                "there is no table {name:?}"
            )).detail("Give --table as schema.table, without quotes. Name a partitioned table instead of its partitions."));
        };
        if tables.iter().all(|earlier| earlier.oid != table.oid) {
            tables.push(table);
        }
    }
    Ok(tables)
}

/// The connector's name, slot and publication. Other tables get another connector, because an
/// existing one would take no snapshot of them.
async fn stream(
    session: &Session,
    request: &InitRequest,
    database: &str,
    members: &[Table],
    comment: Option<&str>,
) -> Result<(String, Stream), Failure> {
    let stem = format!("{}_changes", survey::plain_name(database));
    let has_slot = async |name: &str| {
        let state = ReplicationSlot::new(session, name).state().await;
        state.map(|state| state.is_some())
    };
    let mut number = 0;
    let (suffix, published) = loop {
        number += 1;
        let suffix = match number {
            1 => String::new(),
            _ => format!("_{number}"),
        };
        let name = format!("{stem}{suffix}");
        match has_exactly(session, &name, members, comment).await? {
            Some(true) => break (suffix, true),
            None if !has_slot(&name).await? => break (suffix, false),
            _ => {}
        }
    };
    let publication = format!("{stem}{suffix}");
    let slot = request.slot.clone().unwrap_or_else(|| publication.clone());
    let taken_over = has_slot(&slot).await?;
    if taken_over && !published {
        return Err(Failure::config(format!(
            "slot {slot:?} exists, and cannot read a publication that is newer than itself"
        )).detail("Name another slot. To replace Debezium, add change.events=true to Debezium's file instead."));
    }
    let stream = Stream {
        slot,
        publication,
        taken_over,
        is_foreign: false,
        published,
    };
    let name = format!("{}.changes{suffix}", connector_name(database));
    Ok((name, stream))
}

/// Whether the publication has all changes of these tables, and no others; `None` if it does not exist.
/// The tables of schemas come and go, so their publication is recognized by its `comment`.
async fn has_exactly(
    session: &Session,
    name: &str,
    members: &[Table],
    comment: Option<&str>,
) -> Result<Option<bool>, Failure> {
    let Some(publication) = Catalog::new(session).publication(name).await? else {
        return Ok(None);
    };
    let sql = format!(
        "SELECT pubinsert AND pubupdate AND pubdelete FROM pg_publication WHERE pubname = {}",
        literal(name)
    );
    let has_operations: bool = session.row("read the publication", &sql).await?;
    let is_member = |table: &Table| publication.tables.contains_key(&table.oid);
    let has_same_tables = if comment.is_some() || publication.is_for_schemas() {
        publication.comment.as_deref() == comment
    } else {
        publication.tables.len() == members.len() && members.iter().all(is_member)
    };
    Ok(Some(has_operations && has_same_tables))
}

/// Only the owner can publish a table, or grant access to it.
fn limit_to_owner(rights: &mut Rights, tables: &[Table]) {
    let owns_all = tables.iter().all(|table| table.owned);
    rights.can_publish &= owns_all;
    rights.can_create_role &= owns_all;
}

fn properties(name: &str, selection: &Selection, schemas: &Schemas) -> Pairs {
    let by_name = selection
        .members
        .iter()
        .filter(|table| !schemas.contain(table));
    let expressions = by_name
        .map(|it| files::expression(&it.label()))
        .chain(schemas.expressions(&selection.left_out));
    let list = expressions.collect::<Vec<_>>().join(",");
    let pairs = [
        ("change.events", "true"),
        ("topic.prefix", name),
        ("table.include.list", list.as_str()),
        // After a lost slot, a stop would only delay the snapshot.
        ("snapshot.mode", "when_needed"),
        // As in the publication, so that one that is created from this file elsewhere gives the same topics.
        ("publish.via.partition.root", "true"),
        // Any role can emit a logical message, whose topic nobody has created.
        ("message.prefix.exclude.list", ".*"),
        // Without schemas, nothing would tell the scale of a decimal or the unit of a time.
        ("decimal.handling.mode", "string"),
        ("time.precision.mode", "isostring"),
        ("interval.handling.mode", "string"),
        ("key.converter", JSON_CONVERTER),
        ("key.converter.schemas.enable", "false"),
        ("value.converter", JSON_CONVERTER),
        ("value.converter.schemas.enable", "false"),
    ];
    Vec::from(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_tables_get_the_batching_transport_unless_a_worker_decides() {
        let mut pairs = Pairs::new();
        assert_eq!(choose_transport(MANY_TABLES, false, &mut pairs), None);
        let advice = choose_transport(MANY_TABLES + 1, true, &mut pairs).unwrap();
        assert_eq!(advice.steps[0].text, "producer.transport=auto");
        assert!(pairs.is_empty());
        let notice = choose_transport(MANY_TABLES + 1, false, &mut pairs).unwrap();
        let (name, value) = &pairs[0];
        assert!(notice.to_string().contains(&format!("{name}={value}")));
    }
}
