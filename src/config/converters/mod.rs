//! The converters of a connector, worker defaults applied as Connect applies them.

mod apicurio;
mod confluent;
mod registry;

use super::check::unknown::is_registry_option;
use super::problem::Findings;
use super::properties::{APICURIO_AVRO, AVRO, CONFLUENT_AVRO, CONVERTER, FRAMEWORK, Family};
use super::settings::Settings;
use super::validated::{Converter, Converters};

/// The three converter properties.
pub(super) const CONVERTERS: [&str; 3] = ["key.converter", "value.converter", "header.converter"];

pub(super) const CONFLUENT: &str = "io.confluent.connect.avro.AvroConverter";
pub(super) const APICURIO: &str = "io.apicurio.registry.utils.converter.AvroConverter";

const REPLACE_NULL: &str = "replace.null.with.default";
const IGNORE_DEFAULT: &str = "ignore.default.for.nullables";

/// The options of a converter class; `None` if it is not supported. A file without the class may
/// hold options for any.
pub(super) fn options_of(class: Option<&str>) -> Option<Vec<&'static Family>> {
    match class.map(str::trim) {
        None => Some(vec![&CONVERTER, &AVRO, &CONFLUENT_AVRO, &APICURIO_AVRO]),
        Some(CONFLUENT) => Some(vec![&AVRO, &CONFLUENT_AVRO]),
        Some(APICURIO) => Some(vec![&AVRO, &APICURIO_AVRO]),
        Some(class) => of_class(class).ok().map(|_| vec![&CONVERTER]),
    }
}

/// Reads the three converters.
pub(super) fn read(connector: &Settings, worker: &Settings, findings: &mut Findings) -> Converters {
    let [key, value, header] = CONVERTERS.map(|name| one(connector, worker, name, findings));
    let settings = if connector.get("value.converter").is_some() {
        connector
    } else {
        worker
    };
    let has_null_option = settings
        .below("value.converter.")
        .any(|(name, _)| name.ends_with(REPLACE_NULL) || name.ends_with(IGNORE_DEFAULT));
    let knows_defaults = matches!(
        value,
        Converter::Json(_) | Converter::Avro(_) | Converter::BinaryData(Some(_))
    );
    Converters {
        key,
        value,
        header,
        fills_snapshot_field: knows_defaults && !has_null_option,
    }
}

/// Whether the converter whose options have this `prefix` replaces NULL with a default unless the file says otherwise.
/// Keys keep the bytes that Connect gives them, also in the headers that name a row's old or new key.
fn replaces_null_if_unset(prefix: &str) -> bool {
    !prefix.starts_with("value.")
}

/// Whether an Avro converter replaces NULL with a default.
fn avro_replaces_null(settings: &Settings, prefix: &str) -> bool {
    let view = settings.view(prefix, &AVRO);
    !view.flag_or(IGNORE_DEFAULT, !replaces_null_if_unset(prefix))
}

/// A connector that names the class brings its own options; one that does not gets the worker's
/// class with the worker's options. The two are never mixed.
fn one(connector: &Settings, worker: &Settings, name: &str, findings: &mut Findings) -> Converter {
    let default = FRAMEWORK.find(name).map_or("", |property| property.default);
    let settings = if connector.get(name).is_some() {
        connector
    } else {
        let prefix = format!("{name}.");
        let text = format!("has no effect: converter options apply only together with {name}");
        // A registry option suggests that consumers expect another record format.
        if let Some((_, stray)) = connector
            .below(&prefix)
            .find(|(_, stray)| is_registry_option(&stray.name))
        {
            findings.warn(connector.origin(), &stray.name, text);
        } else if let Some((_, stray)) = connector.below(&prefix).next() {
            findings.notice(connector.origin(), &stray.name, text);
        }
        worker
    };
    let class = settings.get(name).unwrap_or(default);
    let origin = settings.origin_of(name).to_owned();
    let header = name == "header.converter";
    let converter = build(settings, name, class, &origin, findings);
    match converter {
        Some(Converter::SimpleHeader) if !header => {
            findings.problem(&origin, name, "SimpleHeaderConverter converts headers only");
            Converter::String
        }
        Some(converter) => converter,
        None => Converter::String,
    }
}

