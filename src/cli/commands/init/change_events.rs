//! `walpost init --change-events`: a connector file for the change events of named tables and schemas.

use std::collections::HashSet;

use super::dialogue::Dialogue;
use super::files::{self, Pairs};
use super::install::Plan;
use super::outbox::connector_name;
use super::schemas::Schemas;
use super::survey::{self, Rights, Stream};
use super::trial::try_out;
use super::{InitRequest, install, role, shown, warn_of_own_credentials};
use crate::admin::check::snapshot::{INCREMENTAL_EFFECTS, MANY_ROWS};
use crate::admin::shell::program;
use crate::common::check_result::Outcome;
use crate::common::error::Failure;
use crate::postgres::{Session, identifier, is_unknown_table, literal};
use crate::records::shared_default_topics;
use crate::source::catalog::{Catalog, Publication, Table};
use crate::source::{ReplicationSlot, Server, full_identity_conflict};

const JSON_CONVERTER: &str = "org.apache.kafka.connect.json.JsonConverter";

const MIGRATIONS: &str = "with migration.strategy=snapshot, a table's rows are published again after a migration \
    changes their values; set it to report to decide that yourself";

const RETENTION: &str = "only a compacted or unexpiring topic can be fully verified; for new topics, set \
    topic.creation.default.cleanup.policy=compact or topic.creation.default.retention.ms=-1";

const CONSUMERS: &str = "snapshots and repairs publish rows again, which ClickHouse can ignore and Flink can count \
    twice; see docs/change-events-consumers.md";

/// librdkafka visits all its partitions for each request, which is noticeable above this many topics.
const MANY_TABLES: usize = 500;

/// As [`super::init`], for the tables with these `names` and those in the named schemas.
pub(crate) async fn init_change_events(
    request: &InitRequest,
    names: &[String],
    schema_names: &[String],
    answer: impl Fn(&str) -> Result<(), Failure>,
) -> Result<u8, Failure> {
    let dialogue = &mut Dialogue::new(request.yes);
    if !request.print_sql {
        request.must_be_complete(dialogue)?;
    }
    let (session, login) = request.connect(dialogue).await?;
    let unchanged = |failure: Failure| failure.within("nothing was changed");
    if let Some(problem) = Server::new(&session).wal_level_problem().await? {
        return Err(unchanged(problem));
    }
    let schemas = Schemas::find(&session, schema_names)
        .await
        .map_err(unchanged)?;
    let named = find(&session, names).await.map_err(unchanged)?;
    let comment = schemas.comment(&named);
    let mut members = select(&session, named, &schemas).await.map_err(unchanged)?;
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
            dialogue.tell(Outcome::Warning(text).to_string());
        }
        // An administrator will run it.
        rights.can_publish = true;
        rights.can_create_role = true;
        let plan = Plan::for_change_events(&members, &schemas, &after_creation, &stream, &rights);
        if let Some(advice) = schemas.advice(&session, publication, &rights.role).await? {
            dialogue.tell(advice);
        }
        return answer(&format!("{}\n", plan.shown(&rights.role))).map(|()| 0);
    }
    let is_large = has_many_rows(&session, &members).await.map_err(unchanged)?;
    limit_to_owner(&mut rights, &members);
    let kafka = request.kafka(dialogue)?;
    let place = request.place(&name, dialogue)?;
    let login = role::choose(&session, &place, None, &mut rights, login, dialogue).await?;
    let (plan, login) = loop {
        let plan = Plan::for_change_events(&members, &schemas, &after_creation, &stream, &rights);
        let failure = match install(&session, request, dialogue, &plan, login.clone()).await {
            Ok(login) => break (plan, login),
            Err(failure) => failure,
        };
        members = select_again(&session, names, &schemas, &members, failure).await?;
        // With many tables, the publication is committed before the grants.
        let existing = has_exactly(&session, publication, &members, comment.as_deref()).await?;
        stream.published = existing == Some(true);
    };
    warn_of_own_credentials(&login, &rights, dialogue);
    if let Some(statement) = plan.left_to_owner().filter(|_| !stream.published) {
        dialogue.tell(format!(
            "still to do: as the tables' owner, run: {statement}"
        ));
    }
    let secret = place.keep_secret(&login)?;
    let mut pairs = kafka;
    pairs.extend(files::connection(&login, secret.as_deref(), &stream));
    pairs.extend(properties(&name, &members, &schemas));
    let mut method = String::new();
    if is_large {
        pairs.push(("snapshot.method".to_owned(), "incremental".to_owned()));
        method = incremental_advice(&name);
    }
    let transport = choose_transport(members.len(), request.worker.is_some(), &mut pairs);
    place.write(&place.connector, &files::connector(&name, pairs))?;
    let user = &login.database.user;
    let advice = schemas.advice(&session, publication, user).await?;
    let advice = advice.map_or(String::new(), |lines| format!("\n{lines}\n"));
    let code = try_out(request, &place.connector, None, dialogue).await;
    let program = program();
    let file = shown(&place.connector);
    let files = format!("{}{file}", request.worker_option());
    let preview = if members.is_empty() {
        String::new()
    } else {
        format!("  {program} preview {files}\n")
    };
    answer(&format!(
        "wrote {file} for the change events of {}\nthe topics are {name}.SCHEMA.TABLE, and the first \
         start publishes all existing rows\n{method}{transport}{MIGRATIONS}\n{RETENTION}\n{CONSUMERS}\n{advice}\nNext:\n{preview}  {program} check \
         {files}\n  {program} run --keep-running {files}\n",
        labels(&members, &schemas).join(", ")
    ))?;
    Ok(code)
}

