//! Failures of single brokers in a cluster with replicated topics.

use rdkafka::metadata::Metadata;

use super::{Kafka, Signal, wait};

impl Kafka {
    /// The replication factor of the topics that the kit creates.
    pub(crate) fn replicas(&self) -> i32 {
        i32::try_from(self.replicas).unwrap()
    }

    /// SIGSTOP for node `index`, until [`Kafka::thaw`].
    pub(crate) fn freeze_node(&self, index: usize) {
        let service = self.nodes[index].service.lock().unwrap();
        service.as_ref().unwrap().signal(Signal::STOP);
    }

    /// Waits until a broker that was down has caught up, and makes it lead its partitions again.
    pub(crate) fn restore_leaders(&self) {
        if self.replicas == 1 {
            return;
        }
        // This waits for a response from each node, since a crashed one counts as in sync at first.
        self.brokers_with_topic("absent");
        wait::until("all replicas are in sync", 2 * wait::SOON, || {
            self.metadata().as_ref().is_some_and(is_in_sync)
        });
        self.elect_preferred_leaders();
    }
}

fn is_in_sync(metadata: &Metadata) -> bool {
    let mut partitions = metadata.topics().iter().flat_map(|it| it.partitions());
    partitions.all(|it| it.isr().len() == it.replicas().len())
}
