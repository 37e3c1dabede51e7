//! Notices that Kafka has lost the config topic. The connectors then exist only in the memory of the
//! running workers, and a restart would silently end them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;

use super::Cluster;
use crate::common::error::Failure;
use crate::common::log::{LogCode, error};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A broker that has just started may not know the topic yet.
const MISSING_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) const CONFIG_LOSS_REMEDY: &str = "save the output of GET /connectors?expand=info from a \
    client with write access, restart every worker, and register the connectors again";

/// Compares the end of the config topic with what the worker has read.
#[derive(Default)]
struct LossDetector {
    /// The highest offset ever read. The consumer may start over in a recreated topic.
    read: i64,
    /// Stays set, because new records do not replace the lost ones.
    was_truncated: bool,
}

impl LossDetector {
    /// `end` is `None` for a missing topic, and must have been queried after `read`.
    fn is_lost(&mut self, read: i64, end: Option<i64>) -> bool {
        self.read = self.read.max(read);
        self.was_truncated |= end.is_some_and(|end| end < self.read);
        self.was_truncated || end.is_none()
    }
}

impl Cluster {
    /// Checks the config topic until the future is dropped.
    pub(super) async fn watch_config_topic(&self) {
        let configs = &self.0.configs;
        let mut detector = LossDetector::default();
        loop {
            sleep(CHECK_INTERVAL).await;
            let read = configs.next_offset(0);
            let asking = self
                .0
                .admin
                .end_of_first_partition(configs.name(), MISSING_TIMEOUT);
            // An outage says nothing about the topic.
            let Ok(end) = asking.await else { continue };
            let is_lost = detector.is_lost(read, end);
            let was_lost = self.0.is_config_lost.swap(is_lost, Ordering::Relaxed);
            if !was_lost && let Err(failure) = self.require_config_topic() {
                error!(LogCode::ConfigLost, "{failure}");
            }
        }
    }

    /// Describes the loss, if Kafka no longer has the configuration that this worker runs.
    pub(crate) fn config_loss(&self) -> Option<String> {
        self.0.is_config_lost.load(Ordering::Relaxed).then(|| {
            let topic = self.0.configs.name();
            format!("config topic {topic:?} was deleted or has lost records")
        })
    }

    /// Fails after a loss, because a change could not be written or would not be read back.
    pub(crate) fn require_config_topic(&self) -> Result<(), Failure> {
        let Some(cause) = self.config_loss() else {
            return Ok(());
        };
        let text = format!("the worker's configuration is lost: {cause}; {CONFIG_LOSS_REMEDY}");
        Err(Failure::retriable(text).coded(LogCode::ConfigLost))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_topic_may_return_but_a_shorter_one_stays_lost() {
        let mut detector = LossDetector::default();
        for (read, end, is_lost) in [
            (0, Some(0), false),
            (6, Some(7), false),
            (6, None, true),
            (6, Some(7), false),
            (3, Some(3), true),
            (9, Some(9), true),
        ] {
            assert_eq!(detector.is_lost(read, end), is_lost, "{read}, {end:?}");
        }
    }
}
