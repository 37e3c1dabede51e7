//! Seeded random tables, and the statements that create and change them.

use fastrand::Rng;

use super::types::Type;

const COLUMNS: usize = 16;

/// The rows of the initial snapshot; as many are inserted afterwards.
pub(super) const ROWS: usize = 3;

pub(super) struct Table {
    pub(super) name: String,
    pub(super) columns: Vec<Column>,
    has_full_identity: bool,
}

pub(super) struct Column {
    pub(super) name: String,
    pub(super) of: &'static Type,
    /// The statement that creates its domain, if it has one.
    domain: String,
    pub(super) definition: String,
    is_required: bool,
}

pub(super) fn pick<T: Copy>(rng: &mut Rng, items: &[T]) -> T {
    items[rng.usize(..items.len())]
}

/// Tables that together have a column of each type.
pub(super) fn draw(rng: &mut Rng, mut types: Vec<&'static Type>) -> Vec<Table> {
    rng.shuffle(&mut types);
    let table = |(number, types): (usize, &[&'static Type])| {
        let columns = types.iter().enumerate();
        let columns = columns.map(|(at, it)| Column::draw(rng, format!("c{number}_{at}"), it));
        Table {
            name: format!("t{number}"),
            columns: columns.collect(),
            has_full_identity: rng.bool(),
        }
    };
    types.chunks(COLUMNS).enumerate().map(table).collect()
}

impl Column {
    fn draw(rng: &mut Rng, name: String, of: &'static Type) -> Self {
        let is_serial = of.sql.ends_with("serial");
        // Debezium fails on a domain over an enum, and on a delete of a NOT NULL sparse vector.
        let may_have_domain = !is_serial && !of.sql.contains("mood");
        let is_required = is_serial || (rng.u8(..3) == 0 && !of.sql.starts_with("sparsevec"));
        let mut definition = of.sql.to_owned();
        let mut domain = String::new();
        if may_have_domain && rng.u8(..4) == 0 {
            definition = format!("{}.domain_{name}", pick(rng, &["public", "other"]));
            domain = format!("create domain {definition} as {};", of.sql);
        }
        if is_required {
            definition += " not null";
        }
        if !of.defaults.is_empty() && rng.bool() {
            definition += &format!(" default {}", pick(rng, of.defaults));
        }
        Self {
            name,
            of,
            domain,
            definition,
            is_required,
        }
    }

    fn value(&self, rng: &mut Rng) -> &'static str {
        if !self.is_required && rng.u8(..3) == 0 {
            "null"
        } else {
            pick(rng, self.of.values)
        }
    }
}

impl Table {
    pub(super) fn create(&self, rng: &mut Rng) -> String {
        let name = &self.name;
        let domains = String::from_iter(self.columns.iter().map(|it| it.domain.as_str()));
        let columns = self.columns.iter();
        let columns =
            String::from_iter(columns.map(|it| format!(", {} {}", it.name, it.definition)));
        let identity = if self.has_full_identity {
            "full"
        } else {
            "default"
        };
        format!(
            "{domains} create table {name} (id int primary key{columns});
             alter table {name} replica identity {identity}; {}",
            self.insert(rng, 1)
        )
    }

    fn insert(&self, rng: &mut Rng, first: usize) -> String {
        let row = |id| {
            let values = Vec::from_iter(self.columns.iter().map(|it| it.value(rng)));
            format!(
                "insert into {} values ({id}, {});",
                self.name,
                values.join(", ")
            )
        };
        (first..first + ROWS).map(row).collect()
    }

    /// Inserts [`ROWS`] rows, updates one and deletes one.
    pub(super) fn change(&self, rng: &mut Rng) -> String {
        let name = &self.name;
        let column = &self.columns[rng.usize(..self.columns.len())];
        format!(
            "{} update {name} set {} = {} where id = 1; delete from {name} where id = 2",
            self.insert(rng, ROWS + 1),
            column.name,
            column.value(rng)
        )
    }
}