/// The tables to publish: the `named` ones, those of the schemas, and their children.
async fn select(
    session: &Session,
    named: Vec<Table>,
    schemas: &Schemas,
) -> Result<Vec<Table>, Failure> {
    let others = schemas.other_tables(session, &named).await?;
    with_children(session, &[named, others].concat()).await
}

/// The tables to publish after a migration has dropped or renamed one of the `previous` ones. Returns the
/// installation's `failure` if it has another cause.
async fn select_again(
    session: &Session,
    names: &[String],
    schemas: &Schemas,
    previous: &[Table],
    failure: Failure,
) -> Result<Vec<Table>, Failure> {
    if is_unknown_table(&failure) {
        let members = select(session, find(session, names).await?, schemas).await?;
        if labels(&members, schemas) != labels(previous, schemas) {
            return Ok(members);
        }
    }
    Err(failure)
}

async fn has_many_rows(session: &Session, members: &[Table]) -> Result<bool, Failure> {
    let tables = members.iter().flat_map(Table::with_partitions);
    let oids = Vec::from_iter(tables.map(|table| table.oid));
    Ok(Catalog::new(session).estimated_rows(&oids).await? > MANY_ROWS)
}

/// Adds the transport for many tables to `pairs`, and returns a line for the user. A worker's file may choose the
/// transport itself, or forbid overrides.
fn choose_transport(tables: usize, has_worker: bool, pairs: &mut Pairs) -> &'static str {
    if tables <= MANY_TABLES {
        ""
    } else if has_worker {
        "librdkafka is slow with this many topics; set producer.transport=auto in the worker's file\n"
    } else {
        pairs.push(("producer.override.transport".to_owned(), "auto".to_owned()));
        "librdkafka is slow with this many topics, so producer.override.transport=auto prefers the batching transport\n"
    }
}

fn incremental_advice(connector: &str) -> String {
    format!(
        "the tables are estimated at over a million rows, so snapshot.method=incremental reads those with a key \
         beside the stream, and resumes after a restart\n{INCREMENTAL_EFFECTS}; if consumers cannot handle that, \
         set the method to transaction\nto wait for the last row, use `{} snapshot {connector} --wait`\n",
        program()
    )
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
                "there is no table {name:?}; give --table as schema.table, without quotes, and name \
                 a partitioned table instead of its partitions"
            )));
        };
        if tables.iter().all(|earlier| earlier.oid != table.oid) {
            tables.push(table);
        }
    }
    Ok(tables)
}

