//! `quorate recover`: last-resort disaster recovery.
//!
//! It either forces a new cluster from one surviving node (protocol 3.8), or chooses the server
//! whose data is kept when all servers would need a clone (protocol 4.10). Nothing is changed
//! without a confirmation flag.

mod force_server;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_node::config::Config;
use quorate_node::{ForcedRecoverySummary, force_new_cluster};
use quorate_types::{GtidSet, NodeId};
use quorate_wire::v1::{AcceptErrantReply, AcceptErrantRequest};
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::cluster::address::NodeAddressArgs;
use crate::cluster::admin;
use crate::machine::parts::server_parts;

/// Timeout of a request. It exceeds the time needed to query all servers and to commit two log
/// entries.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

const NEW_CLUSTER_WARNING: &str = "\
WARNING: this creates a new cluster from this one node. Acknowledged commits that this node does not
have are LOST. If any other node of the old cluster is still running, or is ever started again, two
databases will accept writes (split brain), and they cannot be merged. Do this only if the other nodes
are permanently lost, and on the survivor that has every entry the others knew to be committed.";

const ERRANT_WARNING: &str = "\
WARNING: this accepts one server's errant transactions, which never went through the Raft log, and
discards all unaccepted transactions on the other servers. It cannot be undone. Inspect the servers
first: this is the last chance to read the data that will be discarded.";

/// Recover from a disaster: force a new cluster from one surviving node, or choose the server to
/// keep.
///
/// These are last resorts. Use --force-new-cluster when a majority of the voters is permanently
/// lost, or when only a remote learner is left. The node must be stopped. It keeps its log and its
/// data, gets a new cluster ID, and becomes the only member. Acknowledged commits that it does not
/// have are lost. The command refuses if another node in the config file is reachable.
///
/// Use --accept-errant when the nodes are running but every server needs a clone, so that no donor
/// is left. The chosen server's transactions become accepted, and the other servers are cloned from
/// it. No acknowledged commit is lost, because the chosen server must have all of them. Without
/// --yes, it only shows what would change.
///
/// Use --force-server when the nodes are running but no server can catch up from the log. The
/// chosen server skips every transaction that it cannot apply, and the others are cloned from it.
/// The changes of skipped transactions are lost. Without --yes, it only shows the state of each
/// server.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("how").required(true).args(["force_new_cluster", "accept_errant", "force_server"]))]
#[command(group = clap::ArgGroup::new("choose").args(["accept_errant", "force_server"]))]
#[command(mut_arg("addr", |addr| addr.required(false)))]
pub(crate) struct RecoverArgs {
    /// Create a new cluster with this node as its only member.
    #[arg(long, requires = "config", conflicts_with = "addr")]
    pub(crate) force_new_cluster: bool,
    /// Path to the surviving node's config file.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Accept the errant transactions on this node's server, and clone the other servers from it.
    #[arg(long, value_name = "ID", requires = "addr", conflicts_with = "config")]
    pub(crate) accept_errant: Option<u64>,
    /// Keep this node's server, and skip the transactions that it cannot apply.
    #[arg(long, value_name = "ID", requires = "addr", conflicts_with = "config")]
    pub(crate) force_server: Option<u64>,
    #[command(flatten)]
    pub(crate) at: Option<NodeAddressArgs>,
    /// Confirm --accept-errant or --force-server. The data of all other servers is replaced.
    #[arg(long, requires = "choose")]
    pub(crate) yes: bool,
    /// Proceed even if a node is unreachable or still being repaired. Its server is replaced by a
    /// clone too, although it might have been intact.
    #[arg(long, alias = "do-not-wait", requires = "accept_errant")]
    pub(crate) no_wait: bool,
    /// Confirm --force-new-cluster: the other nodes are lost and will never run again. Without this
    /// flag, the command only shows what would change.
    #[arg(long, alias = "the-others-are-lost", requires = "force_new_cluster")]
    pub(crate) confirm_others_lost: bool,
}

pub(crate) async fn run(args: &RecoverArgs) -> anyhow::Result<()> {
    match (
        &args.config,
        &args.at,
        args.accept_errant,
        args.force_server,
    ) {
        (Some(config), _, None, None) => {
            run_force_new_cluster(config, args.confirm_others_lost).await
        }
        (None, Some(at), Some(node), None) => {
            eprintln!("{ERRANT_WARNING}\n");
            accept_errant(at, node, args).await
        }
        (None, Some(at), None, Some(node)) => {
            force_server::run(at, node, args.yes).await?;
            accept_errant(at, node, args).await
        }
        _ => bail!(
            "pass --force-new-cluster with --config, or --accept-errant or --force-server with --addr"
        ),
    }
}

/// Shows which transactions would be accepted. With `--yes`, then asks the leader to accept exactly
/// that set.
async fn accept_errant(at: &NodeAddressArgs, node: u64, args: &RecoverArgs) -> anyhow::Result<()> {
    let mut request = AcceptErrantRequest {
        node,
        do_not_wait: args.no_wait || args.force_server.is_some(),
        executed_gtid_set: None,
        by: Some(admin::requester()),
    };
    let plan = send_accept_errant(at, request.clone()).await?;
    if !plan.accepted {
        bail!("refused: {}", plan.text);
    }
    print!("{}", describe_plan(node, &plan)?);
    if !args.yes {
        bail!("nothing was changed. Pass --yes to proceed");
    }
    request.executed_gtid_set = Some(plan.executed_gtid_set);
    let reply = send_accept_errant(at, request).await?;
    if !reply.accepted {
        bail!("refused: {}", reply.text);
    }
    println!("{}", reply.text);
    Ok(())
}

