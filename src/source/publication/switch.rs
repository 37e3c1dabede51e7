//! Whether a slot can continue with another `publication.name`.
//!
//! `pgoutput` looks the publication up as of each change, so a new one cannot deliver older changes. The
//! previous one still can. A premature switch therefore stops the connector with every strategy: a recovery
//! or a snapshot would lose the rows that have been deleted since.
//!
//! The error names the publication to return to. An offset of Debezium or an earlier release does not
//! record it, so the error then names the older publications of the connector's tables.
//!
//! A switch can be too early even after `check` has passed, if that ran on a replica, or a transaction first wrote
//! while the publication was being created. The start then exits.

use super::probe::{ProbedSlot, slot_lacks_publication};
use super::{CHECK_FAILS, SWITCH_GUIDE, WAIT_FOR_SLOT};
use crate::common::diagnostic::Step;
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::common::lsn::Lsn;
use crate::config::{Autocreate, SourceConnector};
use crate::offset::PublicationNames;
use crate::postgres::{Session, literal};
use crate::source::catalog::{Catalog, Publication, Table};
use crate::source::server::Server;

const DRAIN_DROPPED: &str = "The old publication was dropped or renamed, so changes from a time with \
    neither are lost from the slot. To deliver the earlier ones, create it again, and let the connector run \
    with offset.gap.strategy=stop and snapshot.mode=no_data until it has caught up or exits, and then switch.";

/// A configured publication beside another one that the slot was, or may have been, read with.
pub(crate) struct PublicationSwitch<'a> {
    session: &'a Session,
    connector: &'a SourceConnector,
    stored: &'a PublicationNames,
    /// `None` if it does not exist yet.
    configured: Option<Publication>,
    /// The previous publication, unless it is gone. If the offset names none, all that it may have been.
    previous: Vec<Publication>,
    tables: Vec<Table>,
}

impl<'a> PublicationSwitch<'a> {
    /// `None` if there is no publication to return to.
    pub(crate) async fn find(
        session: &'a Session,
        connector: &'a SourceConnector,
        stored: &'a PublicationNames,
    ) -> Result<Option<Self>, Failure> {
        let name = &connector.publication.name;
        let replaced = stored.current.as_ref().filter(|current| *current != name);
        let candidates = match (replaced, &stored.current, &stored.previous) {
            (Some(replaced), _, _) => vec![replaced.clone()],
            (None, None, _) => older_publications(session, name).await?,
            (None, Some(_), Some(previous)) => {
                let mut older = older_publications(session, name).await?;
                older.retain(|it| it == previous);
                older
            }
            (None, Some(_), None) => Vec::new(),
        };
        if candidates.is_empty() {
            return Ok(None);
        }
        let catalog = Catalog::new(session);
        let (_, tables) = catalog.own_tables(&connector.tables).await?;
        let mut previous = catalog.publications(None).await?;
        let configured = previous.iter().find(|it| it.name == *name).cloned();
        previous.retain(|it| candidates.contains(&it.name));
        if replaced.is_none() {
            previous.retain(|it| tables.iter().any(|table| it.sender(table).is_some()));
            if previous.is_empty() {
                return Ok(None);
            }
        }
        Ok(Some(Self {
            session,
            connector,
            stored,
            configured,
            previous,
            tables,
        }))
    }

    /// Fails if the configured publication cannot deliver all that commits after `delivered`.
    pub(crate) async fn verify(&self, delivered: Lsn, slot: ProbedSlot) -> Result<(), Failure> {
        if let Some(reason) = self.table_obstacle().await? {
            return Err(self.rejection(&reason));
        }
        // Before the end of the WAL is read, so that a transaction that ends in between is decoded.
        if let Some(transaction) = self.older_open_transaction().await? {
            let reason = format!(
                "{transaction} began to write while that publication did not exist, and is still open"
            );
            return Err(self.rejection(&reason));
        }
        let server = Server::new(self.session);
        let server = server.identify(&self.connector.database).await?;
        let range = delivered..server.wal_position;
        if slot_lacks_publication(self.session, self.connector, range, slot).await? {
            let reason =
                "the slot has changes that were written while that publication did not exist";
            let rejection = self.rejection(reason);
            if self.configured.is_none()
                && self.connector.publication.autocreate == Autocreate::Disabled
            {
                return Err(rejection);
            }
            // Scripts rely on the exit code of a gap for a slot that cannot be decoded.
            return Err(Failure::of(Class::Gap, &rejection).coded(rejection.code()));
        }
        Ok(())
    }

    /// Whether a publication still exists that the slot was, or may have been, read with.
    pub(crate) fn can_be_undone(&self) -> bool {
        !self.previous.is_empty()
    }

    /// The name of the publication that this start replaces, if that has every selected table.
    pub(crate) fn complete_predecessor(&self) -> Option<&str> {
        let replaced = self.replaced()?;
        let is_complete = self.leaves().iter().all(|leaf| replaced.includes(leaf));
        is_complete.then_some(replaced.name.as_str())
    }

