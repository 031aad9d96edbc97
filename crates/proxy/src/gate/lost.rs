//! Orphaned sessions: mysqld sessions whose clients were disconnected because the lease expired
//! (protocol 4.3).
//!
//! mysqld may still be executing their requests. If the lease is regained in the same epoch, a
//! client that reconnects must not read before the outcome of its last commit is decided. New
//! sessions therefore wait until no orphan can commit.

use std::sync::Arc;
use std::time::Duration;

use quorate_net::BoxIo;
use quorate_types::Epoch;
use tokio::io::AsyncWriteExt;
use tokio::time::{sleep, timeout};

use super::LOOK_AGAIN;
use super::sessions::{Entered, Sessions};
use crate::{RoleWatch, ServerSessions};

/// How long sessions survive without the lease before their clients are disconnected. An overloaded
/// machine can lose its lease briefly.
pub(super) const LEASE_BACK_MAX: Duration = Duration::from_millis(200);
/// How long an idle mysqld session takes at most to exit after its client is gone. A session that
/// takes longer has its statement killed.
const ENDS_ITSELF: Duration = Duration::from_millis(50);
/// How long new sessions wait for every orphan after the lease is regained. After that they wait
/// only for orphans that can still commit, because a rollback can take as long as the work that it
/// undoes.
pub(super) const LOST_MAX: Duration = Duration::from_secs(1);

/// Counts the orphaned sessions of each epoch. New sessions of an epoch wait while it has any.
///
/// The counts need not survive a restart, because the next process only serves in a new epoch.
pub(super) struct LostSessions {
    role: Arc<dyn RoleWatch>,
    server_sessions: Arc<dyn ServerSessions>,
    pub(super) by_epoch: Sessions<Epoch>,
}

impl LostSessions {
    pub(super) fn new(role: Arc<dyn RoleWatch>, server_sessions: Arc<dyn ServerSessions>) -> Self {
        Self {
            role,
            server_sessions,
            by_epoch: Sessions::new(),
        }
    }

    /// Waits until the epoch's lease has expired and was not regained within the grace period. The
    /// caller's session then counts as orphaned until the returned guard is dropped.
    pub(super) async fn lease_stays_away(&self, epoch: Epoch) -> Lost<'_> {
        let mut serving = self.role.serving();
        loop {
            let _ = serving.wait_for(|served| *served != Some(epoch)).await;
            let back = serving.wait_for(|served| *served == Some(epoch));
            if !matches!(timeout(LEASE_BACK_MAX, back).await, Ok(Ok(_))) {
                // Count the orphan before the final check, so that a new session that sees the
                // regained lease also sees this orphan.
                let entered = self.by_epoch.enter(epoch);
                if *serving.borrow() != Some(epoch) {
                    return Lost { of: self, entered };
                }
            }
        }
    }
}

/// A guard for one orphaned session. New sessions of its epoch wait until it is dropped.
pub(super) struct Lost<'l> {
    of: &'l LostSessions,
    entered: Entered<Epoch>,
}

impl Lost<'_> {
    /// Closes the orphaned mysqld session on this connection, and waits until it has exited or can
    /// no longer commit. A commit that is waiting for its semi-sync ACK finishes when the ACK
    /// arrives.
    pub(super) async fn end(self, mut server: BoxIo, id: Option<u32>) {
        let LostSessions {
            role,
            server_sessions,
            ..
        } = self.of;
        let epoch = self.entered.key;
        let (mut opened, mut serving) = (role.opened(), role.serving());
        let over = async {
            server.shutdown().await?;
            tokio::io::copy(&mut server, &mut tokio::io::sink()).await
        };
        // Kill repeatedly, because the session may have been between two statements.
        let stopping = async {
            let Some(id) = id else {
                // A session that never received a greeting cannot be executing anything.
                return std::future::pending().await;
            };
            loop {
                sleep(ENDS_ITSELF).await;
                server_sessions.stop_statement(id).await;
            }
        };
        let powerless = async {
            let _ = serving.wait_for(|served| *served == Some(epoch)).await;
            sleep(LOST_MAX).await;
            while let Some(id) = id
                && server_sessions.may_commit(id).await
            {
                sleep(LOOK_AGAIN).await;
            }
        };
        tokio::select! {
            _ = over => {}
            // The epoch was closed, so no new session is waiting for this one.
            _ = opened.wait_for(|opened| *opened != Some(epoch)) => {}
            () = stopping => {}
            () = powerless => tracing::info!(
                %epoch,
                "session orphaned by lease expiry is still closing in mysqld, but can no longer commit"
            ),
        }
    }
}
