//! Which table a relation of the stream is a partition of.
//!
//! A partition that is selected only by its root is recognized by its OID once it is dropped or detached.
//! Partitions are recorded at a start, every 10 s, and with their first change.

use std::pin::Pin;

use super::facts::StreamFacts;
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::config::Database;
use crate::offset::Ownership;
use crate::postgres::Session;
use crate::source::catalog::Table;
use crate::source::row::Relation;
use crate::source::{Catalog, StartOptions};

type Lookup = Pin<Box<dyn Future<Output = Result<(Session, Ancestors), Failure>> + Send>>;

/// The tables that a relation of the stream belongs to.
#[derive(Debug, Default)]
pub(super) struct Ancestors {
    /// Its table under the present name, and those that it is a partition or child of.
    pub(super) lineage: Vec<Table>,
    /// The parent tables that it may have left.
    pub(super) guessed: Vec<Table>,
}

/// The stream whose relations are looked up.
#[derive(Clone)]
struct Scope {
    publication: String,
    slot: String,
    ownership: Ownership,
}

/// Asks the catalog which table a relation is a partition of, over a session of its own that is
/// opened when it is first needed.
pub(super) struct Partitions {
    database: Database,
    scope: Scope,
    session: Option<Session>,
    asking: Option<Asking>,
    answer: Option<(Oid, Ancestors)>,
}

struct Asking {
    oid: Oid,
    /// Kept while a fill is cancelled, so that the question is asked once.
    lookup: Lookup,
}

impl Partitions {
    pub(super) fn new(database: Database, options: &StartOptions) -> Self {
        Self {
            database,
            scope: Scope {
                publication: options.publication.clone(),
                slot: options.slot.clone(),
                ownership: options.ownership.clone(),
            },
            session: None,
            asking: None,
            answer: None,
        }
    }

    pub(super) fn is_asking(&self) -> bool {
        self.asking.is_some()
    }

    /// For a committed transaction, which may have created or attached the partition.
    pub(super) fn ask(&mut self, relation: Relation, stream: StreamFacts) {
        self.start_lookup(relation, Some(stream));
    }

    /// As [`Partitions::ask`], but with only what the catalog has now.
    pub(super) fn ask_without_locks(&mut self, relation: Relation) {
        self.start_lookup(relation, None);
    }

    fn start_lookup(&mut self, relation: Relation, committed: Option<StreamFacts>) {
        let session = self.session.take().filter(|session| !session.is_closed());
        let database = self.database.clone();
        let scope = self.scope.clone();
        let oid = relation.oid;
        let lookup = Box::pin(async move {
            let session = match session {
                Some(session) => session,
                None => Session::open(&database, "partitions").await?,
            };
            let ancestors = match committed {
                Some(stream) => {
                    let is_visible = stream.wait_for_catalog(&session, &relation).await?;
                    scope.ancestors(&session, &relation, is_visible).await?
                }
                None => Ancestors {
                    lineage: Catalog::new(&session).lineage(oid).await?,
                    guessed: Vec::new(),
                },
            };
            Ok((session, ancestors))
        });
        self.asking = Some(Asking { oid, lookup });
    }

    /// Waits for the answer. Cancel-safe.
    pub(super) async fn answer(&mut self) -> Result<(), Failure> {
        if let Some(asking) = &mut self.asking {
            let outcome = asking.lookup.as_mut().await;
            let oid = asking.oid;
            self.asking = None;
            let (session, ancestors) = outcome?;
            self.session = Some(session);
            self.answer = Some((oid, ancestors));
        }
        Ok(())
    }

    pub(super) fn take(&mut self, oid: Oid) -> Option<Ancestors> {
        match self.answer.take() {
            Some((answered, ancestors)) if answered == oid => Some(ancestors),
            _ => None,
        }
    }
}

impl Scope {
    /// A partition that was dropped or detached while its rows still wait cannot be asked for its root, so
    /// every parent table with its columns is a candidate. `is_visible`: the catalog shows the transaction.
    async fn ancestors(
        &self,
        session: &Session,
        relation: &Relation,
        is_visible: bool,
    ) -> Result<Ancestors, Failure> {
        let catalog = Catalog::new(session);
        let lineage = catalog.lineage(relation.oid).await?;
        let oids = Vec::from_iter(lineage.iter().map(|table| table.oid));
        let mut found = Ancestors {
            lineage,
            guessed: Vec::new(),
        };
        // The stream has passed all changes from the time when a former partition was attached.
        let is_detached = !self.ownership.has_departed(relation.oid) && {
            let detached = catalog.possibly_detached(oids.clone(), Some(&self.slot));
            !detached.await?.is_empty()
        };
        if oids.len() > 1 && !is_detached {
            return Ok(found);
        }
        let columns = Vec::from_iter(relation.columns.iter().map(|it| it.name.as_str()));
        let mut roots = catalog
            .parents_like(&columns, &self.slot, !is_visible)
            .await?;
        roots.retain(|root| !oids.contains(&root.oid));
        if roots.is_empty() {
            return Ok(found);
        }
        // It is sent, so it was published; if it no longer is, it was so as a partition.
        let publication = catalog.publication(&self.publication).await?;
        let publication = publication.unwrap_or_default();
        if is_detached || !found.lineage.iter().any(|it| publication.sends(it)) {
            found.guessed = namesakes(relation, roots);
        }
        Ok(found)
    }
}

/// Of several possible roots those after which the partition is named, if there is one: others may
/// have an outbox with the same columns.
fn namesakes(relation: &Relation, mut roots: Vec<Table>) -> Vec<Table> {
    let is_named_after = |root: &Table| {
        relation.name.schema == root.name.schema
            && relation.name.table.starts_with(&root.name.table)
    };
    let named_after = roots.iter().filter(|root| is_named_after(root));
    if let Some(longest) = named_after.map(|root| root.name.table.len()).max() {
        roots.retain(|root| is_named_after(root) && root.name.table.len() == longest);
    }
    roots
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::table::TableName;

    #[test]
    fn a_partition_belongs_to_the_root_it_is_named_after() {
        let roots = |relation: &str, names: &[&str]| {
            let split = |name: &str| {
                let (schema, table) = name.split_once('.').unwrap();
                TableName::new(schema, table)
            };
            let relation = Relation {
                oid: Oid(1),
                name: split(relation),
                replica_identity: b'd',
                columns: Vec::new(),
            };
            let root = |name: &&str| Table {
                oid: Oid(2),
                name: split(name),
                ..Table::default()
            };
            let found = namesakes(&relation, names.iter().map(root).collect());
            found.iter().map(Table::label).collect::<Vec<_>>()
        };
        let all = ["a.outbox", "a.outbox_eu", "b.outbox"];
        assert_eq!(roots("a.outbox_p1", &all), ["a.outbox"]);
        assert_eq!(roots("a.outbox_eu_p1", &all), ["a.outbox_eu"]);
        assert_eq!(roots("parts.p1", &all), all, "losing rows is worse");
    }
}
