//! Recorders whose fixtures only unit tests read, through `src/common/recorded.rs`. Nothing restores these
//! deployments, so their statements may change from release to release.

pub(super) mod dead_letters;
pub(super) mod hidden_names;
pub(super) mod lost_tables;
pub(super) mod moved;
pub(super) mod sink_rows;
pub(super) mod skips;

use super::replay::list_tables;
use crate::changes;
use crate::support::outbox::Outbox;
use crate::support::{Scene, Walpost};

/// The change events of the tables in the scene's publication.
fn change_events(scene: Scene) -> Outbox {
    let connector = changes::connector(&scene)
        .without("table.include.list")
        .set("publication.autocreate.mode", "disabled")
        .set("snapshot.mode", "no_data")
        .set("migration.strategy", "report");
    Outbox::with(connector, scene).with_faults()
}

/// Returns once the connector has caught up, and has stored a listing of its tables.
fn start_and_list(source: &mut Outbox) -> Walpost {
    let mut walpost = source.start();
    source.catch_up();
    list_tables(&source.scene, &mut walpost);
    source.scene.sql("select txid_current()");
    source.catch_up();
    walpost
}
