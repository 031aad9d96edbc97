//! The parts of the node that a gate is constructed from.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_net::{ClusterTls, Endpoint};
use quorate_types::NodeId;
use tokio::time::Instant;

use super::throttle::WriteThrottle;
use crate::metrics::ProxyMetrics;
use crate::{MysqldSessionControl, RoleWatch, StreamConnector};

/// Decides which nodes may use this node's gate.
pub trait PeerPermissions: Send + Sync + 'static {
    /// Returns whether a node is a cluster member, including learners.
    fn is_member(&self, node: NodeId) -> bool;

    /// Returns whether a node holds an open permit to clone this node's mysqld.
    fn may_clone(&self, node: NodeId) -> bool;
}

/// The times of the latest messages from another node. Any change shows that the node is alive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LastPeerContact {
    pub status_report: Option<Instant>,
    /// The boot time of the last heartbeat that the node acknowledged. Only a Raft leader has one.
    pub heartbeat: Option<Duration>,
}

/// Reports the messages that this node receives from other nodes outside the gate.
pub trait PeerContacts: Send + Sync + 'static {
    fn last_contact(&self, node: NodeId) -> LastPeerContact;

    /// Returns whether the latest attempt to connect to the node failed.
    fn is_down(&self, node: NodeId) -> bool;
}

/// Lists the accounts of this node's mysqld.
pub trait AccountLister: Send + Sync + 'static {
    /// Returns the user name and host of every account, including locked ones, as of some time after
    /// the call. Fails if mysqld also matches hosts by name. Cancellation safe.
    fn list_accounts(&self) -> BoxFuture<'_, std::io::Result<Vec<(String, String)>>>;

    /// Returns `None` while the accounts may be changing.
    fn version(&self) -> Option<crate::AccountsVersion> {
        None
    }
}

/// How a gate applies the host part of accounts to clients.
pub struct GateHostSettings {
    /// Whether host restrictions are enforced even if the client's proxy does not request it.
    pub is_enforced: bool,
    /// Whether the machine is set up for connecting to mysqld from other machines' addresses.
    pub is_transparent: bool,
    /// The IPv6 loopback address of this node's mysqld, if it has one.
    pub server_ipv6: Option<Endpoint>,
    pub accounts: Arc<dyn AccountLister>,
}

/// The dependencies and settings needed to construct a [`Gate`](crate::Gate).
pub struct GateDependencies {
    pub net: Arc<dyn StreamConnector>,
    pub role: Arc<dyn RoleWatch>,
    pub tls: Option<ClusterTls>,
    /// This node's ID. The cluster ID is read from the view instead, because a node may learn it
    /// after startup.
    pub node: NodeId,
    pub peers: Arc<dyn PeerPermissions>,
    pub peer_contacts: Arc<dyn PeerContacts>,
    /// How long another node may be silent before the sessions of its clients are closed.
    pub peer_silence_timeout: Duration,
    /// The address of this node's mysqld: a Unix socket or a loopback port.
    pub server: Endpoint,
    pub hosts: GateHostSettings,
    pub server_sessions: Arc<dyn MysqldSessionControl>,
    pub throttle: WriteThrottle,
    pub metrics: ProxyMetrics,
}
