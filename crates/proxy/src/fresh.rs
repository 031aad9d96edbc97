//! Fresh reads: a read on a replica waits until the replica's data is as recent as the session
//! requires (protocol 6).
//!
//! The proxy obtains a read index from the Raft leader, then waits until the replica has applied
//! every transaction accepted up to that index. This module defines the freshness levels, and lets
//! concurrent reads share both requests.

pub(crate) mod commit_tracker;
pub(crate) mod error;
pub(crate) mod session;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use parking_lot::Mutex;
use quorate_types::{LogIndex, NodeId, ReadFreshness};
use tokio::time::{Instant, sleep, timeout_at};

use crate::fresh::commit_tracker::ClientCommitTracker;
use crate::fresh::error::{FreshReadError, FreshnessRequirementError};
use crate::session_directory::SessionConnection;
use crate::{ClientProcess, ServerDependentViewNames};

/// How long a read may wait for a replica to catch up. After that, the session migrates to another
/// server or is closed.
pub(crate) const FRESH_READ_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a new session waits for each replica that it tries. With three servers, it reaches the
/// last one within a second.
pub(crate) const NEW_SESSION_READ_TIMEOUT: Duration = Duration::from_millis(500);
/// Delay before retrying a failed freshness check, for example while there is no Raft leader.
const RETRY_DELAY: Duration = Duration::from_millis(25);

/// Provides read indexes and replica progress to reads that wait for fresh data.
pub trait FreshReadSource: Send + Sync + 'static {
    /// Returns the freshness level of sessions that do not request one, if the configuration has one.
    fn configured_freshness(&self) -> Option<ReadFreshness>;

    /// Returns whether this proxy serves all clients of a node. Otherwise the level `node` is linearizable.
    fn is_node(&self) -> bool {
        true
    }

    /// Returns a Raft log index that covers every transaction accepted anywhere in the cluster
    /// before this call. Fails if no Raft leader can confirm its leadership.
    fn read_index(&self) -> BoxFuture<'_, Result<LogIndex, FreshReadError>>;

    /// Waits until every transaction accepted up to the given log index is visible on the node's
    /// mysqld. Returns the highest index for which that is known to hold.
    fn wait_until_visible(
        &self,
        node: NodeId,
        index: LogIndex,
    ) -> BoxFuture<'_, Result<LogIndex, FreshReadError>>;

    /// Returns whether an idle connection to the node's mysqld, whose transaction has only run plain
    /// reads, is known to have a snapshot that lasts until that transaction ends.
    fn has_snapshot(&self, _node: NodeId, _connection_id: u32) -> BoxFuture<'_, bool> {
        ready(false).boxed()
    }

    /// Returns the current version and the names of the node's views whose rows depend on the
    /// server or the session. The names are omitted if the caller already has that version.
    ///
    /// The list stays valid for sessions that are already open, because the node's gate closes them
    /// before the list grows.
    fn local_views(
        &self,
        node: NodeId,
        _known_version: u64,
    ) -> BoxFuture<'_, Result<(u64, Option<ServerDependentViewNames>), FreshReadError>> {
        ready(Err(FreshReadError::ViewsNotReported { node })).boxed()
    }

    /// Returns the server on which a process holds locks through the read-only port of another
    /// node. Fails if a node that is not known to be down cannot be asked.
    fn server_locked_elsewhere<'a>(
        &'a self,
        _client: &'a ClientProcess,
    ) -> BoxFuture<'a, Result<Option<NodeId>, FreshReadError>> {
        ready(Ok(None)).boxed()
    }

    /// Returns the connections of the sessions on other nodes' ports that a `KILL` of `id` may refer to. Omits those of
    /// nodes that do not respond quickly.
    fn find_sessions_elsewhere(&self, _id: u32) -> BoxFuture<'_, Vec<SessionConnection>> {
        ready(Vec::new()).boxed()
    }
}

/// Performs the freshness waits of all sessions of one proxy, and coalesces their requests.
pub(crate) struct ReplicaCatchUpWaiter {
    source: Arc<dyn FreshReadSource>,
    /// The commits acknowledged to the clients of this proxy.
    commit_tracker: Arc<ClientCommitTracker>,
    /// The shared request for a read index.
    read_index: CoalescedLogIndexRequest,
    /// The shared request for each replica's progress.
    visible_index: Mutex<BTreeMap<NodeId, Arc<CoalescedLogIndexRequest>>>,
    /// The cached list of server-local views of each node, with its version.
    local_views: Mutex<BTreeMap<NodeId, (u64, Arc<ServerDependentViewNames>)>>,
}

