//! Reads that are as new as their session asks (protocol 6): what can be asked for, and the waits that reads
//! share.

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

/// How long a read may wait. Then its session ends, and the next one finds another server.
pub(crate) const READ_WAIT_MAX: Duration = Duration::from_secs(1);
/// The same for each replica that a new session tries: of three servers it reaches the last in a second.
pub(crate) const NEW_SESSION_WAIT_MAX: Duration = Duration::from_millis(500);
/// Without a leader, until it is asked for again.
const RETRY: Duration = Duration::from_millis(25);

/// How new the data are that a read on a replica sees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Freshness {
    /// They are as the replica has them.
    #[default]
    None,
    /// They have the session's own commits. One of the read-only port has none, so nothing waits.
    Session,
    /// They have all that any session of this node's ports got an OK for.
    Node,
    /// They have all that was accepted so long before the read came. Zero is linearizable.
    Within(Duration),
}

/// Why a text is no [`Freshness`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is unknown: say none, session, node, linearizable, or a time such as 500ms")]
pub struct FreshnessError(String);

impl FromStr for Freshness {
    type Err = FreshnessError;

    fn from_str(text: &str) -> Result<Self, FreshnessError> {
        match text.trim().to_ascii_lowercase().as_str() {
            "none" => Ok(Self::None),
            "session" => Ok(Self::Session),
            "node" => Ok(Self::Node),
            "linearizable" => Ok(Self::Within(Duration::ZERO)),
            // A number alone may be meant in milliseconds.
            other => parse_duration(other)
                .filter(|_| !other.ends_with(|c: char| c.is_ascii_digit()))
                .map(Self::Within)
                .ok_or_else(|| FreshnessError(text.chars().take(64).collect())),
        }
    }
}

impl Freshness {
    pub(crate) fn waits(self) -> bool {
        !matches!(self, Self::None | Self::Session)
    }
}

/// What the log and the servers say, for reads that wait. Errors are for people.
pub trait FreshReads: Send + Sync + 'static {
    /// What sessions get that ask for nothing.
    fn by_default(&self) -> Freshness;

    /// An entry of the log up to which is all that was accepted, anywhere, when this was called. Fails while no
    /// leader proves that it leads.
    fn accepted(&self) -> BoxFuture<'_, Result<LogIndex, String>>;

    /// Resolves when a node's server shows all that was accepted up to this entry; gives the last entry for
    /// which that is true.
    fn shown(&self, node: NodeId, upto: LogIndex) -> BoxFuture<'_, Result<LogIndex, String>>;

    /// Names that do not mean the same at a node's server as elsewhere, with the number of their version; no names if
    /// that version is `known`. They hold for sessions that are open: the node's gate ends these before there are more.
    fn local_names(
        &self,
        node: NodeId,
        _known: u64,
    ) -> BoxFuture<'_, Result<(u64, Option<LocalNames>), String>> {
        ready(Err(format!("node {node} does not tell its views"))).boxed()
    }
}

/// The reads of one node's read-only port that wait.
pub(crate) struct FreshPort {
    source: Arc<dyn FreshReads>,
    /// What this node's sessions were told.
    answers: Arc<Answers>,
    accepted: Shared,
    shown: Mutex<BTreeMap<NodeId, Arc<Shared>>>,
    names: Mutex<BTreeMap<NodeId, (u64, Arc<LocalNames>)>>,
}

/// A question that is asked once for all who wait meanwhile.
#[derive(Default)]
struct Shared {
    last: Mutex<Option<Answer>>,
    /// Whoever asks holds it.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy, Debug)]
struct Answer {
    asked_at: Instant,
    upto: LogIndex,
    /// Commits that clients had been told of when it was asked.
    commits: u64,
}

impl Shared {
    /// An answer that will do: the last one, or a new one.
    async fn get(
        &self,
        will_do: impl Fn(&Answer) -> bool,
        commits: impl Fn() -> u64,
        ask: impl Future<Output = Result<LogIndex, String>>,
    ) -> Result<LogIndex, String> {
        if let Some(last) = locked(&self.last).filter(&will_do) {
            return Ok(last.upto);
        }
        // Whoever is dropped while it asks leaves the turn to the next.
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

    /// Resolves when `node`'s server, to which a session has been open since then, shows what a read that
    /// comes now asks for; else tells why it does not.
    pub(crate) async fn wait(
        &self,
        node: NodeId,
        since: Instant,
        freshness: Freshness,
        longest: Duration,
    ) -> Result<(), String> {
        let came_at = Instant::now();
        let deadline = came_at + longest;
        let mut why = format!("no majority answers, or node {node} lags");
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
            format!("no data as new as this session asks for within {longest:?}: {why}")
        })
    }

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
        // A server that was replaced may show less than the last one did: its sessions are new.
        let will_do = |last: &Answer| last.upto >= upto && last.asked_at >= since;
        let ask = async { self.source.shown(node, upto).await };
        let server = locked(&self.shown).entry(node).or_default().clone();
        server.get(will_do, || 0, ask).await.map(drop)
    }

    /// The node is asked each time.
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
