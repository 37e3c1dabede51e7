//! Leaves a broker that the cluster has replaced, without waiting for a request timeout.
//!
//! A frozen or cut-off broker neither rejects requests nor closes its connections. The controller fences
//! it, and from then on the metadata omits it.

use std::time::Duration;

use super::{Machine, Now, Output, Record};
use crate::kafka::Address;

/// How often the brokers are listed while a leader or the coordinator does not respond.
const SILENCE_INTERVAL: Duration = Duration::from_secs(1);

impl<R: Record> Machine<R> {
    /// Follows a change of leader that another client has seen. If that is outdated, it costs a retry.
    pub(crate) fn move_leader(&mut self, topic: &str, partition: i32, broker: i32, now: Now) {
        self.cluster.assume_leader(topic, partition, broker);
        if let Some(index) = self.partitions.find(topic, partition) {
            self.partitions[index].leader = self.cluster.leader(topic, partition);
            self.schedule(index, now);
        }
    }

    pub(super) fn poll_silence(&mut self, now: Now) {
        let leaders = self.leaders.values().map(|it| it.channel.waiting_since());
        let coordinator = self.transaction.iter().map(|it| it.channel.waiting_since());
        let Some(since) = leaders.chain(coordinator).flatten().min() else {
            return;
        };
        let since = self.silence_checked_at.map_or(since, |at| at.max(since));
        if self.effects.poll_timer(since + SILENCE_INTERVAL, now) {
            self.cluster.refresh_brokers();
            self.silence_checked_at = Some(now.instant);
            self.effects.poll_timer(now.instant + SILENCE_INTERVAL, now);
        }
    }

    /// Treats the connections to a broker that has left the metadata as lost.
    pub(super) fn disconnect_from(&mut self, address: &Address, now: Now) {
        self.cluster.refresh_all();
        let leaders = self
            .leaders
            .values()
            .map(|it| it.channel.connection_to(address));
        let coordinator = self
            .transaction
            .iter()
            .map(|it| it.channel.connection_to(address));
        let connections: Vec<_> = leaders.chain(coordinator).flatten().collect();
        for connection in connections {
            self.effects.push(Output::Close { connection });
            self.on_disconnected(connection, now);
        }
    }
}
