//! Gives the problems after a reset of the database as one, because a single command solves them all.

use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::{SourceConnector, Worker};
use crate::postgres::Session;
use crate::source::{Catalog, ReplicationSlot};

/// The signs of a reset. They count only for a connector that has a stored offset.
pub(super) struct DatabaseReset<'a> {
    connector: &'a SourceConnector,
    dropped: Dropped,
    /// A table that was created again has lost its privileges.
    has_readable_table: bool,
    owner: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Dropped {
    /// The slot and the publication are gone.
    Database,
    /// The publication has no table left.
    Tables,
}

impl<'a> DatabaseReset<'a> {
    /// `None` also if the catalog cannot be read, so that the failures of the preflight check stand.
    pub(super) async fn find(
        session: &Session,
        worker: &Worker,
        connector: &'a SourceConnector,
    ) -> Option<Self> {
        // A cluster's connector has no file for `init --for`.
        if worker.cluster.is_some() {
            return None;
        }
        let catalog = Catalog::new(session);
        let publication = catalog.publication(&connector.publication.name);
        let dropped = match publication.await.ok()? {
            Some(found)
                if found.all_tables || !found.tables.is_empty() || !found.schemas.is_empty() =>
            {
                return None;
            }
            Some(_) => Dropped::Tables,
            None => match ReplicationSlot::of(session, connector).state().await.ok()? {
                Some(_) => return None,
                None => Dropped::Database,
            },
        };
        // The owner's own connector loses no privileges, and needs no administrator.
        let sql = "SELECT nullif(pg_get_userbyid(datdba), current_user) FROM pg_database \
                   WHERE datname = current_database()";
        let owner: Option<String> = session.row("read the database's owner", sql).await.ok()?;
        let tables = catalog.selected_tables(&connector.tables).await.ok()?;
        Some(Self {
            connector,
            dropped,
            has_readable_table: tables.iter().any(|table| table.may_select),
            owner: owner?,
        })
    }

    /// The problem that replaces the failures of the preflight check, if the reset explains them all.
    pub(super) fn explain(&self, failures: &[Failure]) -> Option<Failure> {
        let first = failures.first()?;
        // The table has only left the publication, and its problem has the exact statement.
        let is_unpublished =
            self.dropped == Dropped::Tables && self.has_readable_table && failures.len() == 1;
        if is_unpublished || !failures.iter().all(follows_from_reset) {
            return None;
        }
        let connector = self.connector;
        let (slot, publication) = (&connector.slot.name, &connector.publication.name);
        let (code, sign) = match self.dropped {
            Dropped::Database => (
                LogCode::PublicationMissing,
                format!("it has neither slot {slot:?} nor publication {publication:?}"),
            ),
            Dropped::Tables => (
                // A connector that may wait for its table recognizes that by the code.
                first.code(),
                format!("publication {publication:?} has lost all its tables"),
            ),
        };
        let database = &connector.database.dbname;
        let problem = Failure::config(format!("database {database:?} seems to have been reset: {sign}"))
            .coded(code)
            .detail("The connector has run before.")
            .caveat("If this is the wrong database, correct the file instead.")
            .step(Step::walpost_with_operands(
                "Run your migrations. Then restore the publication and the privileges, with the administrator's \
                 password in PGPASSWORD",
                &["init", "--for"],
                &["--user", &self.owner],
            ))
            .see("docs/routine-changes.md#start-over");
        Some(problem)
    }
}

fn follows_from_reset(failure: &Failure) -> bool {
    // A rejected login is retried with new credentials, and is the server's doing.
    !failure.is_about_access()
        && matches!(
            failure.code(),
            LogCode::TableMissing
                | LogCode::TableNotPublished
                | LogCode::PublicationMissing
                | LogCode::PostgresPrivilegeMissing
        )
}
