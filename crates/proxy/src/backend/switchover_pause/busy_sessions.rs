//! Counts the sessions that a switchover has to wait for.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use quorate_types::Epoch;
use tokio::sync::Notify;

/// Every statement changes the counts twice, so the sessions are spread over several locks.
const SHARDS: usize = 32;

/// The activity of all read-write sessions, or of all read-only ones.
#[derive(Debug, Default)]
pub(super) struct BusySessions {
    shards: [Arc<Shard>; SHARDS],
    next_shard: AtomicUsize,
}

/// The counts of some of the sessions, aligned so that no two shards share a cache line.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Shard {
    busy: Mutex<BusySessionCounts>,
    /// Notified when no busy sessions remain other than long-running ones.
    idle_notify: Notify,
}

impl BusySessions {
    /// Registers a new session, which starts out busy with its login.
    pub(super) fn track_session(&self) -> SessionBusyFlag {
        let shard = self.next_shard.fetch_add(1, Ordering::Relaxed) % SHARDS;
        let mut activity = SessionBusyFlag {
            shard: self.shards[shard].clone(),
            busy_since: None,
        };
        activity.set_busy(true);
        activity
    }

    /// On the first pause request of an epoch, marks the busy sessions as long-running.
    pub(super) fn on_pause(&self, epoch: Epoch) {
        for shard in &self.shards {
            let mut busy = shard.busy.lock();
            if busy.epoch < Some(epoch) {
                busy.epoch = Some(epoch);
                busy.long_running = busy.all;
            }
        }
    }

    /// Returns true once all sessions are idle or, with `skip_long_running`, false once only
    /// long-running ones are busy.
    pub(super) async fn wait_until_idle(&self, skip_long_running: bool) -> bool {
        // Start again after each wait, so that the result comes from one uninterrupted pass.
        'pass: loop {
            let mut is_idle = true;
            for shard in &self.shards {
                let mut notified = std::pin::pin!(shard.idle_notify.notified());
                notified.as_mut().enable();
                let (all, long_running) = {
                    let busy = shard.busy.lock();
                    (busy.all, busy.long_running)
                };
                if all != 0 && !(skip_long_running && all == long_running) {
                    notified.await;
                    continue 'pass;
                }
                is_idle &= all == 0;
            }
            return is_idle;
        }
    }
}

/// The numbers of sessions that are busy with a command, a transaction or their login.
#[derive(Debug, Default)]
struct BusySessionCounts {
    all: usize,
    /// The sessions that have been busy since before the first pause request of `epoch`.
    long_running: usize,
    epoch: Option<Epoch>,
}

/// Tracks whether one session is busy, and stops counting it when dropped.
///
/// A session marks itself busy before it checks for a pause, and a pause is published before the
/// busy sessions are counted. So either the command waits for the pause, or the switchover waits
/// for the command.
pub(crate) struct SessionBusyFlag {
    shard: Arc<Shard>,
    /// `None` while the session is idle. Otherwise the epoch of the latest pause request at the
    /// time it became busy.
    busy_since: Option<Option<Epoch>>,
}

impl SessionBusyFlag {
    pub(crate) fn set_busy(&mut self, is_busy: bool) {
        if self.busy_since.is_some() == is_busy {
            return;
        }
        let mut busy = self.shard.busy.lock();
        match self.busy_since.take() {
            None => {
                busy.all += 1;
                self.busy_since = Some(busy.epoch);
            }
            Some(epoch) => {
                busy.all -= 1;
                busy.long_running -= usize::from(epoch != busy.epoch);
                if busy.all == busy.long_running {
                    self.shard.idle_notify.notify_waiters();
                }
            }
        }
    }
}

impl Drop for SessionBusyFlag {
    fn drop(&mut self) {
        self.set_busy(false);
    }
}
