//! Deletes the topics of finished tests from the shared broker. They would slow down the broker, and every client
//! that lists topics.

use std::cell::RefCell;
use std::sync::Mutex;

use rdkafka::admin::AdminOptions;

use super::{Kafka, block_on};

/// The names of the scenes whose threads have ended.
static FINISHED: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// The names of the scenes that a thread has dropped. Their processes may run until the thread ends.
struct DroppedScenes(Vec<String>);

thread_local! {
    static DROPPED: RefCell<DroppedScenes> = const { RefCell::new(DroppedScenes(Vec::new())) };
}

impl Drop for DroppedScenes {
    fn drop(&mut self) {
        FINISHED.lock().unwrap().append(&mut self.0);
    }
}

/// Has every topic with `scene` in its name deleted after the calling thread has ended.
pub(crate) fn register(scene: &str) {
    DROPPED.with_borrow_mut(|dropped| dropped.0.push(scene.to_owned()));
}

pub(super) fn delete(kafka: &Kafka) {
    let scenes = std::mem::take(&mut *FINISHED.lock().unwrap());
    if scenes.is_empty() {
        return;
    }
    let topics = kafka.topics();
    let leftovers: Vec<&str> = topics
        .keys()
        .filter(|topic| scenes.iter().any(|scene| topic.contains(scene)))
        .map(String::as_str)
        .collect();
    if !leftovers.is_empty() {
        // A topic that stays only costs time, which is no reason to fail the unrelated calling test.
        let _ = block_on(
            kafka
                .admin()
                .delete_topics(&leftovers, &AdminOptions::new()),
        );
    }
}
