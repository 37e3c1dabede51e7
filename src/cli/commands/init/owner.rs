//! Gives a new outbox to the role of the application, which is the database's owner unless `--owner` names another.
//!
//! The objects are created first and handed over afterwards, because the owner may lack `CREATE` on the schema.
//! `cleanup.sql` and `outbox_create_partitions` give their own objects to the owner of the table.

use serde::Deserialize;

use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::common::text::some_of;
use crate::postgres::{Session, identifier, literal};
use crate::source::{Catalog, OutboxTable};

const NAMED_ROLES: usize = 10;

/// What `outbox.sql` creates.
const OUTBOX_OBJECTS: &str = "outbox,outbox_seq_seq,outbox_resend";

/// What `inbox.sql` and the sample's read model create.
const SAMPLE_OBJECTS: &str = "order_view,inbox,inbox_aggregate,inbox_waiting,inbox_event,inbox_fits,inbox_record,\
    inbox_release,inbox_accept,inbox_events,inbox_accept_all,inbox_repair,inbox_delete_older_than";

/// The statement that gives the installer's objects to `owner`. If the installer cannot do that, a named role is an
/// error, whereas the database's owner only gets privileges: the installer may itself be the application's role.
pub(super) fn handover(owner: Option<&str>, has_outbox: bool, has_sample: bool) -> String {
    let names = match (has_outbox, has_sample) {
        (true, true) => format!("{OUTBOX_OBJECTS},{SAMPLE_OBJECTS}"),
        (true, false) => OUTBOX_OBJECTS.to_owned(),
        (false, true) => SAMPLE_OBJECTS.to_owned(),
        (false, false) => return String::new(),
    };
    let (role, otherwise) = match owner {
        Some(owner) => (literal(owner), "RAISE"),
        None => (
            "pg_get_userbyid(datdba) FROM pg_database WHERE datname = current_database()"
                .to_owned(),
            "EXECUTE format('GRANT SELECT, INSERT, UPDATE, DELETE ON %s TO %I', object, new_owner)",
        ),
    };
    let mut quote = "$owner$".to_owned();
    while role.contains(&quote) {
        quote.insert(1, 'x');
    }
    format!(
        "-- The application's role owns what was created above.
DO {quote}
DECLARE
    new_owner name := {role};
    home      regnamespace := quote_ident(current_schema());
    names     name[] := '{{{names}}}';
    object    text;
BEGIN
    FOR object IN
        SELECT CASE relkind WHEN 'c' THEN 'TYPE ' WHEN 'S' THEN 'SEQUENCE ' ELSE 'TABLE ' END || oid::regclass
        FROM pg_class
        WHERE relnamespace = home AND relname = ANY (names) AND pg_get_userbyid(relowner) = current_user
        UNION ALL SELECT 'ROUTINE ' || oid::regprocedure FROM pg_proc
        WHERE pronamespace = home AND proname = ANY (names) AND pg_get_userbyid(proowner) = current_user
    LOOP
        EXIT WHEN new_owner = current_user;
        BEGIN
            -- The installer must keep its access.
            IF NOT pg_has_role(new_owner, 'USAGE') THEN
                RAISE insufficient_privilege USING MESSAGE = 'must be a member of role ' || new_owner;
            END IF;
            EXECUTE format('ALTER %s OWNER TO %I', object, new_owner);
        EXCEPTION WHEN insufficient_privilege THEN
            IF object LIKE 'TABLE %' THEN
                {otherwise};
            END IF;
        END;
        IF NOT has_schema_privilege(new_owner, home, 'USAGE') THEN
            EXECUTE format('GRANT USAGE ON SCHEMA %s TO %I', home, new_owner);
        END IF;
    END LOOP;
END
{quote};
"
    )
}

