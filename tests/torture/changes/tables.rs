//! The captured tables, and the triggers that record their history.

/// The only column whose values are large enough for TOAST.
pub(super) const BODY: &str = "body";

/// The columns that schema changes add, rename and drop begin with this. No name is used twice.
pub(super) const EXTRA: &str = "extra";

/// The `note` of the last row that a snapshot reads.
pub(super) const LAST_ROW: &str = "the last row of the snapshot";

/// Writers share the rows whose `n` is below this.
pub(super) const HOT_ROWS: u32 = 40;

/// Besides its key, a table has the column `n`, from which the key is derived.
#[derive(Debug, Clone, Copy)]
pub(super) struct Table {
    pub(super) name: &'static str,
    /// In the order of the primary key.
    pub(super) key: &'static [&'static str],
    key_definitions: &'static str,
    /// The key's values for the number `$n`.
    key_values: &'static str,
    pub(super) is_partitioned: bool,
}

pub(super) const TABLES: [Table; 4] = [
    Table {
        name: "accounts",
        key: &["id"],
        key_definitions: "id int",
        key_values: "$n",
        is_partitioned: false,
    },
    Table {
        name: "items",
        key: &["id", "region"],
        key_definitions: "region text, id int",
        key_values: "$n / 4, 'r' || $n % 4",
        is_partitioned: false,
    },
    Table {
        name: "documents",
        key: &["path"],
        key_definitions: "path text",
        key_values: r#"'é "' || $n"#,
        is_partitioned: false,
    },
    Table {
        name: "events",
        key: &["id"],
        key_definitions: "id bigint",
        key_values: "$n",
        is_partitioned: true,
    },
];

/// A row trigger runs while its transaction holds the row's lock, so `seq` is in commit order for each key.
const HISTORY: &str = "
    create sequence versions;
    create table signals (id text primary key, type text, data text);
    create table history (
        seq bigserial, xid bigint default pg_current_xact_id()::text::bigint,
        relation text, old_row jsonb, new_row jsonb);
    create function record_change() returns trigger language plpgsql as $$
    begin
        insert into history (relation, old_row, new_row) values (tg_argv[0], to_jsonb(old), to_jsonb(new));
        return null;
    end $$;
    create function alter_extra(relation regclass, action text) returns void language plpgsql as $$
    declare
        oldest name = (select attname from pg_attribute
                       where attrelid = relation and attname like 'extra%' order by attnum limit 1);
    begin
        if oldest is not null then
            execute format('alter table %s ', relation) || format(action, oldest);
        end if;
    end $$;";

impl Table {
    pub(super) fn key_columns(self) -> String {
        self.key.join(", ")
    }

    pub(super) fn key_values(self, n: &str) -> String {
        self.key_values.replace("$n", &format!("({n})"))
    }

    /// The table with the columns that [`Table::new_rows`] selects.
    pub(super) fn insert_target(self) -> String {
        let (name, key) = (self.name, self.key_columns());
        format!("{name} ({key}, n, amount, note, body)")
    }

    /// Rows `first..=last`, of which every `toasted`-th has a TOAST value.
    pub(super) fn new_rows(self, first: u32, last: u32, toasted: u32) -> String {
        format!(
            "select {}, n, n * 3, nullif('note ' || n % 5, 'note 0'),
                    repeat(md5(random()::text), case n % {toasted} when 0 then 70 else 1 end)
             from generate_series({first}, {last}) n",
            self.key_values("n")
        )
    }

    fn create(self, identity: &str) -> String {
        let (name, key, definitions) = (self.name, self.key_columns(), self.key_definitions);
        let partitioning = if self.is_partitioned {
            "partition by hash (id)"
        } else {
            ""
        };
        let mut sql = format!(
            "create table {name} (
                 {definitions}, n int not null, version bigint not null default nextval('versions'),
                 amount int not null, note text, body text, primary key ({key})) {partitioning};
             alter table {name} alter body set storage external, replica identity {identity};
             create trigger record_rows after insert or update or delete on {name}
                 for each row execute function record_change('{name}');
             create trigger record_truncates after truncate on {name}
                 execute function record_change('{name}');"
        );
        for part in (0..2).filter(|_| self.is_partitioned) {
            sql += &format!(
                "create table {name}_{part} partition of {name} for values with (modulus 2, remainder {part});
                 alter table {name}_{part} replica identity {identity};"
            );
        }
        sql
    }
}

/// Creates the tables, a third of them with `REPLICA IDENTITY FULL`.
pub(super) fn schema(rng: &mut fastrand::Rng) -> String {
    let tables = TABLES.map(|table| table.create(["full", "default", "default"][rng.usize(..3)]));
    HISTORY.to_owned() + &tables.concat()
}

/// Inserts the rows of an initial snapshot.
pub(super) fn existing_rows(per_table: u32) -> String {
    let inserts = TABLES.map(|table| {
        let rows = table.new_rows(HOT_ROWS / 4, HOT_ROWS / 4 + per_table, 3);
        format!("insert into {} {rows};", table.insert_target())
    });
    let last = TABLES[TABLES.len() - 1].name;
    format!(
        "{} insert into {last} (id, n, amount, note) values (-1, -1, 0, '{LAST_ROW}')",
        inserts.concat()
    )
}
