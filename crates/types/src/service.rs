//! A node's report on its ability to commit and to serve clients.

/// A node whose disk has recently kept a sync waiting this long would be no better as the primary.
const DISK_WAIT_MAX_MS: u64 = 500;

/// A disk is much slower than another if its syncs typically take this long, and [`SLOW_FACTOR`] times as long.
const SLOW_SYNC_US: u64 = 80_000;
const SLOW_FACTOR: u64 = 10;

/// Whether commits and logins complete on a node, and the resources that they depend on.
///
/// This is separate from [`NodeView::healthy`](crate::NodeView::healthy), because restarting a node helps against none
/// of these problems. An older version reports the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceHealth {
    /// The node's port for standalone proxies, or 0.
    pub proxy_port: u32,
    /// The address of the node's read-write port for applications. Empty if the node does not report it.
    pub read_write_address: String,
    /// The human-readable reason why commits cannot complete on this node. Empty if they can.
    pub commit_problem: String,
    /// The human-readable reason why the node's server admits no new client. Empty if it does.
    pub login_problem: String,
    /// The median duration of the recent syncs on the slower of the node's disks, in microseconds. 0 if unknown.
    pub disk_sync_us: u64,
    /// The duration of the longest recent sync, including one that has not finished, in milliseconds.
    pub disk_wait_ms: u64,
    /// The free space on the fuller of the node's disks.
    pub disk_free_bytes: Option<u64>,
    /// The number of client connections to the node's server.
    pub connections: u64,
    /// The number of connections that clients may use. 0 if unknown.
    pub connections_max: u64,
    pub warnings: Vec<NodeWarning>,
}

/// A problem that needs an operator, but does not make the node unhealthy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeWarning {
    /// A stable name. It is text, because a newer node may report kinds that this one does not know.
    pub kind: String,
    pub text: String,
}

impl ServiceHealth {
    /// Returns whether the node could commit without delay if it were the primary.
    #[must_use]
    pub fn can_commit(&self) -> bool {
        self.commit_problem.is_empty() && !self.has_slow_sync()
    }

    #[must_use]
    pub fn has_slow_sync(&self) -> bool {
        self.disk_wait_ms >= DISK_WAIT_MAX_MS
    }

    /// Returns whether this node's disk is much slower than one whose syncs take `other_us`.
    #[must_use]
    pub fn syncs_much_slower_than(&self, other_us: u64) -> bool {
        self.disk_sync_us >= SLOW_SYNC_US.max(other_us.saturating_mul(SLOW_FACTOR))
    }

    #[must_use]
    pub fn admits_clients(&self) -> bool {
        self.login_problem.is_empty()
    }
}
