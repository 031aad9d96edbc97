//! Queries a cluster through a list of node addresses, and selects the source node for a backup.

use anyhow::{Context, bail, ensure};
use quorate_net::Endpoint;
use quorate_node::http::{NodeJson, RaftJson, StatusJson};
use quorate_wire::v1::MembersRequest;

use crate::cluster::address::Address;
use crate::cluster::admin;
use crate::cluster::status;

/// The `--addr` and `--certs` arguments of commands that accept several node addresses.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Nodes {
    /// Comma-separated gRPC addresses of nodes. The first reachable node is queried for the other
    /// members.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub(crate) addr: Vec<Endpoint>,
    /// For a cluster with TLS: a directory with ca.pem and the certificate and key of either a node
    /// (node-N.pem, node-N-key.pem) or an administrator (admin.pem, admin-key.pem).
    #[arg(long, value_name = "DIR")]
    pub(crate) certs: Option<std::path::PathBuf>,
}

/// The cluster status as reported by the first reachable node.
pub(crate) struct Seen {
    /// The node that reported the status.
    pub(crate) by: Address,
    pub(crate) status: StatusJson,
}

impl Nodes {
    pub(crate) fn addresses(&self) -> impl Iterator<Item = Address> {
        self.addr.iter().map(|addr| Address {
            addr: addr.clone(),
            certs: self.certs.clone(),
        })
    }

    /// Fetches the status from the first node that is reachable and belongs to a cluster.
    pub(crate) async fn look(&self) -> anyhow::Result<Seen> {
        let mut failed = Vec::new();
        for by in self.addresses() {
            match status::fetch(&by).await {
                Ok(status) if !status.cluster.is_empty() => return Ok(Seen { by, status }),
                Ok(_) => failed.push(format!("{} has not joined a cluster yet", by.addr)),
                Err(error) => failed.push(format!("{error:#}")),
            }
        }
        bail!("no node returned the cluster status: {}", failed.join("; "))
    }
}

impl Seen {
    /// Returns the ID of the node to take a backup from: `wanted` if given, otherwise the node
    /// where a backup has the least impact.
    ///
    /// That is a healthy replica with no mismatch and no pending consistency check, preferring
    /// learners and then the least lag. The primary is chosen only if it is the only server.
    pub(crate) fn choose(&self, wanted: Option<u64>) -> anyhow::Result<u64> {
        let nodes = &self.status.nodes;
        if let Some(wanted) = wanted {
            let known = nodes.iter().any(|node| node.id == wanted);
            ensure!(known, "the cluster has no node {wanted}");
            return Ok(wanted);
        }
        let replicas = nodes
            .iter()
            .filter(|one| one.healthy && one.role == "replica")
            .filter(|one| one.differs.is_empty() && !one.not_compared);
        let cost = |node: &&NodeJson| (node.raft != RaftJson::Learner, node.lag_transactions);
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
    pub(crate) async fn address_of(&self, node: u64) -> anyhow::Result<Address> {
        let ask = admin::ask(&self.by, async |client| {
            client.members(MembersRequest {}).await
        });
        let members = ask.await?.members;
        let member = members.iter().find(|member| member.node == node);
        let member = member.with_context(|| format!("node {node} is not a member of the cluster"))?;
        let address = &member.address;
        let unfit = || format!("node {node} has an invalid gRPC address: `{address}`");
        Ok(Address {
            addr: address.parse().ok().with_context(unfit)?,
            certs: self.by.certs.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(nodes: &[(u64, &str, bool, RaftJson, u64)]) -> Seen {
        let nodes = nodes.iter().map(|(id, role, healthy, raft, lag)| NodeJson {
            id: *id,
            role: (*role).to_owned(),
            healthy: *healthy,
            raft: *raft,
            lag_transactions: *lag,
            ..NodeJson::default()
        });
        Seen {
            by: Address {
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
    fn a_backup_comes_from_the_node_that_it_costs_the_least() {
        use RaftJson::{Follower, Leader, Learner};
        let primary = (1, "primary", true, Leader, 0);
        let mut nodes = vec![primary, (2, "replica", true, Follower, 9)];
        nodes.push((3, "replica", true, Follower, 2));
        assert_eq!(seen(&nodes).choose(None).unwrap(), 3);
        assert_eq!(seen(&nodes).choose(Some(2)).unwrap(), 2);
        assert!(seen(&nodes).choose(Some(7)).is_err());
        nodes.push((4, "replica", true, Learner, 50));
        assert_eq!(seen(&nodes).choose(None).unwrap(), 4);

        for spoil in [
            (|node| node.differs.push("app.t".to_owned())) as fn(&mut NodeJson),
            |node| node.not_compared = true,
        ] {
            let mut seen = seen(&nodes);
            spoil(&mut seen.status.nodes[3]);
            assert_eq!(seen.choose(None).unwrap(), 3);
        }

        let sick = [primary, (2, "replica", false, Follower, 0)];
        let refused = seen(&sick).choose(None).unwrap_err().to_string();
        assert!(refused.contains("--node 1"), "{refused}");
        assert_eq!(seen(&[primary]).choose(None).unwrap(), 1);
    }
}