async fn send_accept_errant(
    at: &NodeAddressArgs,
    request: AcceptErrantRequest,
) -> anyhow::Result<AcceptErrantReply> {
    let call = admin::call(at, async |client| client.accept_errant(request).await);
    let timeout_secs = REQUEST_TIMEOUT.as_secs();
    let timed_out = || {
        format!(
            "{} did not respond within {timeout_secs} s; check the state of the cluster \
         before retrying",
            at.addr
        )
    };
    timeout(REQUEST_TIMEOUT, call)
        .await
        .with_context(timed_out)?
}

/// Describes which transactions become accepted, and which are discarded on each other server.
fn describe_plan(node: u64, plan: &AcceptErrantReply) -> anyhow::Result<String> {
    let parse_gtids =
        |bytes: &[u8]| GtidSet::try_from_wire(bytes).context("failed to parse the response");
    let errant = parse_gtids(&plan.errant_gtid_set)?;
    let mut text = format!(
        "These {} transactions on node {node}'s server will be accepted:\n  {errant}\n\
         The data of all other servers will be replaced by a clone of it:\n",
        errant.count()
    );
    for other in &plan.replaced {
        let lost = match other
            .lost_gtid_set
            .as_deref()
            .map(parse_gtids)
            .transpose()?
        {
            None => "any unaccepted transactions are LOST; which ones is unknown".to_owned(),
            Some(lost) if lost.is_empty() => "no transactions are lost".to_owned(),
            Some(lost) => format!("LOST: {lost}"),
        };
        text += &format!("  node {}: {lost} ({})\n", other.node, other.what);
    }
    Ok(text)
}

async fn run_force_new_cluster(config: &Path, confirm_others_lost: bool) -> anyhow::Result<()> {
    let config = Config::load(config)?;
    eprintln!("{NEW_CLUSTER_WARNING}\n");
    let parts = server_parts(&config, &Handle::current()).await?;
    let forced = force_new_cluster(&config, parts, confirm_others_lost).await?;
    println!("{}", describe_log(config.node, &forced));
    if !confirm_others_lost {
        bail!("nothing was changed. Pass --confirm-others-lost to proceed");
    }
    println!(
        "This node is now the only member of the new cluster {}. Start it as usual. Other nodes \
         must join with new, empty directories.",
        forced.new_cluster
    );
    Ok(())
}

/// Describes the state of a node's Raft log, so that the operator can choose the best survivor.
fn describe_log(node: NodeId, forced: &ForcedRecoverySummary) -> String {
    let committed = forced.committed;
    let committed = committed.map_or("nothing".to_owned(), |committed| committed.to_string());
    let mut text = format!(
        "node {node} of cluster {}: its log has {} accepted transactions, is known to be committed \
         up to {committed}, and ends at {}",
        forced.old_cluster, forced.accepted, forced.last,
    );
    if forced.is_missing_commits() {
        text += "\nThis node is MISSING committed entries; choose a node whose log extends at \
             least to the committed position";
    }
    text
}

#[cfg(test)]
mod tests {
    use quorate_types::{ClusterId, LeaderId, LogId, LogIndex, Term};
    use quorate_wire::v1::ReplacedServer;

    use super::*;

    #[test]
    fn log_summary_reports_missing_commits() {
        let id = |term, index| LogId {
            leader: LeaderId {
                term: Term(term),
                node: NodeId(1),
            },
            index: LogIndex(index),
        };
        let complete = ForcedRecoverySummary {
            old_cluster: ClusterId(1),
            new_cluster: ClusterId(2),
            last: id(1, 5214),
            committed: Some(id(1, 5200)),
            accepted: 5190,
        };
        let text = describe_log(NodeId(2), &complete);
        let expected = "5190 accepted transactions, is known to be committed up to 1-5200, and ends at \
             1-5214";
        assert!(text.ends_with(expected), "{text}");
        let truncated = ForcedRecoverySummary {
            last: id(2, 12),
            accepted: 4,
            ..complete
        };
        let text = describe_log(NodeId(2), &truncated);
        assert!(text.contains("MISSING"), "{text}");
    }

    #[test]
    fn plan_lists_accepted_and_lost_transactions() {
        let uuid = "3e11fa47-71ca-11e1-9e33-c80aa9429562";
        let wire = |text: &str| {
            let set: GtidSet = format!("{uuid}:{text}").parse().unwrap();
            set.to_wire().into()
        };
        let replaced = |node, lost_gtid_set| ReplacedServer {
            node,
            what: "why".to_owned(),
            lost_gtid_set,
        };
        let plan = AcceptErrantReply {
            errant_gtid_set: wire("7-8"),
            replaced: vec![
                replaced(1, Some(wire("9"))),
                replaced(3, Some(GtidSet::new().to_wire().into())),
                replaced(4, None),
            ],
            ..AcceptErrantReply::default()
        };
        let text = describe_plan(2, &plan).unwrap();
        for line in [
            "These 2 transactions on node 2's server will be accepted:",
            &format!("  {uuid}:7-8"),
            &format!("  node 1: LOST: {uuid}:9 (why)"),
            "  node 3: no transactions are lost (why)",
            "  node 4: any unaccepted transactions are LOST; which ones is unknown (why)",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
    }
}
