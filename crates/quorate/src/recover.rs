//! `quorate recover`.

mod force_server;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_node::config::Config;
use quorate_node::{Forced, force_new_cluster};
use quorate_types::{GtidSet, NodeId};
use quorate_wire::v1::{AcceptErrantReply, AcceptErrantRequest};
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::cluster::address::Address;
use crate::cluster::admin;
use crate::machine::parts::server_parts;

/// It is more than all servers take to be asked, and two rounds of the log.
const ANSWER_WAIT: Duration = Duration::from_secs(60);

const WARNING: &str = "\
WARNING: this makes a new cluster of this one node. Commits that were acknowledged and that this node
does not have are LOST. If any other node of the old cluster still runs, or ever runs again, there
will be two databases that both take writes, and nothing can merge them. Do this only if the other
nodes are lost for good, on the survivor that has all that the others knew to be committed.";

const ERRANT_WARNING: &str = "\
WARNING: this makes transactions of one server accepted that never went through the log, and throws
away all that the other servers have besides what is accepted. Nobody can take it back. Look at the
servers first: what is lost with the others can only be read off them now.";

/// Last resort: make a new cluster of one survivor, or choose the server to keep.
///
/// --force-new-cluster is for when a majority of the voters is lost for good, or a learner elsewhere is
/// all that is left. The node must not run. It keeps its log and its data, gets a new cluster id and is
/// the only member. Acknowledged commits that it does not have are lost. Refused if another node of the
/// configuration answers.
///
/// --accept-errant is for when the nodes run and every server must be cloned, so that nobody is left to
/// clone from. What the chosen server has becomes accepted, and the others are cloned from it. No
/// acknowledged commit is lost: the chosen server must have them all. Without --yes nothing is changed,
/// and what would be is said.
///
/// --force-server is for when the nodes run but no server can catch up from the log. The chosen server
/// skips every transaction that it cannot apply, and the others are cloned from it. The changes of
/// skipped transactions are lost. Without --yes, it only shows the state of each server.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("how").required(true).args(["force_new_cluster", "accept_errant", "force_server"]))]
#[command(group = clap::ArgGroup::new("choose").args(["accept_errant", "force_server"]))]
#[command(mut_arg("addr", |addr| addr.required(false)))]
pub(crate) struct RecoverArgs {
    /// Make a new cluster of this node.
    #[arg(long, requires = "config", conflicts_with = "addr")]
    pub(crate) force_new_cluster: bool,
    /// The survivor's configuration.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Accept what this node's server has and nobody accepted.
    #[arg(long, value_name = "ID", requires = "addr", conflicts_with = "config")]
    pub(crate) accept_errant: Option<u64>,
    /// Keep this node's server, and skip the transactions that it cannot apply.
    #[arg(long, value_name = "ID", requires = "addr", conflicts_with = "config")]
    pub(crate) force_server: Option<u64>,
    #[command(flatten)]
    pub(crate) at: Option<Address>,
    /// Confirm --accept-errant or --force-server. The data of all other servers is replaced.
    #[arg(long, requires = "choose")]
    pub(crate) yes: bool,
    /// Accept them though a node does not answer, or is still being repaired: its server might have
    /// been whole, and is cloned too.
    #[arg(long, requires = "accept_errant")]
    pub(crate) do_not_wait: bool,
    /// Yes, carry it out: the other nodes are lost, and will never run again. Without this nothing
    /// is changed, and what would be is said.
    #[arg(long, requires = "force_new_cluster")]
    pub(crate) the_others_are_lost: bool,
}

