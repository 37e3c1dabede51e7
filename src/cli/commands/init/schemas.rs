//! `--schema`: the present and future tables of schemas.
//!
//! The publication still names each table. With `FOR TABLES IN SCHEMA`, Postgres would reject the updates and
//! deletes of every new table that has no replica identity.

use std::collections::BTreeSet;

use serde_json::json;

use super::files;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::config::TableFilter;
use crate::postgres::{Session, identifier, literal};
use crate::source::catalog::{Catalog, Publication, Table, oid_array};

/// The selected schemas; there may be none.
pub(super) struct Schemas {
    selected: BTreeSet<String>,
    existing: Vec<String>,
}

impl Schemas {
    pub(super) async fn find(session: &Session, names: &[String]) -> Result<Self, Failure> {
        let sql = "SELECT nspname FROM pg_namespace \
                   WHERE nspname !~ '^pg_' AND nspname <> 'information_schema' ORDER BY nspname";
        let existing: Vec<String> = session.rows("list the schemas", sql).await?;
        if let Some(name) = names.iter().find(|name| !existing.contains(name)) {
            return Err(Failure::config(format!(
                "there is no schema {name:?} for user tables; create it first, or give --schema \
                 in the exact case and without quotes"
            )));
        }
        Ok(Self {
            selected: names.iter().cloned().collect(),
            existing,
        })
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.selected.iter()
    }

    pub(super) fn contain(&self, table: &Table) -> bool {
        self.selected.contains(&table.name.schema)
    }

    /// Their publishable tables besides the `named` ones. A selected root stands for its partitions.
    pub(super) async fn other_tables(
        &self,
        session: &Session,
        named: &[Table],
    ) -> Result<Vec<Table>, Failure> {
        let catalog = Catalog::new(session);
        let without_lists = TableFilter::default();
        let mut tables = catalog.all_tables().await?;
        tables.retain(|table| {
            self.contain(table)
                && !table.is_unpublishable
                && without_lists.names(&table.name)
                && named.iter().all(|it| it.oid != table.oid)
        });
        let selected: BTreeSet<Oid> = tables.iter().chain(named).map(|it| it.oid).collect();
        tables.retain(|table| !table.ancestors.iter().any(|oid| selected.contains(oid)));
        let oids: Vec<Oid> = tables.iter().map(|table| table.oid).collect();
        catalog.tables(&oids).await
    }

    /// Their entries in `table.include.list`, with exceptions, because a file cannot also have an exclude list.
    /// A later partition follows its root. The present ones are named, so that they stay out once they are detached.
    pub(super) fn expressions(&self, left_out: &[Table]) -> Vec<String> {
        let mut expressions = Vec::new();
        for name in self.names() {
            let mut exceptions = String::new();
            for table in left_out.iter().flat_map(Table::with_partitions) {
                if table.name.schema == *name {
                    exceptions += &format!("(?!(?-i:{})$)", escaped(&table.label()));
                }
            }
            expressions.push(exceptions + &self.expression(name));
        }
        expressions
    }

    /// The list ignores case and sees only `schema.table`, so `a\..*` also matches the schemas `A` and `a.b`.
    fn expression(&self, name: &str) -> String {
        let prefix = format!("{}.", name.to_lowercase());
        let mut expression = String::new();
        for other in &self.existing {
            if other != name && format!("{}.", other.to_lowercase()).starts_with(&prefix) {
                expression.push_str(&format!(r"(?!(?-i:{})\.)", escaped(other)));
            }
        }
        format!(r"{expression}{}\..*", escaped(name))
    }

    /// The comment by which a later run recognizes the publication, whatever tables the schemas have by then.
    pub(super) fn comment(&self, named: &[Table]) -> Option<String> {
        if self.selected.is_empty() {
            return None;
        }
        let mut comment = format!("{}{}", Publication::FOR_SCHEMAS, json!(self.selected));
        let others = named.iter().filter(|table| !self.contain(table));
        let others: BTreeSet<String> = others.map(Table::label).collect();
        if !others.is_empty() {
            comment.push_str(&format!(" and the tables {}", json!(others)));
        }
        Some(comment)
    }

