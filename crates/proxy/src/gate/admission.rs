//! Admission control at the gate: decides which connections are served, and for how long.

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

/// Upper limit on how long a handshake request may ask the gate to wait until its node can serve.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// How long to wait for mysqld to kill all statements when the gate closes. After that, sessions
/// are closed anyway.
const STOPPING_MAX: Duration = Duration::from_secs(1);

type Stopping = Shared<BoxFuture<'static, ()>>;

/// The basis on which the gate serves a session. The session is closed when the grant no longer
/// holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Grant {
    /// This node is the primary and holds the lease.
    Primary { epoch: Epoch, read_only: bool },
    /// This node is a healthy replica.
    Replica,
    /// The given node holds a permit to clone this server. No lease or epoch is required, because
    /// the recipient validates the copy against the Raft log.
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

/// Issues and revokes the grants under which the gate serves sessions.
///
/// Owns the counts of open and orphaned sessions, and the pause on new sessions. A connection that
/// is dropped while it waits leaves no state behind. Neither does a crash: the next process serves
/// only after it has repaired its mysqld or found it running as a replica.
pub(super) struct Admission {
    parts: Arc<GateParts>,
    pub(super) open: Sessions<Grant>,
    /// The epoch in which no new sessions are admitted, set during a switchover.
    pub(super) held: watch::Sender<Option<Epoch>>,
    lost: LostSessions,
    /// The shared future that kills all running statements after the node has closed the gate for
    /// this epoch.
    stopping: Mutex<Option<(Epoch, Stopping)>>,
    /// The latest result of [`RoleWatch::may_serve_reads`], shared by all sessions.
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

    /// Waits until the running statements of this epoch's sessions have been killed. The first
    /// caller starts killing them.
    ///
    /// This must happen before any backend connection is closed. Otherwise a statement waiting for
    /// a lock would acquire it when the holder's session closes, and run without the protection
    /// that the lock was meant to give.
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

    /// Admits a connection, waiting for a grant for as long as its handshake request allows.
    pub(super) async fn admit(&self, hello: &Hello) -> Result<Entered<Grant>, Refusal> {
        self.check(hello)?;
        let wait = Duration::from_millis(hello.wait_ms.into()).min(WAIT_MAX);
        let granted = timeout(wait, self.granted(hello)).await;
        granted.map_err(|_| self.not_serving(hello))
    }

    /// Checks that the request comes from a cluster member and is addressed to this node.
    fn check(&self, hello: &Hello) -> Result<(), Refusal> {
        let node = self.parts.node;
        let cluster = self.parts.role.view().borrow().cluster;
        let (reason, text) = if cluster != Some(hello.cluster) {
            let text = format!("node {node} does not belong to cluster {}", hello.cluster);
            (RefusalReason::WrongCluster, text)
        } else if hello.to != node {
            let text = format!("connected to node {node} instead of node {}", hello.to);
            (RefusalReason::WrongNode, text)
        } else if !(self.parts.is_member)(hello.from) {
            let text = format!("node {} is not a member of the cluster", hello.from);
            (RefusalReason::NotAMember, text)
        } else {
            return Ok(());
        };
        Err(Refusal { reason, text })
    }

    /// Builds the refusal for a connection that got no grant in time.
    fn not_serving(&self, hello: &Hello) -> Refusal {
        let (node, from) = (self.parts.node, hello.from);
        let serves = self.parts.role.serving().borrow().is_some();
        let text = match hello.purpose {
            Purpose::ReadWrite if serves && self.lost.by_epoch.count(|_| true) > 0 => {
                format!("node {node} is waiting for the commits of sessions that were closed when \
                     its lease expired")
            }
            Purpose::ReadWrite => format!("node {node} is not the primary or does not hold the lease"),
            Purpose::ReadOnly | Purpose::Reads => {
                format!("node {node} is neither a healthy replica nor a primary that holds the lease")
            }
            Purpose::Clone => {
                format!("node {from} has no permit to clone node {node}")
            }
        };
        Refusal {
            reason: RefusalReason::NotServing,
            text,
        }
    }

    /// Waits until the connection can be admitted.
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

    /// Admits the connection if a grant for its purpose is available right now.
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
        // Count the session before rechecking the epoch, so that a gate that closes afterwards
        // waits for it.
        let entered = self.open.enter(grant);
        let still = *serving.borrow() == Some(epoch);
        if !still || !self.holds(grant) {
            return None;
        }
        // Read this after the lease check: by now, the sessions orphaned by a lease expiry have
        // been counted.
        let must_wait = self.lost.by_epoch.count(|lost| *lost == epoch) > 0;
        (!must_wait || !Rule::LostSessionsEndFirst.holds()).then_some(entered)
    }

    /// Returns whether the grant is valid right now. Cheap enough to call for every chunk.
    pub(super) fn holds(&self, grant: Grant) -> bool {
        let parts = &self.parts;
        match grant {
            Grant::Primary { epoch, .. } => parts.role.may_serve(epoch, parts.net.since_boot()),
            Grant::Replica => parts.role.may_serve_reads(),
            Grant::Clone(recipient) => (parts.may_clone)(recipient),
        }
    }

    /// Waits until the grant is revoked. Returns an orphan guard if the cause is an expired lease,
    /// because the epoch may then resume.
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

    /// Polls whether this node may serve reads, on behalf of all replica sessions, until the future
    /// is dropped.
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

/// Performs the TLS handshake and reads the proxy's handshake request. Returns `None`, without
/// replying, if the peer fails authentication or violates the protocol.
pub(super) async fn greet(io: BoxIo, tls: Option<Tls>) -> Option<(BoxIo, Hello)> {
    let (mut client, certificate) = match tls {
        Some(tls) => match tls.accept(io).await {
            Ok((client, certificate)) => (client, Some(certificate)),
            Err(error) => {
                tracing::info!(%error, "gate rejected connection: TLS handshake failed");
                return None;
            }
        },
        None => (io, None),
    };
    let hello = match Hello::read(&mut client).await {
        Ok(hello) => hello,
        Err(error) => {
            tracing::info!(%error, "gate rejected connection: failed to read handshake request");
            return None;
        }
    };
    if certificate.is_some_and(|certificate| !certificate.is_node(hello.from)) {
        tracing::info!(from = %hello.from, "gate rejected connection: certificate belongs to a \
             different node");
        return None;
    }
    Some((client, hello))
}