/// A request for a log index that is sent once on behalf of all concurrent callers. The last result
/// is cached.
#[derive(Default)]
struct CoalescedLogIndexRequest {
    last: Mutex<Option<CachedLogIndex>>,
    /// Held by the caller that is sending the request.
    request_lock: tokio::sync::Mutex<()>,
}

/// A log index returned by a shared request, with the data needed to decide whether it can be
/// reused.
#[derive(Clone, Copy, Debug)]
struct CachedLogIndex {
    requested_at: Instant,
    index: LogIndex,
    /// The number of commits that had been acknowledged to clients when the request was sent.
    commits: u64,
}

impl CoalescedLogIndexRequest {
    /// Returns the cached index if it satisfies the predicate. Otherwise sends the request and
    /// caches its result.
    async fn get(
        &self,
        is_reusable: impl Fn(&CachedLogIndex) -> bool,
        commits: impl Fn() -> u64,
        request: impl Future<Output = Result<LogIndex, FreshReadError>>,
    ) -> Result<LogIndex, FreshReadError> {
        if let Some(last) = self.last.lock().filter(&is_reusable) {
            return Ok(last.index);
        }
        // If a caller is cancelled during its request, the next one takes the lock and retries.
        let _guard = self.request_lock.lock().await;
        if let Some(last) = self.last.lock().filter(&is_reusable) {
            return Ok(last.index);
        }
        let (requested_at, commits) = (Instant::now(), commits());
        let index = request.await?;
        let cached = CachedLogIndex {
            requested_at,
            index,
            commits,
        };
        *self.last.lock() = Some(cached);
        Ok(index)
    }
}

impl ReplicaCatchUpWaiter {
    pub(crate) fn new(
        source: Arc<dyn FreshReadSource>,
        commit_tracker: Arc<ClientCommitTracker>,
    ) -> Self {
        Self {
            source,
            commit_tracker,
            read_index: CoalescedLogIndexRequest::default(),
            visible_index: Mutex::default(),
            local_views: Mutex::default(),
        }
    }

    /// Waits until `node`'s mysqld is recent enough for a read that arrives now. `connected_at` is
    /// when the session connected to that server. On timeout, the error describes the last failure.
    pub(crate) async fn wait(
        &self,
        node: NodeId,
        connected_at: Instant,
        freshness: ReadFreshness,
        max_wait: Duration,
    ) -> Result<(), FreshnessRequirementError> {
        let arrived_at = Instant::now();
        let deadline = arrived_at + max_wait;
        let mut last_error = FreshReadError::NoResponse { node };
        let reached = async {
            loop {
                match self
                    .try_wait(node, connected_at, freshness, arrived_at)
                    .await
                {
                    Ok(()) => return,
                    Err(error) => last_error = error,
                }
                sleep(RETRY_DELAY).await;
            }
        };
        let reached = timeout_at(deadline, reached).await;
        reached.map_err(|_| FreshnessRequirementError::Timeout {
            max_wait,
            last_error,
        })
    }

    /// Makes one attempt to obtain a read index and to wait for the replica to reach it.
    async fn try_wait(
        &self,
        node: NodeId,
        connected_at: Instant,
        freshness: ReadFreshness,
        arrived_at: Instant,
    ) -> Result<(), FreshReadError> {
        let is_reusable = |last: &CachedLogIndex| match freshness {
            ReadFreshness::None | ReadFreshness::Session => true,
            ReadFreshness::Node => {
                last.requested_at >= arrived_at
                    || self.source.is_node()
                        && self.commit_tracker.has_no_commit_since(last.commits)
            }
            ReadFreshness::Within(age) => last.requested_at + age >= arrived_at,
        };
        let commits = || self.commit_tracker.commits();
        let request = async { self.source.read_index().await };
        let index = self.read_index.get(is_reusable, commits, request).await?;
        // A restarted or replaced server may have less data than its predecessor. All of its
        // sessions are new, so only reuse a result that was requested after this session connected.
        let is_reusable =
            |last: &CachedLogIndex| last.index >= index && last.requested_at >= connected_at;
        let request = async { self.source.wait_until_visible(node, index).await };
        let server = self.visible_index.lock().entry(node).or_default().clone();
        server.get(is_reusable, || 0, request).await.map(drop)
    }

    /// Returns the node's server-local views. Every call asks the node whether the cached list is
    /// current.
    pub(crate) async fn local_views(
        &self,
        node: NodeId,
    ) -> Result<Arc<ServerDependentViewNames>, FreshReadError> {
        let cached = self
            .local_views
            .lock()
            .get(&node)
            .cloned()
            .unwrap_or_default();
        match self.source.local_views(node, cached.0).await? {
            (_, None) => Ok(cached.1),
            (version, Some(views)) => {
                let views = Arc::new(views);
                self.local_views
                    .lock()
                    .insert(node, (version, views.clone()));
                Ok(views)
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
