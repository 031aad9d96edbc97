//! Handshake and grants: which connections are served, and until when.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use quorate_net::{BoxIo, Tls};
use quorate_types::{Epoch, NodeId, Rule};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::lost::{Lost, LostSessions};
use super::sessions::{Entered, Sessions};
use super::{GateParts, LOOK_AGAIN};
use crate::gate::protocol::{Hello, Purpose, Refusal, RefusalReason};
use crate::locked::locked;

/// The longest that a hello may ask the gate to wait for its node.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The server is asked to stop all statements within this time; then their sessions end anyway.
const STOPPING_MAX: Duration = Duration::from_secs(1);

type Stopping = Shared<BoxFuture<'static, ()>>;

/// The reason why a session may be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Grant {
    /// This node is primary, with a lease.
    Primary { epoch: Epoch, read_only: bool },
    /// This node is a fit replica.
    Replica,
    /// The other node has a permit to clone this server. Neither lease nor epoch matters: the
    /// recipient checks the copy against the log.
    Clone(NodeId),
}

impl Grant {
    pub(super) fn epoch(&self) -> Option<Epoch> {
        match self {
            Self::Primary { epoch, .. } => Some(*epoch),
            Self::Replica | Self::Clone(_) => None,
        }
    }
}

/// Gives and revokes grants.
///
/// It owns the numbers of open and of lost sessions, and the order to hold new ones. A connection
/// that is dropped while it waits leaves nothing behind, and neither does a crash: the next process
/// serves only after it repaired its server, or found a replica in it.
pub(super) struct Admission {
    parts: Arc<GateParts>,
    pub(super) open: Sessions<Grant>,
    /// No session begins under this epoch.
    pub(super) held: watch::Sender<Option<Epoch>>,
    lost: LostSessions,
    /// The end of what sessions of an epoch executed when it was closed by order.
    stopping: Mutex<Option<(Epoch, Stopping)>>,
    /// The last answer of [`RoleWatch::may_serve_reads`], for all sessions together.
    fit_for_reads: watch::Sender<bool>,
}

impl Admission {
    pub(super) fn new(parts: Arc<GateParts>) -> Self {
        Self {
            open: Sessions::new(),
            held: watch::Sender::default(),
            lost: LostSessions::new(parts.role.clone(), parts.server_sessions.clone()),
            stopping: Mutex::default(),
            fit_for_reads: watch::Sender::new(parts.role.may_serve_reads()),
            parts,
        }
    }

    /// Resolves when nothing waits any more for the locks of this epoch's sessions: whoever got one when its holder ends
    /// would go on without the holder's protection. The first that asks has all statements stopped.
    pub(super) async fn statements_are_stopped(&self, epoch: Epoch) {
        let stopping = {
            let mut known = locked(&self.stopping);
            match &*known {
                Some((of, stopping)) if *of == epoch => stopping.clone(),
                _ => {
                    let sessions = self.parts.server_sessions.clone();
                    let stop = async move { sessions.stop_statements().await };
                    known.insert((epoch, stop.boxed().shared())).1.clone()
                }
            }
        };
        let _ = timeout(STOPPING_MAX, stopping).await;
    }

    /// Lets a connection in, after the wait that its hello allows.
    pub(super) async fn admit(&self, hello: &Hello) -> Result<Entered<Grant>, Refusal> {
        self.check(hello)?;
        let wait = Duration::from_millis(hello.wait_ms.into()).min(WAIT_MAX);
        let granted = timeout(wait, self.granted(hello)).await;
        granted.map_err(|_| self.not_serving(hello))
    }

    /// Whether the hello comes from a member and is meant for this node.
    fn check(&self, hello: &Hello) -> Result<(), Refusal> {
        let node = self.parts.node;
        let cluster = self.parts.role.view().borrow().cluster;
        let (reason, text) = if cluster != Some(hello.cluster) {
            let text = format!("node {node} is not of cluster {}", hello.cluster);
            (RefusalReason::WrongCluster, text)
        } else if hello.to != node {
            let text = format!("this is node {node}, not node {}", hello.to);
            (RefusalReason::WrongNode, text)
        } else if !(self.parts.is_member)(hello.from) {
            let text = format!("node {} is not a member of the cluster", hello.from);
            (RefusalReason::NotAMember, text)
        } else {
            return Ok(());
        };
        Err(Refusal { reason, text })
    }

    fn not_serving(&self, hello: &Hello) -> Refusal {
        let (node, from) = (self.parts.node, hello.from);
        let serves = self.parts.role.serving().borrow().is_some();
        let text = match hello.purpose {
            Purpose::ReadWrite if serves && self.lost.by_epoch.count(|_| true) > 0 => {
                format!("node {node} waits for commits of sessions that were lost with its lease")
            }
            Purpose::ReadWrite => format!("node {node} is not a primary with a lease"),
            Purpose::ReadOnly | Purpose::Reads => {
                format!("node {node} is neither a fit replica nor a primary with a lease")
            }
            Purpose::Clone => {
                format!("no permit is open by which node {from} may clone node {node}")
            }
        };
        Refusal {
            reason: RefusalReason::NotServing,
            text,
        }
    }

