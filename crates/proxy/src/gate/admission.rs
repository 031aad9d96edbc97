//! Admission control at the gate: decides which connections are served, and for how long.

use std::sync::Arc;
use std::time::Duration;

use quorate_net::{BoxIo, ClusterTls};
use quorate_types::{Epoch, NodeId, Rule, error_chain};
use tokio::sync::Notify;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::dependencies::GateDependencies;
use super::orphans::{OrphanedSessionGuard, OrphanedSessions, POLL_INTERVAL};
use super::session_counts::{SessionCountGuard, SessionCounts};
use crate::gate::protocol::{
    ConnectionRejectionReason, GateConnectionRejection, GateHandshakeRequest, RequestedSessionKind,
};

/// Upper limit on how long a handshake request may ask the gate to wait until its node can serve.
const MAX_ADMISSION_WAIT: Duration = Duration::from_secs(30);

/// The basis on which the gate serves a session. The session is closed when the grant no longer
/// holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum AdmittedSessionKind {
    /// This node is the primary and holds the lease.
    Primary { epoch: Epoch, read_only: bool },
    /// This node is a healthy replica.
    Replica,
    /// The given node holds a permit to clone this server. No lease or epoch is required, because
    /// the recipient validates the copy against the Raft log.
    Clone(NodeId),
}

impl AdmittedSessionKind {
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
pub(super) struct AdmissionControl {
    parts: Arc<GateDependencies>,
    pub(super) open: SessionCounts<AdmittedSessionKind>,
    /// The epoch in which no new sessions are admitted, set during a switchover.
    pub(super) paused_epoch: watch::Sender<Option<Epoch>>,
    orphans: OrphanedSessions,
    /// The latest result of [`RoleWatch::may_serve_reads`], shared by all sessions.
    can_serve_reads: watch::Sender<bool>,
    new_reader: Notify,
}

impl AdmissionControl {
    pub(super) fn new(parts: Arc<GateDependencies>) -> Self {
        Self {
            open: SessionCounts::new(),
            paused_epoch: watch::Sender::default(),
            orphans: OrphanedSessions::new(parts.role.clone(), parts.server_sessions.clone()),
            new_reader: Notify::new(),
            can_serve_reads: watch::Sender::new(parts.role.may_serve_reads()),
            parts,
        }
    }

    /// Admits a connection, waiting for a grant for as long as its handshake request allows.
    pub(super) async fn admit(
        &self,
        hello: &GateHandshakeRequest,
    ) -> Result<SessionCountGuard<AdmittedSessionKind>, GateConnectionRejection> {
        self.check_identity(hello)?;
        let wait = Duration::from_millis(hello.wait_ms.into()).min(MAX_ADMISSION_WAIT);
        let result = timeout(wait, self.wait_for_grant(hello)).await;
        result.map_err(|_| self.not_serving(hello))
    }

    /// Checks that the request comes from a cluster member and is addressed to this node.
    fn check_identity(&self, hello: &GateHandshakeRequest) -> Result<(), GateConnectionRejection> {
        let node = self.parts.node;
        let cluster = self.parts.role.view().borrow().cluster;
        let (reason, text) = if cluster != Some(hello.cluster) {
            let text = format!("node {node} does not belong to cluster {}", hello.cluster);
            (ConnectionRejectionReason::WrongCluster, text)
        } else if hello.to != node {
            let text = format!("connected to node {node} instead of node {}", hello.to);
            (ConnectionRejectionReason::WrongNode, text)
        } else if !self.parts.peers.is_member(hello.from) {
            let text = format!("node {} is not a member of the cluster", hello.from);
            (ConnectionRejectionReason::NotAMember, text)
        } else {
            return Ok(());
        };
        Err(GateConnectionRejection { reason, text })
    }

    /// Builds the refusal for a connection that got no grant in time.
    fn not_serving(&self, hello: &GateHandshakeRequest) -> GateConnectionRejection {
        let (node, from) = (self.parts.node, hello.from);
        let serves = self.parts.role.serving_epoch().borrow().is_some();
        let text = match hello.purpose {
            RequestedSessionKind::ReadWrite
            | RequestedSessionKind::Migration
            | RequestedSessionKind::Administrator
                if serves && self.orphans.by_epoch.count(|_| true) > 0 =>
            {
                format!(
                    "node {node} is waiting for the commits of sessions that were closed when \
                     its lease expired"
                )
            }
            RequestedSessionKind::ReadWrite
            | RequestedSessionKind::Migration
            | RequestedSessionKind::Administrator => {
                format!("node {node} is not the primary or does not hold the lease")
            }
            RequestedSessionKind::ReadOnly | RequestedSessionKind::SplitReads => {
                format!(
                    "node {node} is neither a healthy replica nor a primary that holds the lease"
                )
            }
            RequestedSessionKind::Clone => {
                format!("node {from} has no permit to clone node {node}")
            }
        };
        GateConnectionRejection {
            reason: ConnectionRejectionReason::NotServing,
            text,
        }
    }

