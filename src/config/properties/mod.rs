//! The one table of properties: name, type, default, meaning and status of everything that a
//! connector file or a worker file may say.
//!
//! Validation, error texts, `walpost config` and `docs/configuration.md` are made from it; nothing
//! else knows what a property is called or worth.

mod avro;
mod connector;
mod consumer;
mod framework;
mod kafka;
mod librdkafka;
pub(super) mod naming;
mod own;
mod reconcile;
pub(super) mod record_effects;
mod reference;
mod router;
mod sink;
pub(super) mod transforms;
mod worker;

use super::transforms::Offered;

pub(crate) use reference::{json, markdown};

pub(crate) use super::value::Kind;

/// What walpost does with a property.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Status {
    /// It does what its documentation says.
    Works,
    /// It is accepted and changes nothing, because of this.
    NoEffect(&'static str),
    /// Any value but the default is refused, because of this.
    Refused(&'static str),
}

/// One property.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Property {
    /// Name below its family's prefix; `<word>` stands for a part the user chooses.
    pub(crate) name: &'static str,
    /// Type.
    pub(crate) kind: Kind,
    /// Default as text; empty when there is none.
    pub(crate) default: &'static str,
    /// What it is for.
    pub(crate) doc: &'static str,
    /// What walpost does with it.
    pub(crate) status: Status,
    /// Single values that are refused although the property works, each with the reason.
    pub(crate) refused_values: &'static [(&'static str, &'static str)],
}

impl Property {
    /// Whether `value` is the default or asks for nothing.
    pub(super) fn is_harmless(&self, value: &str) -> bool {
        let value = value.trim();
        value.is_empty() || value.eq_ignore_ascii_case(self.default)
    }

    /// Refuses single values.
    pub(super) const fn refusing(
        mut self,
        values: &'static [(&'static str, &'static str)],
    ) -> Self {
        self.refused_values = values;
        self
    }
}

pub(super) const fn works(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    doc: &'static str,
) -> Property {
    Property {
        name,
        kind,
        default,
        doc,
        status: Status::Works,
        refused_values: &[],
    }
}

pub(super) const fn no_effect(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    doc: &'static str,
    because: &'static str,
) -> Property {
    Property {
        status: Status::NoEffect(because),
        ..works(name, kind, default, doc)
    }
}

const fn refused(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    doc: &'static str,
    because: &'static str,
) -> Property {
    Property {
        status: Status::Refused(because),
        ..works(name, kind, default, doc)
    }
}

/// Properties that share a prefix and a purpose.
#[derive(Debug)]
pub(crate) struct Family {
    /// Heading of the documentation.
    pub(crate) title: &'static str,
    /// One paragraph under it.
    pub(crate) intro: &'static str,
    /// What stands before each name.
    pub(crate) prefix: &'static str,
    /// The properties.
    pub(crate) properties: &'static [Property],
}

impl Family {
    /// The property called `name` below the prefix.
    pub(super) fn find(&self, name: &str) -> Option<&'static Property> {
        self.properties
            .iter()
            .find(|property| property.name == name)
            .or_else(|| {
                self.properties
                    .iter()
                    .find(|property| property.name.contains('<') && fits(property.name, name))
            })
            .or_else(|| self.find(avro::client_option(self, name)?))
    }
}

/// Whether `name` is an instance of `template`: `<word>` is one part without dots, `<word…>` is
/// everything that is left.
fn fits(template: &str, name: &str) -> bool {
    let Some((before, rest)) = template.split_once('<') else {
        return template == name;
    };
    let (Some(name), Some((word, after))) = (name.strip_prefix(before), rest.split_once('>'))
    else {
        return false;
    };
    if word.ends_with('…') {
        return !name.is_empty();
    }
    let end = name.find('.').unwrap_or(name.len());
    let (part, name) = name.split_at(end);
    !part.is_empty() && fits(after, name)
}

pub(super) use avro::{APICURIO_AVRO, AVRO, CLIENT_NAMESPACE, CONFLUENT_AVRO};
pub(super) use connector::{CONNECTOR, DATABASE};
pub(super) use consumer::CONSUMER;
pub(super) use framework::{CONVERTER, FRAMEWORK, PREDICATE, TOPIC_GROUP, TRANSFORM};
pub(super) use kafka::KAFKA;
pub(super) use librdkafka::LIBRDKAFKA;
pub(super) use own::OWN;
pub(super) use reconcile::RECONCILE;
pub(super) use router::ROUTER;
pub(super) use sink::SINK;
pub(super) use worker::WORKER;

/// Every family, in the order of the documentation.
pub(crate) fn families() -> impl Iterator<Item = &'static Family> {
    [&DATABASE, &CONNECTOR, &TRANSFORM]
        .into_iter()
        .chain(Offered::all().map(|transform| transform.family))
        .chain([
            &PREDICATE,
            &CONVERTER,
            &AVRO,
            &CONFLUENT_AVRO,
            &APICURIO_AVRO,
        ])
        .chain([&FRAMEWORK, &TOPIC_GROUP])
        .chain([
            &OWN,
            &SINK,
            &RECONCILE,
            &WORKER,
            &CONSUMER,
            &KAFKA,
            &LIBRDKAFKA,
        ])
}