    /// Resolves when the connection may be served.
    async fn granted(&self, hello: &Hello) -> Entered<Grant> {
        let mut serving = self.parts.role.serving();
        let mut held = self.held.subscribe();
        let mut lost = self.lost.by_epoch.numbers();
        loop {
            serving.mark_unchanged();
            held.mark_unchanged();
            lost.mark_unchanged();
            if let Some(entered) = self.enter(hello) {
                return entered;
            }
            tokio::select! {
                _ = serving.changed() => {}
                _ = held.changed() => {}
                _ = lost.changed() => {}
                () = sleep(LOOK_AGAIN) => {}
            }
        }
    }

    /// Lets a connection in if there is a grant for its purpose now.
    fn enter(&self, hello: &Hello) -> Option<Entered<Grant>> {
        let role = &self.parts.role;
        if hello.purpose == Purpose::Clone {
            let grant = Grant::Clone(hello.from);
            return self.holds(grant).then(|| self.open.enter(grant));
        }
        let read_only = matches!(hello.purpose, Purpose::ReadOnly | Purpose::Reads);
        if read_only && self.holds(Grant::Replica) {
            self.note_fitness(true);
            return Some(self.open.enter(Grant::Replica));
        }
        let serving = role.serving();
        let epoch = (*serving.borrow())?;
        if *self.held.borrow() == Some(epoch) {
            return None;
        }
        let grant = Grant::Primary { epoch, read_only };
        // Counted before the second look: a gate that closes after it waits for this session.
        let entered = self.open.enter(grant);
        let still = *serving.borrow() == Some(epoch);
        if !still || !self.holds(grant) {
            return None;
        }
        // Read after the lease: sessions that were lost with it are counted by now.
        let must_wait = self.lost.by_epoch.count(|lost| *lost == epoch) > 0;
        (!must_wait || !Rule::LostSessionsEndFirst.holds()).then_some(entered)
    }

    /// Whether the session may go on now. Cheap enough to be asked for each chunk.
    pub(super) fn holds(&self, grant: Grant) -> bool {
        let parts = &self.parts;
        match grant {
            Grant::Primary { epoch, .. } => parts.role.may_serve(epoch, parts.net.since_boot()),
            Grant::Replica => parts.role.may_serve_reads(),
            Grant::Clone(recipient) => (parts.may_clone)(recipient),
        }
    }

    /// Resolves when the grant is over. The session is lost if only its lease ended.
    pub(super) async fn revoked(&self, grant: Grant) -> Option<Lost<'_>> {
        match grant {
            Grant::Primary { epoch, .. } => {
                let mut opened = self.parts.role.opened();
                tokio::select! {
                    _ = opened.wait_for(|opened| *opened != Some(epoch)) => None,
                    lost = self.lost.lease_stays_away(epoch) => Some(lost),
                }
            }
            Grant::Replica => {
                let mut fit = self.fit_for_reads.subscribe();
                let _ = fit.wait_for(|fit| !fit).await;
                None
            }
            Grant::Clone(_) => {
                while self.holds(grant) {
                    sleep(LOOK_AGAIN).await;
                }
                None
            }
        }
    }

    /// Asks for all sessions of readers whether they may go on, until dropped.
    pub(super) async fn watch_reads(&self) {
        loop {
            self.note_fitness(self.holds(Grant::Replica));
            sleep(LOOK_AGAIN).await;
        }
    }

    fn note_fitness(&self, fit: bool) {
        self.fit_for_reads
            .send_if_modified(|known| std::mem::replace(known, fit) != fit);
    }
}

/// TLS and the hello. A stranger gets no answer.
pub(super) async fn greet(io: BoxIo, tls: Option<Tls>) -> Option<(BoxIo, Hello)> {
    let (mut client, certificate) = match tls {
        Some(tls) => match tls.accept(io).await {
            Ok((client, certificate)) => (client, Some(certificate)),
            Err(error) => {
                tracing::info!(%error, "refused a connection to the gate: TLS");
                return None;
            }
        },
        None => (io, None),
    };
    let hello = match Hello::read(&mut client).await {
        Ok(hello) => hello,
        Err(error) => {
            tracing::info!(%error, "refused a connection to the gate");
            return None;
        }
    };
    if certificate.is_some_and(|certificate| !certificate.is_node(hello.from)) {
        tracing::info!(from = %hello.from, "refused a connection to the gate: the certificate is another node's");
        return None;
    }
    Some((client, hello))
}