fn build(
    settings: &Settings,
    name: &str,
    class: &str,
    origin: &str,
    findings: &mut Findings,
) -> Option<Converter> {
    let prefix = format!("{name}.");
    let avro = |options| Some(Converter::Avro(Box::new(options)));
    match class.trim() {
        CONFLUENT | APICURIO if name.starts_with("header.") => {
            findings.problem(origin, name, "AvroConverter converts only keys and values");
            return None;
        }
        CONFLUENT => return avro(confluent::read(settings, &prefix, findings)),
        APICURIO => return avro(apicurio::read(settings, &prefix, findings)),
        _ => {}
    }
    let view = settings.view(&prefix, &CONVERTER);
    match of_class(class) {
        Ok(Converter::Json(mut json)) => {
            json.schemas = view.flag("schemas.enable");
            json.decimal_numeric = view.choice("decimal.format") == "NUMERIC";
            json.null_to_default = view.flag_or(REPLACE_NULL, replaces_null_if_unset(&prefix));
            Some(Converter::Json(json))
        }
        Ok(Converter::BinaryData(_)) => {
            let delegate = view.optional("delegate.converter.type");
            let below = view.full("delegate.converter.type");
            let delegate = match delegate {
                Some(class) => Some(Box::new(build(settings, &below, &class, origin, findings)?)),
                None => None,
            };
            Some(Converter::BinaryData(delegate))
        }
        Ok(converter) => Some(converter),
        Err(refusal) => {
            findings.problem(origin, name, refusal);
            None
        }
    }
}

pub(super) fn has_delegate(class: &str) -> bool {
    matches!(of_class(class), Ok(Converter::BinaryData(_)))
}

/// The converter of this class with its options still at their defaults, or why there is none.
pub(super) fn of_class(class: &str) -> Result<Converter, String> {
    let class = class.trim();
    let simple = class.rsplit('.').next().unwrap_or(class);
    let package = class.strip_suffix(simple).unwrap_or_default();
    let known = match (package, simple) {
        ("org.apache.kafka.connect.storage." | "", "StringConverter") => Converter::String,
        ("org.apache.kafka.connect.json." | "", "JsonConverter") => Converter::json(true),
        ("org.apache.kafka.connect.storage." | "", "SimpleHeaderConverter") => {
            Converter::SimpleHeader
        }
        ("io.debezium.converters." | "", "BinaryDataConverter" | "ByteBufferConverter")
        | ("io.debezium.converters.", "ByteArrayConverter") => Converter::BinaryData(None),
        ("org.apache.kafka.connect.converters." | "", simple) => match simple {
            "ByteArrayConverter" => Converter::ByteArray,
            "BooleanConverter" => Converter::Boolean,
            "ShortConverter" => Converter::Short,
            "IntegerConverter" => Converter::Integer,
            "LongConverter" => Converter::Long,
            "FloatConverter" => Converter::Float,
            "DoubleConverter" => Converter::Double,
            "" => return Err("a class is required".to_owned()),
            _ => return Err(refusal(class, simple)),
        },
        _ => return Err(refusal(class, simple)),
    };
    Ok(known)
}

fn refusal(class: &str, simple: &str) -> String {
    match simple {
        "AvroConverter" => format!("{class} is not supported; use {CONFLUENT} or {APICURIO}"),
        "ProtobufConverter" | "JsonSchemaConverter" | "ExtJsonConverter" => {
            format!(
                "{class} is not supported; use AvroConverter, or let the application \
                 write framed bytes into a bytea column and use \
                 io.debezium.converters.BinaryDataConverter"
            )
        }
        "CloudEventsConverter" => {
            format!(
                "{class} is not supported; to publish outbox events with CloudEvents headers, see \
                 docs/routing.md#cloudevents-headers"
            )
        }
        _ => format!(
            "the converter {class} is not supported; use StringConverter, JsonConverter, AvroConverter, \
             ByteArrayConverter, BinaryDataConverter or one of the number converters"
        ),
    }
}
