//! Notices when a registry gives one id to two schemas, as it does after losing its data.
//!
//! The ids are remembered for the whole process. A connector's own caches end with its attempt, and
//! an attempt often ends because the registry is restarting.
//!
//! A second schema for an id stops the connector, unless the registry still returns the first for
//! that one's subject, as it does with Confluent's contexts.

use std::collections::HashMap;
use std::sync::LazyLock;

use parking_lot::Mutex;

use crate::avro::frame::SchemaId;
use crate::config::RegistryAccess;

/// When there are more ids, the map starts over.
const MAX_IDS: usize = 50_000;

/// A schema that an id has named.
#[derive(Clone)]
pub(super) struct Sighting {
    pub(super) fingerprint: u64,
    /// The subject that it was asked for with.
    pub(super) subject: Option<String>,
}

type Sightings = HashMap<(String, SchemaId), Vec<Sighting>>;

static SEEN: LazyLock<Mutex<Sightings>> = LazyLock::new(Mutex::default);

fn with_sightings<T>(
    registry: &RegistryAccess,
    id: SchemaId,
    action: impl FnOnce(&mut Vec<Sighting>) -> T,
) -> T {
    // A header may select a tenant at a shared URL.
    let mut name = registry.urls.join(",");
    name.extend(registry.headers.iter().map(|(_, value)| value.reveal()));
    let mut seen = SEEN.lock();
    if seen.len() > MAX_IDS {
        seen.clear();
    }
    action(seen.entry((name, id)).or_default())
}

/// The other schemas that `id` has named, unless it has also named this one.
pub(super) fn others(registry: &RegistryAccess, id: SchemaId, fingerprint: u64) -> Vec<Sighting> {
    with_sightings(registry, id, |seen| {
        if seen.iter().any(|it| it.fingerprint == fingerprint) {
            Vec::new()
        } else {
            seen.clone()
        }
    })
}

pub(super) fn remember(registry: &RegistryAccess, id: SchemaId, sighting: Sighting) {
    with_sightings(registry, id, |seen| {
        if seen.iter().all(|it| it.fingerprint != sighting.fingerprint) {
            seen.push(sighting);
        }
    });
}
