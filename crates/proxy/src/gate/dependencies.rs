//! The parts of the node that a gate is constructed from.

use std::sync::Arc;

use quorate_net::{ClusterTls, Endpoint};
use quorate_types::NodeId;

use super::throttle::WriteThrottle;
use crate::metrics::ProxyMetrics;
use crate::{MysqldSessionControl, RoleWatch, StreamConnector};

/// A predicate that returns whether a node is a cluster member, including learners.
pub type MembershipCheck = Arc<dyn Fn(NodeId) -> bool + Send + Sync>;

/// A predicate that returns whether a node holds an open permit to clone this node's mysqld.
pub type ClonePermitCheck = Arc<dyn Fn(NodeId) -> bool + Send + Sync>;

/// The dependencies and settings needed to construct a [`Gate`](crate::Gate).
pub struct GateDependencies {
    pub net: Arc<dyn StreamConnector>,
    pub role: Arc<dyn RoleWatch>,
    pub tls: Option<ClusterTls>,
    /// This node's ID. The cluster ID is read from the view instead, because a node may learn it
    /// after startup.
    pub node: NodeId,
    pub is_member: MembershipCheck,
    pub may_clone: ClonePermitCheck,
    /// The address of this node's mysqld: a Unix socket or a loopback port.
    pub server: Endpoint,
    pub server_sessions: Arc<dyn MysqldSessionControl>,
    pub throttle: WriteThrottle,
    pub metrics: ProxyMetrics,
}
