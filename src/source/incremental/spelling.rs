//! Lets Postgres spell the keys that a user names. A [`Window`](super::Window) compares keys as text, so another
//! spelling of a live row's key would count as a key without a row, and be deleted.

use std::collections::BTreeSet;

use super::ambiguity::KeyType;
use super::partition_tree::LocatedKey;
use super::plan::{Plan, missing_usage};
use super::{Key, Wanted};
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::config::SourceConnector;
use crate::config::syntax::key_list::KeyColumn;
use crate::postgres::{Connection, Doing, Session, literal, sqlstate};
use crate::source::tables::CapturedTable;

/// For the column `$2` of the table `$1`: its base type with and without the modifier, whether it is a string,
/// whether its input depends on the session, and whether equal values have one text.
/// They do not with `citext`, floats, or a `numeric` without a scale. The last column has the type's schema if the role
/// lacks `USAGE` on it, and is empty otherwise.
const KEY_TYPE: &str = "WITH RECURSIVE types (oid, modifier) AS (SELECT atttypid, atttypmod FROM pg_attribute \
    WHERE attrelid = $1 AND attname = $2 UNION ALL SELECT typbasetype, greatest(modifier, typtypmod) \
    FROM types JOIN pg_type USING (oid) WHERE typtype = 'd') \
    SELECT format_type(oid, modifier), format_type(oid, -1), typcategory IN ('S', 'E'), \
    (SELECT provolatile <> 'i' FROM pg_proc p WHERE p.oid = typinput), (typtype = 'e' \
    OR oid = ANY ('{int2,int4,int8,oid,bool,uuid,text,varchar,bytea,date,time,timestamp,timestamptz,inet,cidr,\
    macaddr}'::regtype[]) OR oid = ANY ('{numeric,bpchar}'::regtype[]) AND modifier >= 0) AND NOT EXISTS (\
    SELECT FROM pg_collation WHERE NOT collisdeterministic AND oid IN (SELECT attcollation FROM pg_attribute \
    WHERE attrelid = $1 AND attname = $2 UNION SELECT unnest(indcollation::oid[]) FROM pg_index \
    WHERE indrelid = $1 AND indisunique)), (SELECT nspname FROM pg_namespace n \
    WHERE n.oid = typnamespace AND NOT has_schema_privilege(n.oid, 'USAGE')) \
    FROM types JOIN pg_type USING (oid) WHERE typtype <> 'd'";

/// The class of SQLSTATEs for a value that its type rejects. Their messages quote it.
const DATA_EXCEPTION: &str = "22";

pub(crate) struct KeySpeller {
    pub(crate) plan: Plan,
    pub(crate) columns: Vec<KeyColumn>,
    types: Vec<KeyType>,
    connection: Connection,
}

pub(crate) enum Spelling {
    /// The keys, and how many of them have no row now.
    Valid(BTreeSet<Key>, u64),
    /// The key at this index is no value of the key columns.
    Invalid(usize),
}

fn changed() -> Failure {
    Failure::retriable("the table has just changed; try again")
}

impl KeySpeller {
    /// With [`Wanted::Keys`], the speller has the plan that the snapshot of the keys will have.
    pub(crate) async fn open(
        session: &Session,
        connector: &SourceConnector,
        table: &CapturedTable,
        wanted: &Wanted,
    ) -> Result<Self, Failure> {
        const ATTEMPT: &str = "read the key's types";
        let plan = Plan::new(session, connector, table, wanted)
            .await?
            .ok_or_else(changed)?;
        let mut connection = plan.connect().await?;
        let mut columns = Vec::new();
        let mut types = Vec::new();
        for name in &plan.key {
            let sql = KEY_TYPE.replace("$1", &plan.oid.to_string());
            let sql = sql.replace("$2", &literal(name));
            let result = connection.query(ATTEMPT, Doing::Anything, &sql).await?;
            let row: Option<(String, String, bool, bool, bool, Option<String>)> =
                result.optional_row()?;
            let (exact, base, is_text, depends_on_session, has_one_text, denied_schema) =
                row.ok_or_else(changed)?;
            if !has_one_text {
                return Err(Failure::config(format!(
                    "equal keys can have different texts in column {name}, with type {exact} and its \
                     collation, so a delete could hit a live row"
                )));
            }
            if let Some(schema) = denied_schema {
                return Err(missing_usage(&schema, &connector.database.user));
            }
            columns.push(KeyColumn {
                name: name.clone(),
                is_text,
            });
            types.push(KeyType {
                exact,
                base,
                depends_on_session,
            });
        }
        Ok(Self {
            plan,
            columns,
            types,
            connection,
        })
    }

