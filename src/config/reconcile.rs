//! A reconciliation, put together from its properties.

use std::time::Duration;

use super::connector::BUSINESS;
use super::database::{self, connection};
use super::problem::Findings;
use super::properties::{CONNECTOR, RECONCILE, SINK};
use super::settings::{Settings, View};
use super::syntax::statement::{Parameter, SqlType, Statement};
use super::validated::{Query, ReadModel, Reconciliation, Worker};
use super::{connector, kafka, sink};

/// What a statement that repairs may name.
const PARAMETERS: [Parameter; 4] = [
    Parameter::new("key", SqlType::Text),
    Parameter::new("version", SqlType::Bigint),
    Parameter::new("state", SqlType::Text),
    Parameter::new("observed", SqlType::Bigint),
];

/// Reads a reconciliation whose properties were checked one by one.
pub(super) fn read(
    settings: &Settings,
    worker_settings: &Settings,
    worker: &Worker,
    findings: &mut Findings,
) -> Reconciliation {
    let view = settings.view("", &RECONCILE);
    let log = query(&view, "reconcile.log", findings);
    let read = query(&view, "reconcile.read", findings);
    for (repair, query, is_there) in [
        ("reconcile.repair.log", "reconcile.log", log.is_some()),
        ("reconcile.repair.read", "reconcile.read", read.is_some()),
    ] {
        if view.optional(repair).is_some() && !is_there {
            view.problem(repair, format!("needs {query}"), findings);
        }
    }
    if log.is_none() && read.is_none() {
        let text = "has nothing to be compared with; add reconcile.log, reconcile.read, or both";
        view.problem(BUSINESS, text, findings);
    }
    let business = query(&view, BUSINESS, findings);
    if business.is_none() {
        view.problem(BUSINESS, "must not be empty", findings);
    }
    let name = connector::name(settings, findings);
    let read = read.map(|query| ReadModel {
        query,
        repair: view.statement("reconcile.repair.read", &PARAMETERS, findings),
        database: connection::read(&view.beside(&SINK), findings),
        slot: view.beside(&CONNECTOR).text("slot.name"),
        topics: sink::topics(&view.beside(&SINK), None, findings),
        consumer: kafka::consumer(settings, worker_settings, &worker.client, findings),
    });
    if let Some(read) = &read
        && read.consumer.get("group.id").is_none()
    {
        let text = "is required: the consumer group that applies the events, connect-<name> for a \
            sink";
        view.problem("consumer.override.group.id", text, findings);
    }
    let all_interval = view.millis("reconcile.all.interval.ms");
    Reconciliation {
        origin: settings.origin().to_owned(),
        database: database::read(settings, findings),
        business: business.unwrap_or(Query {
            property: BUSINESS,
            text: String::new(),
        }),
        log,
        log_retention: Some(view.millis("reconcile.log.retention.ms"))
            .filter(|time| !time.is_zero()),
        row_security: view.flag("reconcile.row.security"),
        repair_log: view.statement("reconcile.repair.log", &PARAMETERS, findings),
        read,
        window: view.millis("reconcile.window.ms"),
        wait: view.millis("reconcile.wait.ms"),
        interval: view.millis("reconcile.interval.ms"),
        all_interval: (all_interval > Duration::ZERO).then_some(all_interval),
        keep: view.millis("reconcile.keep.ms"),
        name,
    }
}

fn query(view: &View<'_>, property: &'static str, findings: &mut Findings) -> Option<Query> {
    let text = view.optional(property)?;
    // It becomes part of a larger one.
    let text = text.trim_end_matches(|c: char| c == ';' || c.is_whitespace());
    if let Err(refusal) = Statement::new(text, &[Query::SINCE]) {
        view.problem(property, refusal, findings);
    }
    Some(Query {
        property,
        text: text.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use crate::config::{Connector, LoadRequest, load};

    const BASE: &str = "database.hostname=h\ndatabase.user=u\ndatabase.dbname=d\n\
        reconcile.business=SELECT 1 AS key;\n";
    const READ: &str = "reconcile.read=SELECT 1 AS key\ntopics=t\nconnection.url=postgresql://r/v\n\
        connection.username=u\n";

    /// The problems of a file with these lines, without its name.
    fn problems(lines: &str) -> Result<Connector, Vec<String>> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("loans.properties");
        std::fs::write(&path, format!("{BASE}{lines}")).unwrap();
        let request = LoadRequest {
            connector_files: vec![path.clone()],
            ..LoadRequest::default()
        };
        let loaded = load(&request).map_err(|problems| {
            let file = format!("{}: ", path.display());
            let problems = problems.iter();
            problems
                .map(|problem| problem.to_string().replace(&file, ""))
                .collect::<Vec<_>>()
        });
        Ok(loaded?.config.connectors.remove(0))
    }

    #[test]
    fn only_what_is_compared_needs_to_be_said() {
        for lines in [
            "reconcile.log=SELECT 1 AS key",
            &format!("{READ}consumer.override.group.id=g"),
        ] {
            let Ok(Connector::Reconciliation(read)) = problems(lines) else {
                panic!("{lines}");
            };
            assert_eq!(read.business.text, "SELECT 1 AS key");
            assert_eq!(read.log.is_some(), read.read.is_none());
        }
    }

    #[test]
    fn what_is_missing_or_of_no_use_is_told() {
        for (lines, told) in [
            ("", "reconcile.business: has nothing to be compared with"),
            (READ, "consumer.override.group.id: is required"),
            (
                "reconcile.log=SELECT :until",
                "reconcile.log: there is no parameter :until",
            ),
            (
                "reconcile.log=SELECT 1\nreconcile.repair.read=SELECT 1",
                "reconcile.repair.read: needs reconcile.read",
            ),
            (
                "reconcile.log=SELECT 1\ntable.include.list=public.outbox",
                "table.include.list: no such property",
            ),
            (
                "reconcile.log=SELECT 1\nreconcile.windows.ms=1",
                "did you mean reconcile.window.ms?",
            ),
        ] {
            let problems = problems(lines).unwrap_err().join("\n");
            assert!(problems.contains(told), "{lines}: {problems}");
        }
    }
}
