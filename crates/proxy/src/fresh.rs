//! Fresh reads: a read on a replica waits until the replica's data is as recent as the session
//! requires (protocol 6).
//!
//! The proxy obtains a read index from the Raft leader, then waits until the replica has applied
//! every transaction accepted up to that index. This module defines the freshness levels, and lets
//! concurrent reads share both requests.

pub(crate) mod answers;
pub(crate) mod session;

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use quorate_types::{LogIndex, NodeId, parse_duration};
use tokio::time::{Instant, sleep, timeout_at};

use crate::LocalNames;
use crate::fresh::answers::Answers;
use crate::locked::locked;

/// How long a read may wait for a replica to catch up. After that, the session migrates to another
/// server or is closed.
pub(crate) const READ_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long a new session waits for each replica that it tries. With three servers, it reaches the
/// last one within a second.
pub(crate) const NEW_SESSION_WAIT_MAX: Duration = Duration::from_millis(500);
/// Delay before retrying a failed freshness check, for example while there is no Raft leader.
const RETRY: Duration = Duration::from_millis(25);

/// How recent the data that a read sees on a replica must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Freshness {
    /// No guarantee: a read sees whatever the replica has applied.
    #[default]
    None,
    /// A read sees the session's own commits. Sessions on the read-only port commit nothing, so
    /// they never wait.
    Session,
    /// A read sees every commit that was acknowledged to any client of this node's proxy.
    Node,
    /// A read sees every transaction that was accepted at least this long before the read arrived.
    /// Zero makes reads linearizable.
    Within(Duration),
}

/// The error returned when a string is not a valid [`Freshness`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid read freshness `{0}`: expected none, session, node, linearizable, or a duration \
     such as 500ms")]
pub struct FreshnessError(String);

impl FromStr for Freshness {
    type Err = FreshnessError;

    fn from_str(text: &str) -> Result<Self, FreshnessError> {
        match text.trim().to_ascii_lowercase().as_str() {
            "none" => Ok(Self::None),
            "session" => Ok(Self::Session),
            "node" => Ok(Self::Node),
            "linearizable" => Ok(Self::Within(Duration::ZERO)),
            // Require a unit: a bare number might be meant as milliseconds.
            other => parse_duration(other)
                .filter(|_| !other.ends_with(|c: char| c.is_ascii_digit()))
                .map(Self::Within)
                .ok_or_else(|| FreshnessError(text.chars().take(64).collect())),
        }
    }
}

impl Freshness {
    /// Returns whether reads at this level need a read index.
    pub(crate) fn waits(self) -> bool {
        !matches!(self, Self::None | Self::Session)
    }
}

/// Provides read indexes and replica progress to reads that wait for fresh data. Errors are
/// human-readable messages.
pub trait FreshReads: Send + Sync + 'static {
    /// Returns the freshness level of sessions that do not request one.
    fn by_default(&self) -> Freshness;

    /// Returns a Raft log index that covers every transaction accepted anywhere in the cluster
    /// before this call. Fails if no Raft leader can confirm its leadership.
    fn accepted(&self) -> BoxFuture<'_, Result<LogIndex, String>>;

    /// Waits until every transaction accepted up to the given log index is visible on the node's
    /// mysqld. Returns the highest index for which that is known to hold.
    fn shown(&self, node: NodeId, upto: LogIndex) -> BoxFuture<'_, Result<LogIndex, String>>;

    /// Returns the current version and the names of the node's views whose rows depend on the
    /// server or the session. The names are omitted if the caller already has that version.
    ///
    /// The list stays valid for sessions that are already open, because the node's gate closes them
    /// before the list grows.
    fn local_names(
        &self,
        node: NodeId,
        _known: u64,
    ) -> BoxFuture<'_, Result<(u64, Option<LocalNames>), String>> {
        ready(Err(format!("node {node} does not report its views"))).boxed()
    }
}

/// Performs the freshness waits of all sessions of one proxy, and coalesces their requests.
pub(crate) struct FreshPort {
    source: Arc<dyn FreshReads>,
    /// The commits acknowledged to the clients of this proxy.
    answers: Arc<Answers>,
    /// The shared request for a read index.
    accepted: Shared,
    /// The shared request for each replica's progress.
    shown: Mutex<BTreeMap<NodeId, Arc<Shared>>>,
    /// The cached list of server-local views of each node, with its version.
    names: Mutex<BTreeMap<NodeId, (u64, Arc<LocalNames>)>>,
}

