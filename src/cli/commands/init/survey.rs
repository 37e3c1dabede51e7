//! What the database has already: rights, outbox tables, and the publication and slot of whoever reads
//! them now.

use super::InitRequest;
use super::dialogue::Dialogue;
use super::install::ROLE;
use super::outbox::Outbox;
use crate::common::error::Failure;
use crate::postgres::{Session, is_refusal};
use crate::source::catalog::{Catalog, Member, Publication};
use crate::source::{OutboxTable, Server};

/// The default of `publication.name`.
pub(super) const PUBLICATION: &str = "dbz_publication";

/// Why `init` creates no role on Neon, and what to do instead.
pub(super) const ROLE_ON_NEON: &str = "Neon accepts a password only in plain text, which init does not send. Create a \
    role with Neon's console, CLI or API, and then change database.user and database.password.";

/// What the role that `init` logs in as may do.
#[derive(Debug, Clone)]
pub(super) struct Rights {
    /// It can create a role that replicates and reads the outbox.
    pub(super) can_create_role: bool,
    /// Neon rejects the hash of a password. `init` sends no password in plain text, because the server may log
    /// the statement, so it creates no role there.
    pub(super) is_neon: bool,
    /// It can create a publication for the outbox.
    pub(super) can_publish: bool,
    /// The connector's role: an unused name, unless an existing role is chosen.
    pub(super) role: String,
    /// That role exists and keeps its password.
    pub(super) is_reused: bool,
    /// That role is reused, and can already read the outbox.
    pub(super) can_read: bool,
    /// That role exists and gets a new password. `role.sql` lets only a new role replicate, so this statement does.
    pub(super) replication_grant: Option<String>,
    /// Where new tables go.
    pub(super) schema: String,
}

/// What the stream goes through.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Stream {
    pub(super) slot: String,
    pub(super) publication: String,
    /// Somebody reads from this slot now, or did.
    pub(super) taken_over: bool,
    /// The slot exists, and `init` has not named it.
    pub(super) is_foreign: bool,
    /// The publication is there and holds the table.
    pub(super) published: bool,
}

/// Slots of this database that an outbox may be read from. That of a subscription has the same plugin,
/// so the name or the reader has to say more.
const SLOTS: &str = "SELECT s.slot_name FROM pg_replication_slots s \
    LEFT JOIN pg_stat_activity a ON a.pid = s.active_pid \
    WHERE s.database = current_database() AND s.plugin = 'pgoutput' AND NOT s.temporary \
    AND s.wal_status IS DISTINCT FROM 'lost' \
    AND (s.slot_name ~ 'debezium|dbz|outbox' OR a.application_name ~* 'debezium|walpost') \
    ORDER BY 1";

pub(super) async fn rights(
    session: &Session,
    table: Option<&OutboxTable>,
    stream: &Stream,
) -> Result<Rights, Failure> {
    // The new role needs a grant on the table, and a publication that it cannot create itself.
    let sql = "SELECT rolsuper OR rolcreaterole, has_database_privilege(current_database(), 'CREATE'), \
               coalesce(current_schema(), 'public') FROM pg_roles WHERE rolname = current_user";
    let (may_create_role, may_create, schema): (bool, bool, String) =
        session.row("read the role's privileges", sql).await?;
    let table = match table {
        Some(table) => Catalog::new(session).table_named(&table.label()).await?,
        None => None,
    };
    let role = free(session, ROLE, "rolname FROM pg_roles").await?;
    let can_publish = (stream.published || may_create) && table.is_none_or(|table| table.owned);
    let is_neon = Server::new(session).is_neon().await;
    Ok(Rights {
        can_publish,
        is_neon,
        can_create_role: can_publish
            && !is_neon
            && may_create_role
            && replication_grant(session, &role, false).await?.is_some(),
        role,
        is_reused: false,
        can_read: false,
        replication_grant: None,
        schema,
    })
}