    /// The statement that gives a new publication to the role that will add tables to it: the one owner of the
    /// `members`, or else of the schemas. Superusers do not count, because they can alter any publication.
    pub(super) async fn owner_statement(
        &self,
        session: &Session,
        publication: &str,
        members: &[Table],
    ) -> Result<Option<String>, Failure> {
        let tables = members.iter().filter(|table| self.contain(table));
        let of_tables = format!(
            "SELECT relowner FROM pg_class WHERE oid = ANY ({})",
            oid_array(tables.map(|table| table.oid))
        );
        let names: Vec<String> = self.names().map(|name| literal(name)).collect();
        let of_schemas = format!(
            "SELECT nspowner FROM pg_namespace WHERE nspname = ANY (ARRAY[{}]::name[])",
            names.join(", ")
        );
        let mut owners = ordinary_roles(session, &of_tables).await?;
        if owners.is_empty() {
            owners = ordinary_roles(session, &of_schemas).await?;
        }
        let [owner] = &owners[..] else {
            return Ok(None);
        };
        // Only a superuser may always do this. Otherwise the advice names the owner that remains.
        let block = format!(
            "BEGIN ALTER PUBLICATION {} OWNER TO {}; EXCEPTION WHEN insufficient_privilege THEN NULL; END",
            identifier(publication),
            identifier(owner)
        );
        Ok(Some(format!("DO {}", literal(&block))))
    }

    /// What a new table needs before the connector's `role` can publish it.
    pub(super) async fn advice(
        &self,
        session: &Session,
        publication: &str,
        role: &str,
    ) -> Result<Option<Diagnostic>, Failure> {
        if self.selected.is_empty() {
            return Ok(None);
        }
        let of_publication = format!(
            "SELECT pg_get_userbyid(pubowner) FROM pg_publication WHERE pubname = {}",
            literal(publication)
        );
        let owners: Vec<String> = session
            .rows("read the publication's owner", &of_publication)
            .await?;
        let owned_by = match owners.first() {
            Some(owner) => format!(", which belongs to {}", identifier(owner)),
            None => String::new(),
        };
        let mut instruction = format!(
            "Run this with its name for new_table, as the owner of the table and of the publication{owned_by}"
        );
        let mut advice = Diagnostic::new("each new table must be added to the publication")
            .detail(
                "It first needs a primary key or another replica identity. Without one, its updates and deletes \
                 fail once it is published.",
            )
            .detail("Until it is added, the log and the check command name the table with its statements.");
        let publication = identifier(publication);
        let role = identifier(role);
        for name in self.names() {
            let table = format!("{}.new_table", identifier(name));
            advice = advice.steps([
                Step::sql(
                    std::mem::take(&mut instruction),
                    format!("GRANT SELECT ON {table} TO {role}"),
                ),
                Step::sql(
                    "",
                    format!("ALTER PUBLICATION {publication} ADD TABLE {table}"),
                ),
            ]);
        }
        Ok(Some(advice))
    }
}

/// The names of the roles whose OIDs a query returns, without superusers. `pg_database_owner`, which owns
/// `public` since Postgres 15, stands for the database's owner.
async fn ordinary_roles(session: &Session, oids: &str) -> Result<Vec<String>, Failure> {
    let sql = format!(
        "SELECT rolname FROM pg_roles WHERE NOT rolsuper AND oid IN (\
         SELECT CASE pg_get_userbyid(id) WHEN 'pg_database_owner' THEN datdba ELSE id END \
         FROM ({oids}) owners (id), pg_database WHERE datname = current_database())"
    );
    session.rows("read the owners", &sql).await
}

/// An expression for exactly this name. A list would trim a leading space.
pub(super) fn escaped(name: &str) -> String {
    files::expression(name)
        .replace('.', r"\.")
        .replace(' ', r"\x20")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::table::TableName;
    use crate::config::Pattern;

    #[test]
    fn an_expression_matches_the_tables_of_one_schema() {
        let names = ["a", "A", "a.b", "a_b", "ab", " x,\"(y)\" ${z}", "public"];
        let schemas = Schemas {
            selected: BTreeSet::new(),
            existing: Vec::from(names.map(str::to_owned)),
        };
        assert_eq!(schemas.expression("public"), r"public\..*");
        for name in names {
            let pattern = Pattern::new(&schemas.expression(name)).unwrap();
            for other in names {
                let matches = pattern.matches(&format!("{other}.Some.table"));
                assert_eq!(matches, name == other, "{name} and {other}");
            }
        }
    }

    /// Databases store it, and a later release must recognize it.
    #[test]
    fn the_comment_has_its_released_value() {
        let schemas = Schemas {
            selected: BTreeSet::from(["b", "a"].map(str::to_owned)),
            existing: Vec::new(),
        };
        let named = ["a", "c"].map(|schema| Table {
            name: TableName::new(schema, "t"),
            ..Table::default()
        });
        assert_eq!(
            schemas.comment(&named).unwrap(),
            r#"walpost publishes the schemas ["a","b"] and the tables ["c.t"]"#
        );
    }
}