/// A request for a log index that is sent once on behalf of all concurrent callers. The last result
/// is cached.
#[derive(Default)]
struct Shared {
    last: Mutex<Option<Answer>>,
    /// Held by the caller that is sending the request.
    turn: tokio::sync::Mutex<()>,
}

/// A log index returned by a shared request, with the data needed to decide whether it can be
/// reused.
#[derive(Clone, Copy, Debug)]
struct Answer {
    asked_at: Instant,
    upto: LogIndex,
    /// The number of commits that had been acknowledged to clients when the request was sent.
    commits: u64,
}

impl Shared {
    /// Returns the cached index if it satisfies the predicate. Otherwise sends the request and
    /// caches its result.
    async fn get(
        &self,
        will_do: impl Fn(&Answer) -> bool,
        commits: impl Fn() -> u64,
        ask: impl Future<Output = Result<LogIndex, String>>,
    ) -> Result<LogIndex, String> {
        if let Some(last) = locked(&self.last).filter(&will_do) {
            return Ok(last.upto);
        }
        // If a caller is cancelled during its request, the next one takes the lock and retries.
        let _turn = self.turn.lock().await;
        if let Some(last) = locked(&self.last).filter(&will_do) {
            return Ok(last.upto);
        }
        let (asked_at, commits) = (Instant::now(), commits());
        let upto = ask.await?;
        let answer = Answer {
            asked_at,
            upto,
            commits,
        };
        *locked(&self.last) = Some(answer);
        Ok(upto)
    }
}

impl FreshPort {
    pub(crate) fn new(source: Arc<dyn FreshReads>, answers: Arc<Answers>) -> Self {
        Self {
            source,
            answers,
            accepted: Shared::default(),
            shown: Mutex::default(),
            names: Mutex::default(),
        }
    }

    pub(crate) fn by_default(&self) -> Freshness {
        self.source.by_default()
    }

    /// Waits until `node`'s mysqld is recent enough for a read that arrives now. `connected_at` is
    /// when the session connected to that server. On timeout, the error describes the last failure.
    pub(crate) async fn wait(
        &self,
        node: NodeId,
        since: Instant,
        freshness: Freshness,
        longest: Duration,
    ) -> Result<(), String> {
        let came_at = Instant::now();
        let deadline = came_at + longest;
        let mut why = format!("no majority is reachable, or node {node} is lagging");
        let reached = async {
            loop {
                match self.reach(node, since, freshness, came_at).await {
                    Ok(()) => return,
                    Err(error) => why = error,
                }
                sleep(RETRY).await;
            }
        };
        let reached = timeout_at(deadline, reached).await;
        reached.map_err(|_| {
            format!("replica did not reach the requested read freshness within {longest:?}: {why}")
        })
    }

    /// Makes one attempt to obtain a read index and to wait for the replica to reach it.
    async fn reach(
        &self,
        node: NodeId,
        since: Instant,
        freshness: Freshness,
        came_at: Instant,
    ) -> Result<(), String> {
        let will_do = |last: &Answer| match freshness {
            Freshness::None | Freshness::Session => true,
            Freshness::Node => {
                last.asked_at >= came_at || self.answers.are_quiet_since(last.commits)
            }
            Freshness::Within(age) => last.asked_at + age >= came_at,
        };
        let commits = || self.answers.commits();
        let ask = async { self.source.accepted().await };
        let upto = self.accepted.get(will_do, commits, ask).await?;
        // A restarted or replaced server may have less data than its predecessor. All of its
        // sessions are new, so only reuse a result that was requested after this session connected.
        let will_do = |last: &Answer| last.upto >= upto && last.asked_at >= since;
        let ask = async { self.source.shown(node, upto).await };
        let server = locked(&self.shown).entry(node).or_default().clone();
        server.get(will_do, || 0, ask).await.map(drop)
    }

    /// Returns the node's server-local views. Every call asks the node whether the cached list is
    /// current.
    pub(crate) async fn local_names(&self, node: NodeId) -> Result<Arc<LocalNames>, String> {
        let known = locked(&self.names).get(&node).cloned().unwrap_or_default();
        match self.source.local_names(node, known.0).await? {
            (_, None) => Ok(known.1),
            (version, Some(names)) => {
                let names = Arc::new(names);
                locked(&self.names).insert(node, (version, names.clone()));
                Ok(names)
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
