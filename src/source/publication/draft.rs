//! Creates a publication for change events with more tables than one transaction should lock.
//!
//! The tables are added in batches to a draft, which is then renamed. An interrupted creation therefore leaves
//! no incomplete publication that a later start could take for the operator's choice of tables. A draft is named
//! after its backend, so the next creation can tell that it was abandoned, and drops it.

use tracing::debug;

use crate::common::error::Failure;
use crate::postgres::{LockWait, Session, identifier};
use crate::source::catalog::{Catalog, Publication};

/// Far below the size of the server's lock table, and locked in a fraction of `deadlock_timeout`.
pub(crate) const TABLES_PER_TRANSACTION: usize = 200;

const PREFIX: &str = "walpost_draft_";

/// Creates the publication `name` for the quoted `tables`, without their children. `with` is its `WITH` clause,
/// and the statements `further` run in the transaction that gives it its name.
pub(crate) async fn create_in_batches(
    session: &Session,
    name: &str,
    tables: &[String],
    with: &str,
    further: &[String],
) -> Result<(), Failure> {
    let name = identifier(name);
    let attempt = format!("create publication {name}");
    let pid: u32 = session.row(&attempt, "SELECT pg_backend_pid()").await?;
    let draft = format!("{PREFIX}{pid}");
    drop_abandoned_drafts(session).await?;
    let creation = async {
        let create = format!("CREATE PUBLICATION {draft}{with}");
        session.run(&attempt, &create).await?;
        alter_in_batches(session, &attempt, &draft, "ADD", tables).await?;
        let further = further.join("; ");
        let rename = format!("ALTER PUBLICATION {draft} RENAME TO {name}; {further}");
        session.run(&attempt, &rename).await
    };
    let result = creation.await;
    if result.is_err()
        && let Err(error) = drop_abandoned_drafts(session).await
    {
        debug!(%error, "cannot drop the draft of a publication");
    }
    result
}

/// `verb` is ADD or DROP.
async fn alter_in_batches(
    session: &Session,
    attempt: &str,
    draft: &str,
    verb: &str,
    tables: &[String],
) -> Result<(), Failure> {
    for batch in tables.chunks(TABLES_PER_TRANSACTION) {
        let members = batch.join(", ONLY ");
        let sql = format!("ALTER PUBLICATION {draft} {verb} TABLE ONLY {members}");
        let wait = LockWait::within_query_timeout(session);
        wait.run(session, attempt, &sql, batch).await?;
    }
    Ok(())
}

/// Drops the role's drafts, except those that another session is working on.
async fn drop_abandoned_drafts(session: &Session) -> Result<(), Failure> {
    const ATTEMPT: &str = "drop the draft of a publication";
    let sql = format!(
        "SELECT pubname FROM pg_publication \
         WHERE pubname ~ '^{PREFIX}[0-9]+$' AND pg_has_role(pubowner, 'USAGE') AND pubname NOT IN (\
         SELECT '{PREFIX}' || pid FROM pg_stat_activity WHERE pid <> pg_backend_pid())"
    );
    let catalog = Catalog::new(session);
    let drafts: Vec<String> = catalog.rows(ATTEMPT, &sql).await?;
    for draft in drafts {
        // `DROP PUBLICATION` takes a lock for each member.
        if let Some(publication) = catalog.publication(&draft).await? {
            let tables = member_names(&publication);
            alter_in_batches(session, ATTEMPT, &draft, "DROP", &tables).await?;
        }
        let sql = format!("DROP PUBLICATION IF EXISTS {draft}");
        session.run(ATTEMPT, &sql).await?;
    }
    Ok(())
}

fn member_names(publication: &Publication) -> Vec<String> {
    let members = publication.tables.values();
    members.map(|it| it.name.quoted()).collect()
}
