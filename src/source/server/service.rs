//! Recognises a managed service or cluster manager, in order to give its own remedies.

use super::Server;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::Failure;
use crate::postgres::identifier;

/// How Postgres is run.
#[derive(Debug)]
pub(crate) struct Service {
    pub(crate) name: &'static str,
    /// Roles, settings, functions or application names, any of which identifies it.
    signs: &'static [&'static str],
    enable: Enable,
    grant: Grant,
    /// Which of its addresses and roles can replicate, as a sentence.
    access: Option<&'static str>,
    slot_risk: Option<SlotRisk>,
}

/// How the server gets `wal_level = logical`.
#[derive(Debug)]
enum Enable {
    AlterSystem,
    Patroni,
    /// In the vendor's own settings, as these sentences say.
    Settings(&'static str),
}

/// How a role gets the replication privilege.
#[derive(Debug)]
enum Grant {
    /// From the administrator that this text names.
    AlterRole(&'static str),
    RdsRole,
    /// No statement does it, so `access` explains it.
    Console,
}

/// When a service loses a slot.
#[derive(Debug)]
struct SlotRisk {
    /// Has `{slot}` in place of the slot's name.
    summary: &'static str,
    prevention: &'static str,
}

const NEON: &str = "Neon";
const PATRONI: &str = "Patroni";
const BY_SUPERUSER: Grant = Grant::AlterRole("a superuser");

pub(in crate::source) static UNMANAGED: Service = Service {
    name: "Postgres",
    signs: &[],
    enable: Enable::AlterSystem,
    grant: BY_SUPERUSER,
    access: None,
    slot_risk: None,
};

/// The first match wins: Aurora also has the signs of RDS, and AlloyDB can have the roles of a migrated Cloud SQL.
static SERVICES: [Service; 8] = [
    Service {
        name: "Amazon Aurora",
        signs: &["aurora_version"],
        enable: Enable::Settings(
            "Set rds.logical_replication=1 in the DB cluster parameter group, and reboot the writer.",
        ),
        grant: Grant::RdsRole,
        access: None,
        slot_risk: None,
    },
    Service {
        name: "Amazon RDS",
        signs: &[
            "rds_superuser",
            "rds_replication",
            "rdsadmin",
            "rds.logical_replication",
        ],
        enable: Enable::Settings(
            "Set rds.logical_replication=1 in the DB parameter group, and reboot the instance.",
        ),
        grant: Grant::RdsRole,
        access: None,
        slot_risk: None,
    },
    Service {
        name: "Google AlloyDB",
        signs: &[
            "alloydbsuperuser",
            "alloydbadmin",
            "alloydb.logical_decoding",
        ],
        enable: Enable::Settings(
            "Set the database flag alloydb.logical_decoding=on, which restarts the instance. On AlloyDB Omni, \
             set the parameter wal_level to logical instead.",
        ),
        grant: Grant::AlterRole("a member of alloydbsuperuser"),
        access: None,
        slot_risk: None,
    },
    Service {
        name: "Google Cloud SQL",
        signs: &[
            "cloudsqlsuperuser",
            "cloudsqladmin",
            "cloudsql.logical_decoding",
        ],
        enable: Enable::Settings(
            "Set the database flag cloudsql.logical_decoding=on, and restart the instance.",
        ),
        grant: Grant::AlterRole("a member of cloudsqlsuperuser"),
        access: None,
        slot_risk: None,
    },
    Service {
        name: "Azure Database for PostgreSQL",
        signs: &["azure_pg_admin", "azure.extensions"],
        enable: Enable::Settings(
            "Set the server parameter wal_level to logical in Azure, and restart the server.",
        ),
        grant: Grant::AlterRole("the server's administrator"),
        access: None,
        slot_risk: Some(SlotRisk {
            summary: "Azure loses slot {slot} in a failover, and drops an unused slot when the disk fills up",
            prevention: "To keep the slot in a failover, synchronize slots with pg_failover_slots.",
        }),
    },
    Service {
        name: "Supabase",
        signs: &["supabase_admin"],
        enable: Enable::Settings(
            "Set wal_level to logical in the project's Postgres configuration.",
        ),
        grant: Grant::AlterRole("the role postgres"),
        access: Some(
            "Use the direct connection (IPv6, or the IPv4 add-on), not the pooler. Before Postgres 17, only \
             the role postgres can replicate.",
        ),
        slot_risk: Some(SlotRisk {
            summary: "Supabase invalidates slot {slot} when it retains more than max_slot_wal_keep_size",
            prevention: "Size that limit for your longest outage.",
        }),
    },
    Service {
        name: NEON,
        signs: &["neon_superuser", "neon.timeline_id"],
        enable: Enable::Settings("Enable logical replication in the Neon project's settings."),
        grant: Grant::Console,
        access: Some(
            "Create the role with Neon's console, CLI or API, and use the host name without -pooler.",
        ),
        slot_risk: Some(SlotRisk {
            summary: "Neon may drop slot {slot} after about 40 hours without a reader, and a branch restore \
                      removes it",
            prevention: "Keep the connector running.",
        }),
    },
    Service {
        name: PATRONI,
        signs: &["Patroni"],
        enable: Enable::Patroni,
        grant: BY_SUPERUSER,
        access: None,
        slot_risk: Some(SlotRisk {
            summary: "Patroni drops slot {slot} unless its configuration lists it, which walpost cannot see",
            prevention: "Add it under slots, as docs/failover.md#patroni shows. Under ignore_slots, it does not \
                         survive a failover.",
        }),
    },
];

impl Service {
    /// Adds the way to `wal_level = logical` to `problem`. `cluster` is the server's `cluster_name`, which Patroni
    /// sets. Commit timestamps, which order a recovery, need a restart too, so the same step turns them on.
    pub(super) fn with_wal_level_remedy(
        &self,
        problem: Failure,
        cluster: &str,
        has_commit_timestamps: bool,
    ) -> Failure {
        let mut settings = vec![("wal_level", "logical")];
        if !has_commit_timestamps {
            settings.push(("track_commit_timestamp", "on"));
        }
        match self.enable {
            Enable::AlterSystem => {
                let steps = Step::statements(
                    "Change it as a superuser",
                    settings.iter().map(|(name, value)| format!("ALTER SYSTEM SET {name} = {value}")),
                );
                problem
                    .caveat(
                        "After the change, restart the server. A managed service has its own setting instead, \
                         such as rds.logical_replication.",
                    )
                    .steps(steps)
            }
            Enable::Patroni => {
                let assignments: Vec<String> =
                    settings.iter().map(|(name, value)| format!("{name}={value}")).collect();
                let edit = format!("patronictl edit-config --pg {}", assignments.join(" --pg "));
                let mut steps = vec![Step::shell_line("Change it in Patroni", edit)];
                let cluster = if cluster.is_empty() { "CLUSTER" } else { cluster };
                steps.push(Step::command("Restart the servers", &["patronictl", "restart", cluster]));
                problem.steps(steps)
            }
            Enable::Settings(sentences) if has_commit_timestamps => problem.detail(sentences),
            Enable::Settings(sentences) => problem.detail(sentences).detail(
                "Before the restart, also set track_commit_timestamp = on, so that a recovery can publish events \
                 in commit order.",
            ),
        }
    }

