//! Queries a cluster through a list of node addresses, and selects the source node for a backup.

use anyhow::{Context, bail, ensure};
use quorate_net::Endpoint;
use quorate_wire::status_json::{NodeJson, RaftRoleJson, StatusJson};
use quorate_wire::v1::MembersRequest;

use crate::cluster::address::{NodeAddressArgs, parse_node_address};
use crate::cluster::{admin, status};

/// The `--addr` and `--certs` arguments of commands that accept several node addresses.
#[derive(Clone, Debug, clap::Args)]
pub struct NodeListArgs {
    /// Comma-separated gRPC addresses of nodes. The first reachable node is queried for the other
    /// members. If the command needs a node, the default comes from QUORATE_ADDR, the client config
    /// file, this machine's node, or the running demo.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', value_parser = parse_node_address)]
    pub addr: Vec<Endpoint>,
    /// For a cluster with TLS: a directory with ca.pem and the certificate and key of either a node
    /// (node-N.pem, node-N-key.pem) or an administrator (admin.pem, admin-key.pem). A node's config
    /// file also works.
    #[arg(long, value_name = "DIR")]
    pub certs: Option<std::path::PathBuf>,
}

/// The cluster status as reported by the first reachable node.
pub struct ClusterStatusResponse {
    /// The node that reported the status.
    pub responder: NodeAddressArgs,
    pub status: StatusJson,
}

impl NodeListArgs {
    pub fn addresses(&self) -> impl Iterator<Item = NodeAddressArgs> {
        self.addr.iter().map(|addr| NodeAddressArgs {
            addr: addr.clone(),
            certs: self.certs.clone(),
        })
    }

    /// Fetches the status from the first node that is reachable and belongs to a cluster.
    pub async fn fetch_status(&self) -> anyhow::Result<ClusterStatusResponse> {
        let mut errors = Vec::new();
        for responder in self.addresses() {
            match status::fetch(&responder).await {
                Ok(status) if !status.cluster.is_empty() => {
                    return Ok(ClusterStatusResponse { responder, status });
                }
                Ok(_) => errors.push(format!("{} has not joined a cluster yet", responder.addr)),
                Err(error) => errors.push(format!("{error:#}")),
            }
        }
        bail!("no node returned the cluster status: {}", errors.join("; "))
    }
}

impl ClusterStatusResponse {
    /// Returns the ID of the node to take a backup from: `requested` if given, otherwise the node
    /// where a backup has the least impact.
    ///
    /// That is a healthy replica with no mismatch and no pending consistency check, preferring
    /// learners and then the least lag. The primary is chosen only if it is the only server.
    pub fn choose_backup_source(&self, requested: Option<u64>) -> anyhow::Result<u64> {
        let nodes = &self.status.nodes;
        if let Some(requested) = requested {
            let known = nodes.iter().any(|node| node.id == requested);
            ensure!(known, "the cluster has no node {requested}");
            return Ok(requested);
        }
        let replicas = nodes
            .iter()
            .filter(|node| node.healthy && node.role == "replica")
            .filter(|node| node.differs.is_empty() && !node.not_compared);
        let cost = |node: &&NodeJson| {
            let is_last_resort = node.drained || node.reporting && node.lag_ms > 1000;
            (
                is_last_resort,
                node.raft != RaftRoleJson::Learner,
                node.lag_transactions,
            )
        };
        if let Some(replica) = replicas.min_by_key(cost) {
            return Ok(replica.id);
        }
        let servers = nodes.iter().filter(|node| node.role != "witness").count();
        match nodes.iter().find(|node| node.role == "primary") {
            Some(primary) if servers == 1 => Ok(primary.id),
            Some(primary) => bail!(
                "no replica is both healthy and known to be consistent with the primary (see \
                 `quorate status`); to take the backup from the primary anyway, pass --node {}",
                primary.id
            ),
            None => bail!("no healthy server to take a backup from: see `quorate status`"),
        }
    }

    /// Returns the gRPC address that the cluster membership lists for `node`.
    pub async fn address_of(&self, node: u64) -> anyhow::Result<NodeAddressArgs> {
        let response = admin::call(&self.responder, async |client| {
            client.members(MembersRequest {}).await
        });
        let members = response.await?.members;
        let member = members.iter().find(|member| member.node == node);
        let member =
            member.with_context(|| format!("node {node} is not a member of the cluster"))?;
        let address = &member.address;
        let invalid_address = || format!("node {node} has an invalid gRPC address: `{address}`");
        Ok(NodeAddressArgs {
            addr: address.parse().ok().with_context(invalid_address)?,
            certs: self.responder.certs.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(nodes: &[(u64, &str, bool, RaftRoleJson, u64)]) -> ClusterStatusResponse {
        let nodes = nodes.iter().map(|(id, role, healthy, raft, lag)| NodeJson {
            id: *id,
            role: (*role).to_owned(),
            healthy: *healthy,
            raft: *raft,
            lag_transactions: *lag,
            ..NodeJson::default()
        });
        ClusterStatusResponse {
            responder: NodeAddressArgs {
                addr: "127.0.0.1:1".parse().unwrap(),
                certs: None,
            },
            status: StatusJson {
                nodes: nodes.collect(),
                ..StatusJson::default()
            },
        }
    }

    #[test]
    fn chooses_backup_source_with_least_impact() {
        use RaftRoleJson::{Follower, Leader, Learner};
        let primary = (1, "primary", true, Leader, 0);
        let mut nodes = vec![primary, (2, "replica", true, Follower, 9)];
        nodes.push((3, "replica", true, Follower, 2));
        assert_eq!(snapshot(&nodes).choose_backup_source(None).unwrap(), 3);
        assert_eq!(snapshot(&nodes).choose_backup_source(Some(2)).unwrap(), 2);
        assert!(snapshot(&nodes).choose_backup_source(Some(7)).is_err());
        nodes.push((4, "replica", true, Learner, 50));
        assert_eq!(snapshot(&nodes).choose_backup_source(None).unwrap(), 4);

        for disqualify in [
            (|node| node.differs.push("app.t".to_owned())) as fn(&mut NodeJson),
            |node| node.not_compared = true,
        ] {
            let mut snapshot = snapshot(&nodes);
            disqualify(&mut snapshot.status.nodes[3]);
            assert_eq!(snapshot.choose_backup_source(None).unwrap(), 3);
        }

        let unhealthy = [primary, (2, "replica", false, Follower, 0)];
        let error = snapshot(&unhealthy)
            .choose_backup_source(None)
            .unwrap_err()
            .to_string();
        assert!(error.contains("--node 1"), "{error}");
        assert_eq!(snapshot(&[primary]).choose_backup_source(None).unwrap(), 1);
    }
}