/// Fails unless a new outbox can be given to `owner`, or the existing `table` is that role's. Another role would lose
/// its privileges with the table.
pub(super) async fn check(
    session: &Session,
    owner: &str,
    table: Option<&OutboxTable>,
) -> Result<(), Failure> {
    let sql = format!("SELECT FROM pg_roles WHERE rolname = {}", literal(owner));
    if !session
        .has_rows("look up the role of --owner", &sql)
        .await?
    {
        let statement = format!("CREATE ROLE {} LOGIN", identifier(owner));
        return Err(Failure::config(format!(
            "nothing was changed: role {owner:?} of --owner does not exist"
        ))
        .step(
            Step::sql(
                "Unless its name is mistyped, create it, and repeat this command",
                statement,
            )
            .manual(),
        ));
    }
    if let Some(table) = table {
        let present = Writers::read(session, table).await?.owner;
        if present == owner {
            return Ok(());
        }
        return Err(Failure::config(format!(
            "nothing was changed: --owner is for a new outbox, and table {} belongs to role {present}",
            table.label()
        ))
        .detail(format!("Omit that option, and grant INSERT on the table to {owner}.")));
    }
    // From Postgres 16, a member may lack the right to SET ROLE, which a change of the owner needs.
    let sql = format!(
        "SELECT statement FROM (VALUES ({}::name)) named (owner), LATERAL (VALUES \
         (format('GRANT %I TO %I', owner, current_user), pg_has_role(owner, 'USAGE') AND pg_has_role(owner, \
         CASE WHEN current_setting('server_version_num')::integer < 160000 THEN 'MEMBER' ELSE 'SET' END)), \
         (format('GRANT CREATE ON SCHEMA %I TO %I', coalesce(current_schema(), 'public'), owner), \
         current_setting('is_superuser')::boolean OR has_schema_privilege(owner, current_schema(), 'CREATE'))\
         ) needs (statement, is_met) WHERE NOT is_met",
        literal(owner)
    );
    let grants: Vec<String> = session.rows("look up the role of --owner", &sql).await?;
    if grants.is_empty() {
        return Ok(());
    }
    Err(Failure::config(format!(
        "nothing was changed: your role cannot give the outbox to role {owner}"
    ))
    .steps(Step::statements(
        "As an administrator, grant what that needs",
        grants,
    )))
}

/// Who may write to an outbox.
#[derive(Deserialize)]
pub(super) struct Writers {
    owner: String,
    /// The further roles that can log in and insert, without superusers.
    others: Vec<String>,
    database_owner: String,
    /// The statements without which that role cannot write.
    grants: Vec<String>,
}

impl Writers {
    pub(super) async fn read(session: &Session, table: &OutboxTable) -> Result<Self, Failure> {
        let sql = format!(
            "SELECT json_build_object('owner', pg_get_userbyid(relowner), 'others', ARRAY(\
             SELECT rolname FROM pg_roles r WHERE rolcanlogin AND NOT rolsuper AND r.oid <> relowner \
             AND has_any_column_privilege(r.oid, c.oid, 'INSERT') ORDER BY 1), \
             'database_owner', app, 'grants', array_remove(ARRAY[\
             CASE WHEN NOT has_schema_privilege(app, n.oid, 'USAGE') \
             THEN format('GRANT USAGE ON SCHEMA %I TO %I', nspname, app) END, \
             CASE WHEN NOT has_any_column_privilege(app, c.oid, 'INSERT') \
             THEN format('GRANT SELECT, INSERT, UPDATE, DELETE ON %I.%I TO %I', nspname, relname, app) END], NULL)) \
             FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace, pg_database, pg_get_userbyid(datdba) app \
             WHERE datname = current_database() AND nspname = {} AND relname = {}",
            literal(&table.name.schema),
            literal(&table.name.table)
        );
        let mut found: Vec<Self> = Catalog::new(session)
            .rows("read the outbox's owner", &sql)
            .await?;
        found
            .pop()
            .ok_or_else(|| Failure::config(format!("table {} was dropped", table.label())))
    }

    /// How to let the database's owner write, if it cannot.
    pub(super) fn advice(&self) -> Option<Diagnostic> {
        if self.grants.is_empty() {
            return None;
        }
        let summary = format!(
            "role {}, which owns the database, cannot write to the outbox",
            self.database_owner
        );
        let steps = Step::statements(
            "If your application has that role, grant it access",
            self.grants.clone(),
        );
        Some(Diagnostic::new(summary).steps(steps.into_iter().map(Step::manual)))
    }

    pub(super) fn notice(&self) -> String {
        let others = match &self.others[..] {
            [] => String::new(),
            roles => format!(", as may {}", some_of(roles, NAMED_ROLES)),
        };
        format!(
            "role {} owns the outbox and may write to it{others}; any other role of your application needs INSERT on it",
            self.owner
        )
    }
}
