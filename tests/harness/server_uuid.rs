//! Reads the `server_uuid` of a node's mysqld.

use std::time::Duration;

use quorate_types::NodeId;

use crate::{Cluster, SqlClient, eventually};

/// The timeout for a node to record its server's UUID in the Raft log. The node first reads the
/// UUID twice, 0.2 s apart, and the cluster may have no leader for a while.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(10);

impl Cluster {
    /// Returns the `server_uuid` that a node's mysqld reports.
    ///
    /// # Panics
    /// If the server is unreachable.
    pub async fn server_uuid(&self, node: NodeId) -> String {
        let session = SqlClient::connect_root(&self.node(node).socket()).await;
        let mut sql = session.expect("failed to connect as root");
        let uuid = sql.value("SELECT @@GLOBAL.server_uuid").await;
        uuid.expect("failed to read the server UUID")
    }

    /// Waits until the node's Raft log contains the UUID of its server, and returns the UUID. A
    /// clone preserves the UUID only after that.
    ///
    /// # Panics
    /// If the UUID is not registered in time.
    pub async fn registered_uuid(&self, node: NodeId) -> String {
        let uuid = self.server_uuid(node).await;
        let mut list = Err(String::new());
        let registered = eventually(REGISTRATION_TIMEOUT, async || {
            list = self.run_command(node, &["members", "list"]).await;
            list.as_ref().is_ok_and(|list| list.contains(&uuid))
        });
        let registered = registered.await;
        assert!(
            registered,
            "timed out waiting for node {node} to register server UUID {uuid}: {list:?}"
        );
        uuid
    }
}