/// The statement with which this session can let the quoted `role` replicate. It tries each and rolls back: the
/// rules differ between versions, and managed services change them.
pub(super) async fn replication_grant(
    session: &Session,
    role: &str,
    role_exists: bool,
) -> Result<Option<String>, Failure> {
    const ATTEMPT: &str = "test whether the replication privilege can be granted";
    let creation = if role_exists {
        String::new()
    } else {
        format!("CREATE ROLE {role};")
    };
    for grant in [
        format!("ALTER ROLE {role} REPLICATION"),
        format!("GRANT rds_replication TO {role}"),
    ] {
        let sql = format!("BEGIN; {creation} {grant}; ROLLBACK");
        match session.run(ATTEMPT, &sql).await {
            Ok(()) => return Ok(Some(grant)),
            Err(failure) if is_refusal(&failure) => session.run(ATTEMPT, "ROLLBACK").await?,
            Err(failure) => return Err(failure),
        }
    }
    Ok(None)
}

/// Whether the table is published, and a slot other than the connector's own may stream it.
pub(super) async fn has_other_reader(
    session: &Session,
    request: &InitRequest,
    table: &OutboxTable,
    name: &str,
) -> Result<bool, Failure> {
    // Publications for polled tables publish no deletes, nor do those of `sql/publication.sql`.
    let polled = publication_of(session, table, true).await?.is_some();
    let own = slot_name(name);
    let database = own.trim_end_matches("outbox");
    let is_own = |slot: &String| polled && slot.starts_with(database) && slot.contains("_outbox");
    let is_meant = |slot: &String| request.slot.as_ref().is_none_or(|given| given == slot);
    let slots = slots(session).await?;
    Ok(publication_of(session, table, false).await?.is_some()
        && slots.iter().any(|slot| is_meant(slot) && !is_own(slot)))
}

/// The slot and the publication for the outbox: those that it has, or else names that are free.
pub(super) async fn stream(
    session: &Session,
    request: &InitRequest,
    dialogue: &mut Dialogue,
    outbox: &Outbox,
) -> Result<Stream, Failure> {
    let Outbox { name, others, .. } = outbox;
    let filter = outbox.polled.as_ref().and_then(|it| it.filter.as_ref());
    let publication = match (&outbox.table, filter) {
        (Some(table), Some(filter)) => filter.publication(session, table).await?,
        (Some(table), None) => publication_of(session, table, outbox.polled.is_some()).await?,
        (None, _) => None,
    };
    // A table that nobody publishes is behind no slot.
    let existing = match (&publication, &request.slot) {
        (Some(_), None) => slots(session).await?,
        _ => Vec::new(),
    };
    let own = slot_name(name);
    let others: Vec<String> = others.iter().map(|other| slot_name(other)).collect();
    // A polling relay has no slot, so only an earlier run of this connector can have left one.
    let is_own = |slot: &str| {
        let number = slot.strip_prefix(&own).map(|it| it.trim_start_matches('_'));
        number.is_some_and(|it| it.bytes().all(|byte| byte.is_ascii_digit()))
    };
    let foreign =
        |slot: &String| others.contains(slot) || (outbox.polled.is_some() && !is_own(slot));
    let existing: Vec<String> = existing.into_iter().filter(|slot| !foreign(slot)).collect();
    let existing = match &existing[..] {
        [] => None,
        several if several.contains(&own) => Some(own.clone()),
        // Nothing says which of several outboxes a slot is read for.
        [slot] if others.is_empty() => Some(slot.clone()),
        several => which(several, dialogue)?,
    };
    let taken_over = existing.is_some();
    let slot = match existing.or_else(|| request.slot.clone()) {
        Some(slot) => slot,
        None => free(session, &own, "slot_name FROM pg_replication_slots").await?,
    };
    let is_foreign = !is_own(&slot)
        && free(session, &slot, "slot_name FROM pg_replication_slots").await? != slot;
    let published = publication.is_some();
    let usual = filter.map_or(PUBLICATION.to_owned(), |it| {
        format!("{PUBLICATION}_{}", it.tag)
    });
    let publication = match publication {
        Some(publication) => publication,
        None => free(session, &usual, "pubname FROM pg_publication").await?,
    };
    Ok(Stream {
        slot,
        publication,
        taken_over,
        is_foreign,
        published,
    })
}

