//! Pauses a producer's partition, which rdkafka offers for consumers only.

use rdkafka::bindings as rd;
use rdkafka::client::Client;
use rdkafka::{ClientContext, TopicPartitionList};

/// The client builds no request for a partition until this is dropped. Pausing and resuming each wait
/// for the client's main thread.
pub(crate) struct PausedPartition<'c, C: ClientContext> {
    client: &'c Client<C>,
    /// Keeps a reference to the paused partition, so that it is resumed even if its topic is deleted.
    list: TopicPartitionList,
}

impl<'c, C: ClientContext> PausedPartition<'c, C> {
    /// Does nothing if the client does not know the partition yet.
    pub(crate) fn new(client: &'c Client<C>, topic: &str, partition: i32) -> Self {
        let mut list = TopicPartitionList::with_capacity(1);
        list.add_partition(topic, partition);
        #[expect(unsafe_code, reason = "rdkafka offers the call for consumers only")]
        // SAFETY: the client and the list outlive the call.
        unsafe {
            rd::rd_kafka_pause_partitions(client.native_ptr(), list.ptr());
        }
        Self { client, list }
    }
}

impl<C: ClientContext> Drop for PausedPartition<'_, C> {
    fn drop(&mut self) {
        #[expect(unsafe_code, reason = "rdkafka offers the call for consumers only")]
        // SAFETY: the client and the list outlive the calls.
        unsafe {
            rd::rd_kafka_resume_partitions(self.client.native_ptr(), self.list.ptr());
            // Resuming does not wake the broker's thread. A flush does, and does not wait without a timeout.
            rd::rd_kafka_flush(self.client.native_ptr(), 0);
        }
    }
}
