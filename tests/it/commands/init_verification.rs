//! `walpost init` sets `verify.interval.ms` where the requirements of verification are met.

use std::fs;

use super::init::{file, fresh, init};
use crate::support::Scene;
use crate::support::scene::OUTBOX;

fn verifies(scene: &Scene) -> bool {
    let written = fs::read_to_string(file(scene)).unwrap();
    written.contains(r#""verify.interval.ms": "60000""#)
}

#[test]
fn verification_needs_every_row_to_be_visible_and_kept() {
    let mut scene = fresh();
    scene.sql(OUTBOX);
    scene.sql("alter table outbox enable row level security");
    init(&scene, &["--yes"])
        .expect(2)
        .says(&["row-level security"]);
    assert!(!verifies(&scene));

    scene.sql("alter table outbox disable row level security");
    let done = init(&scene, &["--yes", "--force"]).expect(0);
    assert!(!done.text().contains("verify.interval.ms"), "{done:#?}");
    assert!(verifies(&scene));

    init(&scene, &["--yes", "--force", "--delete-sent"]).expect(0);
    assert!(!verifies(&scene));
}