/// The publication that holds the table: Debezium's default, or else the one with the fewest others.
/// One that `is_for_marking` must also have every row and column, no deletes, and no updates that Postgres would reject.
async fn publication_of(
    session: &Session,
    table: &OutboxTable,
    is_for_marking: bool,
) -> Result<Option<String>, Failure> {
    let catalog = Catalog::new(session);
    let Some(table) = catalog.table_named(&table.label()).await? else {
        return Ok(None);
    };
    let is_restricted = |member: &Member| member.has_row_filter || member.column_list.is_some();
    let fits = |it: &Publication| {
        let mut members = table
            .with_partitions()
            .filter_map(|table| it.tables.get(&table.oid));
        let is_unfit = it.deletes || (it.updates && table.lacks_identity());
        it.inserts
            && table.with_partitions().any(|table| it.sends(table))
            && !(is_for_marking && (is_unfit || members.any(is_restricted)))
    };
    let tables = catalog.all_tables().await?;
    let rank = |it: Publication| {
        let size = tables.iter().filter(|table| it.sends(table)).count();
        (it.name != PUBLICATION, size, it.name)
    };
    let publications = catalog.publications(None).await?.into_iter();
    Ok(publications.filter(fits).map(rank).min().map(|best| best.2))
}

async fn slots(session: &Session) -> Result<Vec<String>, Failure> {
    session.rows("look for slots of the outbox", SLOTS).await
}

/// The slot to take over; `None` for a new one.
fn which(slots: &[String], dialogue: &mut Dialogue) -> Result<Option<String>, Failure> {
    let question = "Which slot is this outbox read from";
    let mut options = slots.to_vec();
    options.push("none of these: create a new one".to_owned());
    match dialogue.choose(question, &options)? {
        Some(index) => Ok(slots.get(index).cloned()),
        None => Err(Failure::config(format!(
            "this outbox may be read from an existing slot: {}",
            slots.join(", ")
        ))
        .detail("Use --slot to choose one to take over, or to name a new one.")),
    }
}

/// `name`, or else the first of `name_2`, `name_3`, … that the catalog does not have.
async fn free(session: &Session, name: &str, catalog: &str) -> Result<String, Failure> {
    let sql = format!("SELECT {catalog}");
    let taken: Vec<String> = session.rows("find an unused name", &sql).await?;
    let others = (2..).map(|number| format!("{name}_{number}"));
    let mut names = std::iter::once(name.to_owned()).chain(others);
    Ok(names.find(|name| !taken.contains(name)).unwrap_or_default())
}

/// The name of a connector with a row filter. Connectors with other rows must share neither offsets nor
/// a slot, so it is short enough for [`slot_name`] to keep the tag.
pub(super) fn tagged(name: &str, tag: &str) -> String {
    format!("{name:.41}-{tag}")
}

/// What a slot may be called, made of the connector's name.
fn slot_name(name: &str) -> String {
    format!("{}_outbox", plain_name(name).trim_end_matches("_outbox"))
}

/// The start of a slot's name. 63 bytes are allowed, and a word and a number may follow.
pub(super) fn plain_name(name: &str) -> String {
    let plain = |c: char| match c.to_ascii_lowercase() {
        c if c.is_ascii_alphanumeric() => c,
        _ => '_',
    };
    name.chars().map(plain).take(50).collect()
}

#[cfg(test)]
mod tests {
    use super::{slot_name, tagged};

    #[test]
    fn a_slot_name_keeps_the_tag_of_a_filter() {
        for name in ["shop", "shop.public.outbox", &"x".repeat(99)] {
            let slot = slot_name(&tagged(name, "0123abcd"));
            assert!(
                slot.ends_with("_0123abcd_outbox") && slot.len() < 60,
                "{slot}"
            );
        }
    }

    #[test]
    fn any_name_makes_a_slot_name() {
        assert_eq!(slot_name("Shop-EU.1"), "shop_eu_1_outbox");
        assert_eq!(slot_name("shop.orders.outbox"), "shop_orders_outbox");
        assert!(slot_name(&"ü".repeat(99)).len() < 60);
    }
}
