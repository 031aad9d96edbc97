//! Stops openraft's tick on a follower for as long as no election can be due.
//!
//! Each tick is a full pass of openraft's core, a hundred times per second. A follower needs it only
//! to notice its election timeout, which restarts with each heartbeat that it accepts.

use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::state_machine::Raft;

/// Handle of the task that switches the tick off and on.
#[derive(Clone)]
pub(crate) struct FollowerTicks {
    /// The arrival time of the last accepted heartbeat.
    heartbeat_at: watch::Sender<Option<Instant>>,
}

impl FollowerTicks {
    /// Spawns the task, which ends with Raft. `election_min` is the shortest election timeout.
    pub(crate) fn spawn(raft: &Raft, election_min: Duration) -> Self {
        let (heartbeat_at, heartbeats) = watch::channel(None);
        tokio::spawn(switch_ticks(raft.clone(), heartbeats, election_min));
        Self { heartbeat_at }
    }

    pub(crate) fn on_accepted_heartbeat(&self, arrived_at: Instant) {
        self.heartbeat_at.send_replace(Some(arrived_at));
    }
}

async fn switch_ticks(
    raft: Raft,
    mut heartbeats: watch::Receiver<Option<Instant>>,
    election_min: Duration,
) {
    let mut server = raft.server_metrics();
    let mut was_stopped = false;
    loop {
        let state = server.borrow_watched().state;
        let is_following = matches!(state, ServerState::Follower | ServerState::Learner);
        let resume_at = heartbeats.borrow_and_update().map(|at| at + election_min);
        let resume_at = resume_at.filter(|at| is_following && Instant::now() < *at);
        if resume_at.is_some() != was_stopped {
            was_stopped = !was_stopped;
            raft.runtime_config().tick(!was_stopped);
        }
        let is_alive = tokio::select! {
            biased;
            alive = server.changed() => alive.is_ok(),
            alive = heartbeats.changed() => alive.is_ok(),
            () = sleep_until(resume_at.unwrap_or_else(Instant::now)), if was_stopped => true,
        };
        if !is_alive {
            return;
        }
    }
}