    fn replaced(&self) -> Option<&Publication> {
        let name = self.stored.current.as_ref()?;
        self.previous.iter().find(|it| it.name == *name)
    }

    /// The selected tables and partitions that hold rows.
    fn leaves(&self) -> Vec<&Table> {
        let lists = &self.connector.tables;
        self.tables
            .iter()
            .flat_map(|table| table.published_as(false))
            .filter(|leaf| !lists.excludes(&leaf.name))
            .collect()
    }

    /// Postgres silently skips the changes from before a table was added, so decoding does not find them.
    async fn table_obstacle(&self) -> Result<Option<String>, Failure> {
        let (Some(replaced), Some(configured)) = (self.replaced(), &self.configured) else {
            return Ok(None);
        };
        // A return to the previous publication may be the only way for the slot to advance.
        let is_return = self.stored.previous.as_ref() == Some(&configured.name);
        if is_return || self.connector.publication.tolerate_mismatch {
            return Ok(None);
        }
        let mut added_by = Vec::new();
        for leaf in self.leaves() {
            if !replaced.includes(leaf) {
                continue;
            }
            // Without lists, the publication chooses the tables.
            if !configured.includes(leaf) && self.connector.tables.has_lists() {
                return Ok(Some(format!(
                    "that publication lacks {}, which must be added to it or no longer be selected",
                    leaf.label()
                )));
            }
            let by_schema = configured.schemas.get(&leaf.name.schema);
            let members = configured.members_of(leaf).chain(by_schema);
            let later = members.filter(|member| member.xid != configured.xid);
            added_by.extend(later.map(|member| member.xid.to_string()));
        }
        let sql = format!(
            "SELECT FROM pg_replication_slots, unnest('{{{}}}'::xid[]) x \
             WHERE slot_name = {} AND age(x) BETWEEN 0 AND age(catalog_xmin)",
            added_by.join(","),
            literal(&self.connector.slot.name)
        );
        let attempt = "read the age of the publication's tables";
        let is_recent = self.session.has_rows(attempt, &sql).await?;
        let reason = "the slot may have changes from before a table was added to that publication";
        Ok(is_recent.then(|| reason.to_owned()))
    }

    /// One that began to write while the publication's own transaction ran is not found. The stream fails
    /// at its commit, and the next attempt returns here with [`PublicationNames::previous`].
    async fn older_open_transaction(&self) -> Result<Option<String>, Failure> {
        let name = &self.connector.publication.name;
        // Altering a publication renews its `xmin`, which must not stop a connector that reads it already.
        if self.stored.current.as_ref() == Some(name) {
            return Ok(None);
        }
        let sql = format!(
            "SELECT name FROM (SELECT 'the transaction of server process ' || pid, backend_xid, datname \
             FROM pg_stat_activity UNION ALL SELECT 'prepared transaction ' || transaction::text, \
             transaction, database FROM pg_prepared_xacts) t (name, xid, database) \
             WHERE database = current_database() AND xid IS NOT NULL \
             AND age(xid) > ALL (SELECT age(xmin) FROM pg_publication WHERE pubname = {}) \
             ORDER BY age(xid) DESC",
            literal(name)
        );
        let open = self.session.query("list open transactions", &sql).await?;
        open.optional_row()
    }

    fn rejection(&self, reason: &str) -> Failure {
        let name = &self.connector.publication.name;
        let mut failure = Failure::config(format!(
            "slot {:?} cannot switch to publication {name:?} yet, because {reason}",
            self.connector.slot.name
        ))
        .coded(LogCode::PublicationMismatch)
        .see(SWITCH_GUIDE);
        let names = self
            .previous
            .iter()
            .map(|previous| format!("{:?}", previous.name));
        let names = Vec::from_iter(names).join(" or ");
        let is_recorded = self.stored.current.is_some();
        failure = failure.detail(match &self.stored.current {
            None => format!(
                "Set publication.name back to {names}, if that was its value (the offset does not record it)."
            ),
            Some(gone) if self.previous.is_empty() => format!("Set publication.name back to {gone:?}."),
            Some(_) => format!("Set publication.name back to {names}, which loses nothing."),
        });
        if self.configured.is_none() {
            failure = failure.detail("Create the new publication for the same tables.");
        }
        if is_recorded && self.previous.is_empty() {
            return failure.detail(format!("{DRAIN_DROPPED} {CHECK_FAILS}"));
        }
        failure = failure.detail(format!(
            "Then {WAIT_FOR_SLOT}, and then switch. {CHECK_FAILS}"
        ));
        match self.previous.as_slice() {
            [previous] => failure.step(Step::temporary_setting(
                "Return to the old publication for now",
                "publication.name",
                &previous.name,
            )),
            _ => failure,
        }
    }
}

/// The publications that were created before this one; all of them if it does not exist.
async fn older_publications(session: &Session, name: &str) -> Result<Vec<String>, Failure> {
    let sql = format!(
        "SELECT pubname FROM pg_publication \
         WHERE oid < ALL (SELECT oid FROM pg_publication WHERE pubname = {})",
        literal(name)
    );
    session.rows("list older publications", &sql).await
}
