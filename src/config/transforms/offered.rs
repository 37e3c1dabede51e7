//! The supported transforms: their classes, and how their options are read.

use super::changes::FOR_CHANGE_EVENTS;
use super::router::{self, rewriter};
use super::unwrap;
use crate::config::problem::Findings;
use crate::config::properties::{CONNECTOR, Family, ROUTER, transforms as options};
use crate::config::settings::View;
use crate::config::syntax::date_pattern::DatePattern;
use crate::config::validated::{EmptyMembers, FieldAction, FieldTransform, TransformKind};

/// The declaration of a supported transform. Validation, the configuration reference, the list of
/// plugins and the lookup of columns in the catalog are all derived from it.
pub(in crate::config) struct Offered {
    /// Its class.
    pub(in crate::config) class: &'static str,
    /// There is one for the key and one for the value: `$Key` and `$Value`.
    pub(super) for_key_and_value: bool,
    /// Its options.
    pub(in crate::config) family: &'static Family,
    pub(in crate::config) columns: Columns,
    /// Reads its options; `None` after a problem.
    pub(super) read: fn(&View<'_>, &mut Findings) -> Option<TransformKind>,
}

/// Whether the fields of a change event still have the names of their columns after a transform.
/// walpost warns of a misspelled field only if that holds for every transform of the connector.
pub(in crate::config) enum Columns {
    /// walpost does not follow the names through this transform.
    Unknown,
    KeepNames {
        /// The options that list fields, which walpost looks up in the catalog. Those that hide fields have their own test.
        listed_in: &'static [&'static str],
    },
}

impl Offered {
    /// Every transform once, in the order of the documentation.
    pub(in crate::config) fn all() -> impl Iterator<Item = &'static Self> {
        let more = FOR_CHANGE_EVENTS.iter();
        OFFERED
            .iter()
            .chain(more.filter(|offered| offered.among(OFFERED).is_none()))
    }

    fn among(&self, list: &'static [Self]) -> Option<&'static Self> {
        list.iter().find(|other| other.class == self.class)
    }

    /// The transform of this class with or without `change.events`, or why there is none.
    pub(super) fn for_mode(class: &str, change_events: bool) -> Result<&'static Self, String> {
        let offered = Self::of(class)?;
        if change_events {
            return Ok(offered.among(FOR_CHANGE_EVENTS).unwrap_or(offered));
        }
        offered.among(OFFERED).ok_or_else(|| {
            format!(
                "the transform {} is not supported without change.events=true; for outbox events, {}",
                class.trim(),
                alternative(offered.name())
            )
        })
    }

    /// The transform of this class in either mode, or why there is none.
    pub(in crate::config) fn of(class: &str) -> Result<&'static Self, String> {
        let class = class.trim();
        let mut parts = class.splitn(2, '$');
        let name = parts.next();
        let side = parts.next();
        Self::all()
            .find(|offered| [Some(offered.class), Some(offered.name())].contains(&name))
            .filter(|offered| match side {
                None => !offered.for_key_and_value,
                Some("Key" | "Value") => offered.for_key_and_value,
                Some(_) => false,
            })
            .ok_or_else(|| refusal(class))
    }

    /// The classes by which files name it.
    pub(in crate::config) fn classes(&self) -> Vec<String> {
        if self.for_key_and_value {
            ["Key", "Value"]
                .map(|side| format!("{}${side}", self.class))
                .into()
        } else {
            vec![self.class.to_owned()]
        }
    }

    pub(super) fn is_event_router(&self) -> bool {
        self.class == EVENT_ROUTER.class
    }

    /// Its class without the package.
    pub(in crate::config) fn name(&self) -> &'static str {
        self.class.rsplit('.').next().unwrap_or(self.class)
    }
}

pub(super) const EVENT_ROUTER: Offered = Offered {
    class: "io.debezium.transforms.outbox.EventRouter",
    for_key_and_value: false,
    family: &ROUTER,
    columns: Columns::Unknown,
    read: |view, findings| {
        router::read(view, findings).map(|router| TransformKind::EventRouter(Box::new(router)))
    },
};

