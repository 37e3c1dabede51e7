//! Connectors of one process, each moved by itself while the others run.

use std::path::PathBuf;
use std::sync::Arc;
use std::thread;

use tokio_util::sync::CancellationToken;
use walpost::config::{LoadRequest, load};
use walpost::fleet::{Assignment, Fleet, RunState};

use crate::support::connector::write_files;
use crate::support::{Connector, Scene, Worker, wait};

/// What a file of the operator's asks to be run.
fn assignment(worker: &Worker, connector: &Connector) -> Assignment {
    let mut files = write_files(worker, &[connector]).into_iter().skip(1);
    let request = LoadRequest {
        worker_file: files.next().map(PathBuf::from),
        connector_files: files.map(PathBuf::from).collect(),
        environment: Vec::new(),
    };
    let mut config = load(&request).unwrap().config;
    Assignment {
        worker: Arc::new(config.worker),
        definition: config.definition,
        connector: config.connectors.remove(0),
    }
}

#[test]
fn one_is_paused_stopped_restarted_and_replaced_while_its_neighbour_streams() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let handle = runtime.handle().clone();
    let stop = CancellationToken::new();
    let fleet = {
        let _inside = runtime.enter();
        Fleet::new(stop.clone())
    };
    let (mut scene, mut neighbour) = (Scene::new("fleet"), Scene::new("fleet"));
    let name = scene.name.clone();
    let worker = scene.worker();
    fleet
        .add(assignment(&worker, &scene.connector()), false)
        .unwrap();
    fleet
        .add(assignment(&worker, &neighbour.connector()), false)
        .unwrap();
    assert!(
        fleet
            .add(assignment(&worker, &scene.connector()), false)
            .is_err()
    );
    let until_finished = fleet.clone();
    let process = thread::spawn(move || runtime.block_on(until_finished.finished()));
    let (mut tail, mut others) = (scene.tail("order"), neighbour.tail("order"));
    let mut n = 0;
    let mut both = |scene: &mut Scene, arrives: bool| {
        n += 1;
        scene.event("k", n);
        neighbour.event("k", n);
        others.at_least(usize::try_from(n).unwrap());
        if arrives {
            tail.exactly(usize::try_from(n).unwrap());
        } else {
            let before = usize::try_from(n).unwrap() - 1;
            // The neighbour's later event is the sentinel.
            tail.exactly_so_far(before);
        }
    };
    both(&mut scene, true);

    handle.block_on(fleet.pause(&name)).unwrap();
    assert_eq!(fleet.state(&name), Some(RunState::Paused));
    both(&mut scene, false);
    assert!(scene.walsender().is_some(), "a paused one keeps its slot");
    handle.block_on(fleet.resume(&name)).unwrap();
    assert_eq!(fleet.state(&name), Some(RunState::Running));
    both(&mut scene, true);

    handle.block_on(fleet.stop(&name)).unwrap();
    assert_eq!(fleet.state(&name), Some(RunState::Stopped));
    assert_eq!(scene.walsender(), None, "a stopped one has let go of it");
    both(&mut scene, false);
    // Somebody may stop it for good: a restart does not overrule that.
    handle.block_on(fleet.restart(&name)).unwrap();
    assert_eq!(fleet.state(&name), Some(RunState::Stopped));
    handle.block_on(fleet.resume(&name)).unwrap();
    both(&mut scene, true);

    handle.block_on(fleet.restart(&name)).unwrap();
    both(&mut scene, true);

    // Its last file asks for what the database does not have.
    let broken = scene
        .connector()
        .set("publication.autocreate.mode", "disabled")
        .set("publication.name", "absent");
    let replaced = fleet.replace(assignment(&worker, &broken));
    handle.block_on(replaced).unwrap();
    wait::until("it has failed", wait::SOON, || {
        matches!(fleet.state(&name), Some(RunState::Failed { .. }))
    });
    both(&mut scene, false);
    let mended = fleet.replace(assignment(&worker, &scene.connector()));
    handle.block_on(mended).unwrap();
    both(&mut scene, true);

    handle.block_on(fleet.remove(&name)).unwrap();
    assert_eq!(fleet.state(&name), None);
    assert!(handle.block_on(fleet.pause(&name)).is_err());
    both(&mut scene, false);
    stop.cancel();
    assert_eq!(process.join().unwrap(), 0);
}
