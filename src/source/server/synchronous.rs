//! Settings by which walpost and standbys wait for each other. `synchronous_standby_names` is
//! read, not `pg_stat_replication`, which hides `sync_state` from unprivileged roles.

use super::Server;
use crate::common::error::Failure;

/// An SQL expression: `synchronous_standby_names` lists `*` or our `application_name`.
pub(in crate::source) const MATCHES: &str = r#"NOT pg_is_in_recovery() AND
    current_setting('synchronous_standby_names') ~* $re$(^|[(,])\s*(\*|"\*"|"walpost stream")\s*($|[),])$re$"#;

/// Consequence and remedy.
pub(crate) const SYNCHRONOUS_STANDBY: &str = "synchronous_standby_names matches walpost's \
    replication connection, so walpost counts as a synchronous standby: application commits can \
    wait for Kafka, and succeed without a replica; list the replicas by application_name instead \
    of '*' and reload the server";

impl Server<'_> {
    /// Names the slots in `synchronized_standby_slots` that have no standby. Postgres sends nothing new
    /// through a failover slot meanwhile.
    pub(crate) async fn inactive_standby_slots(self) -> Result<Option<String>, Failure> {
        // The setting is NULL before Postgres 17.
        const SQL: &str = "SELECT string_agg(listed, ', ') FROM (SELECT lower(btrim(entry, ' \"')) AS listed \
            FROM unnest(string_to_array(current_setting('synchronized_standby_slots', true), ',')) entry) l \
            WHERE NOT pg_is_in_recovery() AND NOT EXISTS (SELECT FROM pg_replication_slots \
            WHERE slot_name = listed AND slot_type = 'physical' AND active)";
        let attempt = "read synchronized_standby_slots";
        let slots: Option<String> = self.session.row(attempt, SQL).await?;
        Ok(slots.map(|slots| {
            format!(
                "postgres withholds new events, because synchronized_standby_slots lists an inactive or \
                 missing slot: {slots}; start its standby, or remove it from that setting and reload the server"
            )
        }))
    }

    pub(crate) async fn would_be_synchronous_standby(self) -> Result<bool, Failure> {
        let sql = format!("SELECT {MATCHES}");
        self.session
            .row("read synchronous_standby_names", &sql)
            .await
    }
}
