//! `walpost validate`: what it prints for a valid configuration.

use serde_json::{Value, json};

use crate::cli::report::Report;
use crate::common::diagnostic::Layout;
use crate::config::{Connector, Loaded, NoticeKind, printable};

pub(crate) fn report(loaded: &Loaded) -> Report {
    let connectors = loaded.config.connectors.iter();
    let (lines, connectors): (String, Vec<Value>) = connectors.map(summary).unzip();
    Report {
        text: lines,
        json: json!({ "connectors": connectors, "notices": notices(loaded) }),
        code: 0,
    }
}

pub(super) fn notices(loaded: &Loaded) -> Vec<Value> {
    let notices = loaded.notices.iter().map(|notice| {
        let level = match notice.kind {
            NoticeKind::Warning => "warning",
            NoticeKind::Info | NoticeKind::Deferred => "note",
        };
        json!({
            "level": level,
            "message": notice.message().to_string(),
            "steps": notice.steps,
            "origin": notice.origin,
            "property": notice.property.as_deref().map(printable),
        })
    });
    notices.collect()
}

fn summary(connector: &Connector) -> (String, Value) {
    let mut json = json!({ "name": connector.name(), "origin": connector.origin() });
    let (database, rest) = match connector {
        Connector::Source(source) => {
            let slot = &source.slot.name;
            let publication = &source.publication.name;
            json["type"] = "source".into();
            json["slot"] = json!(slot);
            json["publication"] = json!(publication);
            let rest = format!("slot {slot:?}, publication {publication:?}");
            (&source.database, rest)
        }
        Connector::Sink(sink) => {
            json["type"] = "sink".into();
            json["group"] = json!(sink.group());
            (&sink.database, format!("group {:?}", sink.group()))
        }
        Connector::Reconciliation(reconciliation) => {
            let sides = [
                Some("business rows"),
                reconciliation.log.as_ref().map(|_| "events"),
                reconciliation.read.as_ref().map(|_| "read model"),
            ];
            let sides: Vec<&str> = sides.into_iter().flatten().collect();
            json["type"] = "reconciliation".into();
            json["compares"] = json!(sides);
            let rest = format!("compares {}", sides.join(", "));
            (&reconciliation.database, rest)
        }
    };
    let hosts = Vec::from_iter(database.hosts.iter().map(ToString::to_string));
    json["database"] = json!(database.dbname);
    json["hosts"] = json!(hosts);
    let line = format!(
        "{}: valid: connector {:?}, database {:?} at {}, {rest}",
        connector.origin(),
        connector.name(),
        database.dbname,
        hosts.join(","),
    );
    (Layout::stdout().item(0, &line), json)
}