    /// Each of the `keys` has a text for each column.
    pub(crate) async fn spell(&mut self, keys: &[Key]) -> Result<Spelling, Failure> {
        if let Some(spelled) = self.try_spell(keys).await? {
            let absent = spelled.iter().filter(|(_, has_row)| !has_row).count();
            let keys = spelled.into_iter().map(|(key, _)| key);
            return Ok(Spelling::Valid(keys.collect(), absent as u64));
        }
        // Postgres names only the value, so bisect for its index.
        let mut valid = 0;
        let mut end = keys.len();
        while end - valid > 1 {
            let middle = usize::midpoint(valid, end);
            match self.try_spell(&keys[valid..middle]).await? {
                Some(_) => valid = middle,
                None => end = middle,
            }
        }
        Ok(Spelling::Invalid(valid))
    }

    /// The index of a valid key that has two readings, and the name of the column.
    pub(crate) async fn find_ambiguous(
        &mut self,
        keys: &[Key],
    ) -> Result<Option<(usize, String)>, Failure> {
        let mut found = Vec::new();
        for (column, key_type) in self.types.iter().enumerate() {
            let texts = Vec::from_iter(keys.iter().map(|key| key[column].as_str()));
            if let Some(index) = key_type
                .first_ambiguous(&mut self.connection, &texts)
                .await?
            {
                found.push((index, self.plan.key[column].clone()));
            }
        }
        Ok(found.into_iter().min())
    }

    /// How to write the key's columns, as the end of a message. It is empty if their types leave no doubt.
    pub(crate) fn advice(&self) -> String {
        let columns = self.plan.key.iter().zip(&self.types);
        columns
            .filter_map(|(name, it)| Some(format!("; write {name} as {}", it.example()?)))
            .collect()
    }

    /// Finds the partition of each spelled key. The planned table must be a partition.
    pub(crate) async fn locate(&mut self, keys: &[Key]) -> Result<Vec<LocatedKey>, Failure> {
        let tree = self.plan.tree.as_ref().ok_or_else(changed)?;
        tree.locate(&mut self.connection, &self.plan, keys).await
    }

    /// How many of these spelled keys have no row in the partition `oid`.
    pub(crate) async fn count_absent(&mut self, oid: Oid, keys: &[Key]) -> Result<u64, Failure> {
        const ATTEMPT: &str = "look up the keys";
        let tree = self.plan.tree.as_ref().ok_or_else(changed)?;
        if keys.is_empty() {
            return Ok(0);
        }
        let sql = tree.count_rows(&self.plan, oid, keys).ok_or_else(changed)?;
        let present: u64 = self
            .connection
            .query(ATTEMPT, Doing::Anything, &sql)
            .await?
            .row()?;
        Ok((keys.len() as u64).saturating_sub(present))
    }

    /// The keys, each with whether it has a row; `None` if one is invalid.
    async fn try_spell(&mut self, keys: &[Key]) -> Result<Option<BTreeSet<(Key, bool)>>, Failure> {
        if keys.is_empty() {
            return Ok(Some(BTreeSet::new()));
        } else if keys.iter().flatten().any(|part| part.contains('\0')) {
            return Ok(None);
        }
        let sql = self.statement(keys);
        let querying = self
            .connection
            .query("look up the keys", Doing::Anything, &sql);
        let result = match querying.await {
            Err(failure) if sqlstate(&failure).is_some_and(|it| it.starts_with(DATA_EXCEPTION)) => {
                return Ok(None);
            }
            result => result?,
        };
        let checks: Vec<(bool, bool)> = result.rows()?;
        let mut spelled = BTreeSet::new();
        for ((is_exact, has_row), key) in checks.into_iter().zip(result.into_texts(2)) {
            if !is_exact {
                return Ok(None);
            }
            spelled.insert((key.into_iter().flatten().collect(), has_row));
        }
        Ok(Some(spelled))
    }

    /// A cast cuts or rounds a value to fit the column, which would give the key of another row.
    fn statement(&self, keys: &[Key]) -> String {
        let mut values = Vec::new();
        let mut checks = Vec::new();
        for (number, KeyType { exact, base, .. }) in (1..).zip(&self.types) {
            let given = format!("named.column{number}");
            values.push(format!("{given}::{exact}"));
            checks.push(format!("{given}::{exact}::{base} = {given}::{base}"));
        }
        let row = |key: &Key| Vec::from_iter(key.iter().map(|it| literal(it))).join(", ");
        format!(
            "SELECT {}, {}, {} FROM (VALUES ({})) named",
            checks.join(" AND "),
            self.plan.has_row(&values),
            values.join(", "),
            Vec::from_iter(keys.iter().map(row)).join("), (")
        )
    }
}
