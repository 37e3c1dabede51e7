//! What the integration tests, benchmarks and fuzz targets need from inside the program.
//!
//! No type of another module is exported here, because the lint cannot report the unused methods of a public type.

mod router;

use std::ffi::CStr;

use rdkafka::ClientContext;
use rdkafka::client::Client;

pub use router::{OutboxColumn, OutboxRouter};

use crate::avro::Schema;
use crate::common::{foreign, keystore};
use crate::config::properties::{Status, families};
use crate::worker::http::bodies;

/// A row of the configuration reference.
pub struct PropertyRow {
    /// The title of its section.
    pub family: &'static str,
    pub prefix: &'static str,
    pub name: &'static str,
    /// Whether it has an effect, as opposed to being ignored or rejected.
    pub works: bool,
}

pub fn properties() -> impl Iterator<Item = PropertyRow> {
    families().flat_map(|family| {
        family.properties.iter().map(|property| PropertyRow {
            family: family.title,
            prefix: family.prefix,
            name: property.name,
            works: property.status == Status::Works,
        })
    })
}

/// Whether `bytes` are a trust store that can be read without a password.
pub fn is_trust_store(bytes: &[u8]) -> bool {
    keystore::certificates(bytes, None).is_ok()
}

/// The number of offsets in the body of `PATCH /connectors/NAME/offsets`; `None` if the body is invalid.
pub fn count_requested_offsets(body: &str) -> Option<usize> {
    let offsets = bodies::offsets(body.as_bytes()).ok()?;
    Some(offsets.len())
}

/// A function that decodes a datum of `schema` to JSON; `None` if the schema is invalid.
pub fn avro_decoder(schema: &str) -> Option<impl Fn(&[u8]) -> Option<String> + use<>> {
    let schema = Schema::parse(schema, &[]).ok()?;
    Some(move |datum: &[u8]| schema.decode(datum).ok())
}

pub fn knows_the_cluster<C: ClientContext>(client: &Client<C>) -> bool {
    foreign::knows_the_cluster(client)
}

pub fn add_brokers<C: ClientContext>(client: &Client<C>, servers: &CStr) {
    foreign::add_brokers(client, servers);
}