/// The transforms of a connector without change events.
static OFFERED: &[Offered] = &[
    EVENT_ROUTER,
    Offered {
        class: "org.apache.kafka.connect.transforms.RegexRouter",
        for_key_and_value: false,
        family: &options::REGEX_ROUTER,
        columns: Columns::KeepNames { listed_in: &[] },
        read: |view, findings| {
            let regex = view.required("regex", findings);
            view.required("replacement", findings)?;
            regex?;
            rewriter(view, "regex", "replacement", findings).map(TransformKind::RegexRouter)
        },
    },
    Offered {
        class: "org.apache.kafka.connect.transforms.InsertHeader",
        for_key_and_value: false,
        family: &options::INSERT_HEADER,
        columns: Columns::Unknown,
        read: |view, findings| {
            let name = view.required("header", findings);
            let value = view.required("value.literal", findings)?;
            Some(TransformKind::InsertHeader { name: name?, value })
        },
    },
    Offered {
        class: "org.apache.kafka.connect.transforms.DropHeaders",
        for_key_and_value: false,
        family: &options::DROP_HEADERS,
        columns: Columns::Unknown,
        read: |view, findings| {
            view.required("headers", findings)?;
            Some(TransformKind::DropHeaders(view.list("headers")))
        },
    },
    Offered {
        class: "org.apache.kafka.connect.transforms.HeaderFrom",
        for_key_and_value: true,
        family: &options::HEADER_FROM,
        columns: Columns::KeepNames {
            listed_in: &["fields"],
        },
        read: |view, findings| {
            header_from(view, findings).map(|action| field_transform(view, action))
        },
    },
    Offered {
        class: "org.apache.kafka.connect.transforms.Filter",
        for_key_and_value: false,
        family: &options::FILTER,
        columns: Columns::KeepNames { listed_in: &[] },
        read: |view, findings| {
            // Legal, and hardly what anybody wants.
            if !view.is_set("predicate") {
                view.notice(
                    "type",
                    "a Filter without a predicate drops every record",
                    findings,
                );
            }
            Some(TransformKind::Filter)
        },
    },
    Offered {
        class: "org.apache.kafka.connect.transforms.ReplaceField",
        for_key_and_value: true,
        family: &options::REPLACE_FIELD,
        columns: Columns::KeepNames {
            listed_in: &["include"],
        },
        read: |view, findings| {
            let action = FieldAction::ReplaceField {
                include: view.list("include"),
                exclude: view.list("exclude"),
                renames: renames(view, findings),
            };
            Some(field_transform(view, action))
        },
    },
    Offered {
        class: "org.apache.kafka.connect.transforms.ExtractField",
        for_key_and_value: true,
        family: &options::EXTRACT_FIELD,
        columns: Columns::Unknown,
        read: |view, findings| {
            let field = view.required("field", findings)?;
            Some(field_transform(view, FieldAction::ExtractField(field)))
        },
    },
    Offered {
        class: "org.apache.kafka.connect.transforms.SetSchemaMetadata",
        for_key_and_value: true,
        family: &options::SET_SCHEMA_METADATA,
        columns: Columns::Unknown,
        read: |view, findings| {
            let name = view.trimmed("schema.name");
            let version = view
                .configured("schema.version")
                .map(|_| view.number("schema.version"));
            if name.is_none() && version.is_none() {
                view.problem(
                    "schema.name",
                    "is required unless schema.version is set",
                    findings,
                );
            }
            Some(field_transform(
                view,
                FieldAction::SetSchemaMetadata { name, version },
            ))
        },
    },
    Offered {
        class: "io.debezium.transforms.ExtractNewRecordState",
        for_key_and_value: false,
        family: &options::EXTRACT_NEW_RECORD_STATE,
        columns: Columns::KeepNames { listed_in: &[] },
        read: |view, findings| Some(unwrap::read_for_outbox(view, findings)),
    },
    Offered {
        class: "org.apache.kafka.connect.transforms.TimestampRouter",
        for_key_and_value: false,
        family: &options::TIMESTAMP_ROUTER,
        columns: Columns::Unknown,
        read: |view, _| {
            Some(TransformKind::TimestampRouter {
                topic_format: view.text("topic.format"),
                // An invalid one was found when the property was checked.
                timestamp_format: DatePattern::new(&view.text("timestamp.format")).ok()?,
            })
        },
    },
    Offered {
        class: "io.debezium.connector.postgresql.transforms.DecodeLogicalDecodingMessageContent",
        for_key_and_value: false,
        family: &options::DECODE_MESSAGE,
        columns: Columns::Unknown,
        read: |view, _| {
            Some(TransformKind::DecodeMessage {
                nulls: match view.configured("fields.null.include") {
                    None => EmptyMembers::Unset,
                    Some(_) if view.flag("fields.null.include") => EmptyMembers::Kept,
                    Some(_) => EmptyMembers::Dropped,
                },
                binary: view.beside(&CONNECTOR).choice("binary.handling.mode") == "bytes",
            })
        },
    },
];

