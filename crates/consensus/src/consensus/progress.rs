//! Progress measurements that distinguish a stalled leader from a busy or starved one (protocol 4.15).

use std::time::Duration;

use quorate_types::NodeId;
use tokio::time::Instant;

use super::Consensus;
use crate::activity::SyncTimer;

impl Consensus {
    /// Returns the timer of the Raft log's syncs. Only one caller may take samples from it.
    #[must_use]
    pub fn log_syncs(&self) -> &SyncTimer {
        self.inner.metrics.sync_timer()
    }

    /// Returns the total size of this node's proposals whose outcome is not known yet.
    #[must_use]
    pub fn proposed_bytes(&self) -> u64 {
        self.inner.proposed_bytes.get()
    }

    /// Returns how long a leader may be silent before this node campaigns, or zero if elections are not delayed.
    #[must_use]
    pub fn election_backoff(&self) -> Duration {
        self.inner.network.backoff.delay(Instant::now())
    }

    /// Reports that the leader's process seems to be gone, so that neither a backoff nor the random timeout delays the
    /// next election. `rank` is the number of followers that should stand before this one. A wrong report is harmless.
    pub fn on_leader_exited(&self, rank: u32) {
        self.inner.network.backoff.on_leader_exited(Instant::now());
        self.inner.elections.leader_exit.send_replace(rank);
    }

    /// Reports that the process of `node` continues, after it has sent nothing since `silent_since`.
    pub fn on_peer_resumed(&self, node: NodeId, silent_since: Instant) {
        let backoff = &self.inner.network.backoff;
        backoff.on_resumed(node, silent_since, Instant::now());
    }

    /// Keeps this node from campaigning for `duration`. It still votes.
    pub fn abstain(&self, duration: Duration) {
        self.inner.network.backoff.abstain(Instant::now(), duration);
    }
}