    /// Waits until the connection can be admitted.
    async fn wait_for_grant(
        &self,
        hello: &GateHandshakeRequest,
    ) -> SessionCountGuard<AdmittedSessionKind> {
        let mut serving = self.parts.role.serving_epoch();
        let mut paused_epoch = self.paused_epoch.subscribe();
        let mut orphans = self.orphans.by_epoch.subscribe();
        loop {
            serving.mark_unchanged();
            paused_epoch.mark_unchanged();
            orphans.mark_unchanged();
            if let Some(guard) = self.try_admit(hello) {
                return guard;
            }
            tokio::select! {
                _ = serving.changed() => {}
                _ = paused_epoch.changed() => {}
                _ = orphans.changed() => {}
                () = sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// Admits the connection if a grant for its purpose is available right now.
    fn try_admit(
        &self,
        hello: &GateHandshakeRequest,
    ) -> Option<SessionCountGuard<AdmittedSessionKind>> {
        let role = &self.parts.role;
        if hello.purpose == RequestedSessionKind::Clone {
            let grant = AdmittedSessionKind::Clone(hello.from);
            return self.is_valid(grant).then(|| self.open.register(grant));
        }
        let read_only = matches!(
            hello.purpose,
            RequestedSessionKind::ReadOnly | RequestedSessionKind::SplitReads
        );
        if read_only && role.is_stopping() {
            return None;
        }
        if read_only && self.is_valid(AdmittedSessionKind::Replica) {
            self.set_can_serve_reads(true);
            return Some(self.open.register(AdmittedSessionKind::Replica));
        }
        let serving = role.serving_epoch();
        let epoch = (*serving.borrow())?;
        if *self.paused_epoch.borrow() == Some(epoch) {
            return None;
        }
        let grant = AdmittedSessionKind::Primary { epoch, read_only };
        // Count the session before rechecking the epoch, so that a gate that closes afterwards
        // waits for it.
        let guard = self.open.register(grant);
        let is_still_serving = *serving.borrow() == Some(epoch);
        if !is_still_serving || !self.is_valid(grant) {
            return None;
        }
        // Read this after the lease check: by now, the sessions orphaned by a lease expiry have
        // been counted.
        let must_wait = self
            .orphans
            .by_epoch
            .count(|orphan_epoch| *orphan_epoch == epoch)
            > 0;
        (!must_wait || !Rule::LostSessionsEndFirst.holds()).then_some(guard)
    }

    /// Returns whether the grant is valid right now. Cheap enough to call for every chunk.
    pub(super) fn is_valid(&self, grant: AdmittedSessionKind) -> bool {
        let parts = &self.parts;
        match grant {
            AdmittedSessionKind::Primary { epoch, .. } => {
                parts.role.may_serve(epoch, parts.net.since_boot())
            }
            AdmittedSessionKind::Replica => parts.role.may_serve_reads(),
            AdmittedSessionKind::Clone(recipient) => parts.peers.may_clone(recipient),
        }
    }

    /// Waits until the grant is revoked. Returns an orphan guard if the cause is an expired lease,
    /// because the epoch may then resume.
    pub(super) async fn wait_for_revocation(
        &self,
        grant: AdmittedSessionKind,
    ) -> Option<OrphanedSessionGuard<'_>> {
        match grant {
            AdmittedSessionKind::Primary { epoch, .. } => {
                let mut opened = self.parts.role.opened_epoch();
                tokio::select! {
                    _ = opened.wait_for(|opened| *opened != Some(epoch)) => None,
                    orphan = self.orphans.wait_for_lease_loss(epoch) => Some(orphan),
                }
            }
            AdmittedSessionKind::Replica => {
                let mut is_healthy = self.can_serve_reads.subscribe();
                self.new_reader.notify_one();
                let _ = is_healthy.wait_for(|is_healthy| !is_healthy).await;
                None
            }
            AdmittedSessionKind::Clone(_) => {
                while self.is_valid(grant) {
                    sleep(POLL_INTERVAL).await;
                }
                None
            }
        }
    }

    /// Polls whether this node may serve reads, on behalf of all replica sessions, until the future
    /// is dropped.
    pub(super) async fn poll_read_health(&self) {
        loop {
            if self.can_serve_reads.is_closed() {
                self.new_reader.notified().await;
            }
            self.set_can_serve_reads(self.is_valid(AdmittedSessionKind::Replica));
            sleep(POLL_INTERVAL).await;
        }
    }

    fn set_can_serve_reads(&self, is_healthy: bool) {
        self.can_serve_reads
            .send_if_modified(|current| std::mem::replace(current, is_healthy) != is_healthy);
    }
}

/// Performs the TLS handshake and reads the proxy's handshake request. Returns `None`, without
/// replying, if the peer fails authentication or violates the protocol.
pub(super) async fn accept_handshake(
    io: BoxIo,
    tls: Option<ClusterTls>,
) -> Option<(BoxIo, GateHandshakeRequest)> {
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
    let hello = match GateHandshakeRequest::read(&mut client).await {
        Ok(hello) => hello,
        Err(error) => {
            let error = error_chain(&error);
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