fn field_transform(view: &View<'_>, action: FieldAction) -> TransformKind {
    TransformKind::Fields(FieldTransform {
        of_key: is_of_key(view),
        null_to_default: replaces_null(view),
        action,
    })
}

/// `replace.null.with.default`. A key keeps the bytes that Connect gives it.
pub(super) fn replaces_null(view: &View<'_>) -> bool {
    view.flag_or("replace.null.with.default", is_of_key(view))
}

/// Whether the class ends in `$Key`.
pub(super) fn is_of_key(view: &View<'_>) -> bool {
    view.configured("type")
        .is_some_and(|class| class.trim().ends_with("$Key"))
}

fn header_from(view: &View<'_>, findings: &mut Findings) -> Option<FieldAction> {
    for name in ["fields", "headers", "operation"] {
        view.required(name, findings);
    }
    let fields = view.list("fields");
    let headers = view.list("headers");
    if fields.len() != headers.len() {
        let text = format!(
            "names {} headers for {} fields; one for each is needed",
            headers.len(),
            fields.len()
        );
        view.problem("headers", text, findings);
        return None;
    }
    Some(FieldAction::HeaderFrom {
        fields,
        headers,
        remove: view.choice("operation") == "move",
    })
}

/// `renames`: what stands behind a second colon must be empty, as in Java.
fn renames(view: &View<'_>, findings: &mut Findings) -> Vec<(String, String)> {
    let mut renames: Vec<(String, String)> = Vec::new();
    for entry in view.list("renames") {
        let Some((old, new)) = entry
            .trim_end_matches(':')
            .split_once(':')
            .filter(|(_, new)| !new.contains(':'))
        else {
            let text = format!("{entry:?} is not of the form old:new");
            view.problem("renames", text, findings);
            continue;
        };
        renames.retain(|(known, _)| known != old);
        if renames.iter().any(|(_, known)| known == new) {
            let text = format!("gives the name {new:?} to two fields");
            view.problem("renames", text, findings);
        }
        renames.push((old.to_owned(), new.to_owned()));
    }
    renames
}

fn refusal(class: &str) -> String {
    let simple = class.rsplit('.').next().unwrap_or(class);
    let instead = match simple.split('$').next().unwrap_or(simple) {
        "" => return "a class is required".to_owned(),
        name if Offered::all().any(|it| it.for_key_and_value && it.name() == name) => {
            "its class names end in $Value or $Key"
        }
        name => alternative(name),
    };
    let names = |list: &[Offered]| Vec::from_iter(list.iter().map(Offered::name)).join(", ");
    format!(
        "the transform {class} is not supported ({} are; for change events, {}); {instead}",
        names(OFFERED),
        names(FOR_CHANGE_EVENTS)
    )
}

fn alternative(name: &str) -> &'static str {
    match name {
        "Filter" => {
            "use org.apache.kafka.connect.transforms.Filter with a predicate, or a row filter of \
             the publication"
        }
        "HoistField" | "Flatten" => {
            "choose what the value holds with table.fields.additional.placement"
        }
        "ValueToKey" => "choose the key column with table.field.event.key",
        "Cast" => "cast in the table or in a generated column",
        "InsertField" => {
            "use InsertHeader, or a column placed with table.fields.additional.placement"
        }
        "MaskField" => "use column.mask.with.<n>.chars",
        "MongoEventRouter" => "use io.debezium.transforms.outbox.EventRouter",
        "ByLogicalTableRouter" | "ToLogicalTopicRouter" | "ContentBasedRouter" => {
            "the Event Router already unwraps and routes; leave it out"
        }
        _ => "do it in the consumer, or keep this connector on Kafka Connect",
    }
}