/// The tables, and those that inherit from them: a publication gets these too. Fails unless all of their
/// changes can be published.
async fn with_children(session: &Session, tables: &[Table]) -> Result<Vec<Table>, Failure> {
    let catalog = Catalog::new(session);
    let named: HashSet<u32> = tables.iter().map(|table| table.oid).collect();
    let is_named = |oid: &u32| named.contains(oid);
    let mut children = catalog.all_tables().await?;
    children.retain(|table| !is_named(&table.oid) && table.parents.iter().any(is_named));
    let children: Vec<u32> = children.iter().map(|table| table.oid).collect();
    let members = [tables.to_vec(), catalog.tables(&children).await?].concat();
    let publications = catalog.publications(None).await?;
    let problems = members.iter().filter_map(|it| problem(it, &publications));
    let problems: Vec<String> = problems.collect();
    if problems.is_empty() {
        Ok(members)
    } else {
        // A problem may end in a statement, which is copied up to the end of its line.
        Err(Failure::config(problems.join("\n  ")))
    }
}

fn problem(table: &Table, publications: &[Publication]) -> Option<String> {
    let label = table.label();
    if table.with_partitions().any(|it| it.is_unpublishable) {
        return Some(format!(
            "Postgres cannot publish table {label}, because it or a partition is unlogged or foreign"
        ));
    }
    let conflict = full_identity_conflict(table, &Publication::default(), publications);
    let statement = table.identity_statement().filter(|_| conflict.is_none());
    let or_run = statement.map_or(String::new(), |statement| format!(", or run: {statement}"));
    let by_partition = if table.partitioned {
        "; a connector file without init can also publish partitions that have their own keys"
    } else {
        ""
    };
    table.lacks_identity().then(|| {
        format!(
            "table {label} has no usable replica identity, so its updates and deletes would fail \
             once it is published; give it a primary key{or_run}{by_partition}"
        )
    })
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
            "slot {slot:?} exists, and cannot read a publication that is newer than itself; name \
             another one, or to replace Debezium, add change.events=true to Debezium's file"
        )));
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
    let operations = session.row("read the publication", &sql).await?;
    let is_member = |table: &Table| publication.tables.contains_key(&table.oid);
    let has_same_tables = if comment.is_some() || publication.is_for_schemas() {
        publication.comment.as_deref() == comment
    } else {
        publication.tables.len() == members.len() && members.iter().all(is_member)
    };
    Ok(Some(operations.get(0) == Some("t") && has_same_tables))
}

/// Only the owner can publish a table, or grant access to it.
fn limit_to_owner(rights: &mut Rights, tables: &[Table]) {
    let owns_all = tables.iter().all(|table| table.owned);
    rights.can_publish &= owns_all;
    rights.can_create_role &= owns_all;
}

fn properties(name: &str, tables: &[Table], schemas: &Schemas) -> Pairs {
    let by_name = tables.iter().filter(|table| !schemas.contain(table));
    let expressions = by_name
        .map(|it| files::expression(&it.label()))
        .chain(schemas.expressions());
    let list = expressions.collect::<Vec<_>>().join(",");
    let pairs = [
        ("change.events", "true"),
        ("topic.prefix", name),
        ("table.include.list", list.as_str()),
        // Any role can emit a logical message, whose topic nobody has created.
        ("message.prefix.exclude.list", ".*"),
        // Without schemas, nothing would tell the scale of a decimal or the unit of a time.
        ("decimal.handling.mode", "string"),
        ("time.precision.mode", "isostring"),
        ("interval.handling.mode", "string"),
        ("include.unknown.datatypes", "true"),
        ("migration.strategy", "snapshot"),
        ("column.rule.mismatch.strategy", "fail"),
        ("key.converter", JSON_CONVERTER),
        ("key.converter.schemas.enable", "false"),
        ("key.converter.replace.null.with.default", "false"),
        ("value.converter", JSON_CONVERTER),
        ("value.converter.schemas.enable", "false"),
        ("value.converter.replace.null.with.default", "false"),
    ];
    Vec::from(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_tables_get_the_batching_transport_unless_a_worker_decides() {
        let mut pairs = Pairs::new();
        assert_eq!(choose_transport(MANY_TABLES, false, &mut pairs), "");
        let advice = choose_transport(MANY_TABLES + 1, true, &mut pairs);
        assert!(advice.contains("set producer.transport=auto"));
        assert!(pairs.is_empty());
        let notice = choose_transport(MANY_TABLES + 1, false, &mut pairs);
        let (name, value) = &pairs[0];
        assert!(notice.contains(&format!("{name}={value}")));
    }
}