pub(crate) async fn run(args: &RecoverArgs) -> anyhow::Result<()> {
    match (
        &args.config,
        &args.at,
        args.accept_errant,
        args.force_server,
    ) {
        (Some(config), _, None, None) => force(config, args.the_others_are_lost).await,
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

/// Shows what would be accepted; with --yes has just that accepted.
async fn accept_errant(at: &Address, node: u64, args: &RecoverArgs) -> anyhow::Result<()> {
    let mut request = AcceptErrantRequest {
        node,
        do_not_wait: args.do_not_wait || args.force_server.is_some(),
        executed_gtid_set: None,
        by: Some(admin::ordered_by()),
    };
    let plan = ask(at, request.clone()).await?;
    if !plan.accepted {
        bail!("refused: {}", plan.text);
    }
    print!("{}", shown(node, &plan)?);
    if !args.yes {
        bail!("nothing was changed. To do it, say --yes");
    }
    request.executed_gtid_set = Some(plan.executed_gtid_set);
    let done = ask(at, request).await?;
    if !done.accepted {
        bail!("refused: {}", done.text);
    }
    println!("{}", done.text);
    Ok(())
}

async fn ask(at: &Address, request: AcceptErrantRequest) -> anyhow::Result<AcceptErrantReply> {
    let ask = admin::ask(at, async |client| client.accept_errant(request).await);
    let limit = ANSWER_WAIT.as_secs();
    let late = || format!("{} did not answer within {limit} s: look again", at.addr);
    timeout(ANSWER_WAIT, ask).await.with_context(late)?
}

/// What becomes accepted, and what is thrown away, for people.
fn shown(node: u64, plan: &AcceptErrantReply) -> anyhow::Result<String> {
    let set = |bytes: &[u8]| GtidSet::try_from_wire(bytes).context("understand the answer");
    let errant = set(&plan.errant_gtid_set)?;
    let mut text = format!(
        "These {} transactions of node {node}'s server become accepted:\n  {errant}\n\
         All other data are replaced by a copy of it:\n",
        errant.count()
    );
    for other in &plan.replaced {
        let lost = match other.lost_gtid_set.as_deref().map(set).transpose()? {
            None => "what it has that nobody accepted is not known, and is LOST".to_owned(),
            Some(lost) if lost.is_empty() => "nothing is lost with it".to_owned(),
            Some(lost) => format!("LOST: {lost}"),
        };
        text += &format!("  node {}: {lost} ({})\n", other.node, other.what);
    }
    Ok(text)
}

async fn force(config: &Path, the_others_are_lost: bool) -> anyhow::Result<()> {
    let config = Config::load(config)?;
    eprintln!("{WARNING}\n");
    let parts = server_parts(&config, &Handle::current()).await?;
    let forced = force_new_cluster(&config, parts, the_others_are_lost).await?;
    println!("{}", figures(config.node, &forced));
    if !the_others_are_lost {
        bail!("nothing was changed. To do it, say --the-others-are-lost");
    }
    println!(
        "It is now the only member of the new cluster {}. Start it as ever; other nodes come with new, \
         empty folders.",
        forced.after
    );
    Ok(())
}

/// Tells people the figures by which a survivor is chosen.
fn figures(node: NodeId, forced: &Forced) -> String {
    let committed = forced.committed;
    let committed = committed.map_or("nothing".to_owned(), |committed| committed.to_string());
    let mut text = format!(
        "node {node} of cluster {}: its log has {} accepted transactions, was known to be committed up \
         to {committed}, and ends at {}",
        forced.before, forced.accepted, forced.last,
    );
    if forced.lacks_commits() {
        text += "\nIt LACKS entries that were committed: choose a node whose log ends behind them";
    }
    text
}

#[cfg(test)]
mod tests {
    use quorate_types::{ClusterId, LeaderId, LogId, LogIndex, Term};
    use quorate_wire::v1::ReplacedServer;

    use super::*;

    #[test]
    fn a_survivor_s_figures_say_what_it_has_and_what_it_lacks() {
        let id = |term, index| LogId {
            leader: LeaderId {
                term: Term(term),
                node: NodeId(1),
            },
            index: LogIndex(index),
        };
        let whole = Forced {
            before: ClusterId(1),
            after: ClusterId(2),
            last: id(1, 5214),
            committed: Some(id(1, 5200)),
            accepted: 5190,
        };
        let text = figures(NodeId(2), &whole);
        let said = "5190 accepted transactions, was known to be committed up to 1-5200, and ends at 1-5214";
        assert!(text.ends_with(said), "{text}");
        let cut = Forced {
            last: id(2, 12),
            accepted: 4,
            ..whole
        };
        let text = figures(NodeId(2), &cut);
        assert!(text.contains("LACKS"), "{text}");
    }

    #[test]
    fn what_becomes_accepted_and_what_is_lost_is_shown() {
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
        let text = shown(2, &plan).unwrap();
        for line in [
            "These 2 transactions of node 2's server become accepted:",
            &format!("  {uuid}:7-8"),
            &format!("  node 1: LOST: {uuid}:9 (why)"),
            "  node 3: nothing is lost with it (why)",
            "  node 4: what it has that nobody accepted is not known, and is LOST (why)",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
    }
}