    /// Adds what a replication connection needs to the `failure` to open one as `role`.
    pub(crate) fn with_replication_remedy(&self, failure: Failure, role: &str) -> Failure {
        let mut failure = failure.detail(
            "The role needs LOGIN and REPLICATION, and max_wal_senders and pg_hba.conf must allow the connection.",
        );
        if let Some(access) = self.access {
            failure = failure.detail(access);
        }
        let role = identifier(role);
        match self.grant {
            Grant::AlterRole(administrator) => failure.step(Step::sql(
                format!("If the role lacks them, grant them as {administrator}"),
                format!("ALTER ROLE {role} LOGIN REPLICATION"),
            )),
            Grant::RdsRole => failure.step(Step::sql(
                "If the role cannot replicate, grant that as a member of rds_superuser",
                format!("GRANT rds_replication TO {role}"),
            )),
            Grant::Console => failure,
        }
    }

    pub(crate) fn slot_risk(&self, slot: &str) -> Option<Diagnostic> {
        let risk = self.slot_risk.as_ref()?;
        let summary = risk.summary.replace("{slot}", &identifier(slot));
        Some(Diagnostic::new(summary).detail(risk.prevention))
    }
}

impl Server<'_> {
    /// The risk of `slot.failover=true` on a server without a sign of native slot synchronization.
    /// Patroni is not always recognised, so only other known services are exempt.
    pub(crate) async fn failover_slot_risk(
        self,
        service: Option<&Service>,
    ) -> Result<Option<Diagnostic>, Failure> {
        // NULL before Postgres 17, where the property has no effect.
        const SQL: &str = "SELECT current_setting('sync_replication_slots', true) = 'off' \
                           AND current_setting('synchronized_standby_slots', true) = ''";
        if service.is_some_and(|service| service.name != PATRONI) {
            return Ok(None);
        }
        let attempt = "read the slot synchronization settings";
        if !self.session.query(attempt, SQL).await?.is_true()? {
            return Ok(None);
        }
        let risk = Diagnostic::new("slot.failover=true keeps Patroni from copying a permanent slot to the replicas")
            .detail(
                "This server has neither sync_replication_slots nor synchronized_standby_slots, so a failover may \
                 lose the slot.",
            )
            .detail(
                "Set up native slot synchronization. With Patroni, you can instead set slot.failover=false, and turn \
                 that option off in an existing slot, which keeps its events.",
            )
            .see("docs/postgres.md#a-failover-slot-under-patroni");
        Ok(Some(risk))
    }

    /// The service that runs the server, if it can be recognised. It only ever selects advice.
    pub(crate) async fn service(self) -> Option<&'static Service> {
        self.possible_services().await.first().copied()
    }

    /// Whether the server has a sign of Neon, even beside the roles of a service that it was migrated from.
    pub(crate) async fn is_neon(self) -> bool {
        let services = self.possible_services().await;
        services.iter().any(|service| service.name == NEON)
    }

    /// The services whose signs the server has. A setting or a function outweighs the other signs, because a migration
    /// from another service brings that service's roles along. There are none if the query fails.
    async fn possible_services(self) -> Vec<&'static Service> {
        let signs: Vec<&str> = SERVICES
            .iter()
            .flat_map(|service| service.signs)
            .copied()
            .collect();
        let sql = format!(
            "SELECT sign FROM unnest('{{{}}}'::name[]) sign, LATERAL (SELECT CASE \
             WHEN current_setting(sign, true) IS NOT NULL \
             OR EXISTS (SELECT FROM pg_proc WHERE proname = sign) THEN 2 \
             WHEN EXISTS (SELECT FROM pg_roles WHERE rolname = sign) \
             OR EXISTS (SELECT FROM pg_stat_activity WHERE split_part(application_name, ' ', 1) = sign) THEN 1 \
             END AS weight) found \
             WHERE weight IS NOT NULL ORDER BY weight DESC FETCH FIRST 1 ROW WITH TIES",
            signs.join(",")
        );
        let rows = self.session.rows("recognise the service", &sql).await;
        let present: Vec<String> = rows.unwrap_or_default();
        let found = |sign: &&str| present.iter().any(|name| name == sign);
        SERVICES
            .iter()
            .filter(|service| service.signs.iter().any(found))
            .collect()
    }
}
