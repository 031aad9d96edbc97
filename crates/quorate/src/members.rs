//! `quorate members`: lists, adds, promotes, drains and removes cluster members.

mod report;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::bail;
use clap::Subcommand;
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::members::{change_members, fetch_members, require_placement};
use quorate_client::cluster::status::fetch;
use quorate_client::output::json::OutputArgs;
use quorate_net::Endpoint;
use quorate_types::{Incarnation, Member, NodeId, Priority, Standing};
use quorate_wire::v1::change_member_request::Change;
use quorate_wire::v1::{AddMember, PlaceMember};
use report::{MemberList, MembershipChangeKind, MembershipChangeReport};
use tokio::time::{Instant, sleep};

/// How long a drain waits for the switchover, which may first need a consistency check.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Subcommand)]
pub(crate) enum MembersCommand {
    /// List the members with their configured membership and their current Raft role.
    List(ListArgs),
    Add(AddArgs),
    Promote(MemberArgs),
    Remove(RemoveArgs),
    Set(SetArgs),
    Drain(DrainArgs),
    Undrain(UndrainArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    pub(crate) at: NodeAddressArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Add a node to the cluster as a non-voting learner.
///
/// Start the node afterwards, with a config file that lists some of the existing nodes as peers. It
/// receives the log and the data and serves reads, but does not vote until
/// `quorate members promote`. Nodes that are listed in the leader's config file join automatically
/// and do not need to be added.
#[derive(Debug, clap::Args)]
pub(crate) struct AddArgs {
    /// ID of the new node. A removed node may be added again.
    #[arg(long, value_name = "ID")]
    pub(crate) id: u64,
    /// The node's gRPC address, as reachable from the other nodes.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) grpc: Endpoint,
    /// The address of the node's gate (`listen.gate`), as reachable from the other nodes.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) gate: Endpoint,
    #[command(flatten)]
    pub(crate) at: NodeAddressArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Promote a learner to a voter.
///
/// Only one membership change runs at a time. The change is refused if another one is in progress,
/// if no quorum of the resulting voters is reachable, if too few of them hold data, or if the
/// learner has not caught up.
#[derive(Debug, clap::Args)]
pub(crate) struct MemberArgs {
    /// ID of the node.
    #[arg(long, value_name = "ID")]
    pub(crate) id: u64,
    #[command(flatten)]
    pub(crate) at: NodeAddressArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Remove a node from the cluster.
///
/// Only one membership change runs at a time. The change is refused if another one is in progress,
/// if no quorum of the remaining voters is reachable, or if too few of them hold data. A primary
/// switches over first. A removed node stops serving clients, and cannot rejoin unless it is added
/// again.
#[derive(Debug, clap::Args)]
pub(crate) struct RemoveArgs {
    #[command(flatten)]
    pub(crate) member: MemberArgs,
    /// Confirm a removal that leaves a single voter. Commits are then acknowledged without a second
    /// copy, and losing that node loses the cluster.
    #[arg(long)]
    pub(crate) yes: bool,
}

/// Set the priority with which a node becomes the primary.
///
/// A failover chooses the highest priority among the servers that can take over promptly. The primary moves to a node with
/// a higher priority once the cluster has been stable for `placement.return_after_s`.
#[derive(Debug, clap::Args)]
pub(crate) struct SetArgs {
    #[command(flatten)]
    member: MemberArgs,
    /// From 0 (only if no other server can take over promptly) to 100. Nodes start with 50.
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    priority: Priority,
}

/// Take a node out of service, without losing its vote.
///
/// Its server keeps replicating, but gets no reads, and is the primary only if no other can be. Sessions leave the server
/// between transactions, and the node's checks for load balancers fail. If it is the primary, the command waits for a
/// switchover.
#[derive(Debug, clap::Args)]
pub(crate) struct DrainArgs {
    #[command(flatten)]
    member: MemberArgs,
}

/// Bring a drained node back into service.
#[derive(Debug, clap::Args)]
pub(crate) struct UndrainArgs {
    #[command(flatten)]
    member: MemberArgs,
}

pub(crate) async fn run(command: MembersCommand) -> anyhow::Result<()> {
    match command {
        MembersCommand::List(args) => list(&args).await,
        MembersCommand::Add(args) => {
            let add = AddMember {
                node: args.id,
                address: args.grpc.to_string(),
                gate_address: args.gate.to_string(),
                votes: false,
            };
            request_change(&args.at, Change::Add(add), args.output).await
        }
        MembersCommand::Promote(args) => {
            request_change(&args.at, Change::Promote(args.id), args.output).await
        }
        MembersCommand::Remove(args) => remove(&args).await,
        MembersCommand::Set(args) => place(&args.member, Some(args.priority), None).await,
        MembersCommand::Drain(args) => place(&args.member, None, Some(true)).await,
        MembersCommand::Undrain(args) => place(&args.member, None, Some(false)).await,
    }
}

async fn place(
    args: &MemberArgs,
    priority: Option<Priority>,
    is_drained: Option<bool>,
) -> anyhow::Result<()> {
    require_placement(&fetch_members(&args.at).await?)?;
    let place = PlaceMember {
        node: args.id,
        priority: priority.map(Into::into),
        is_drained,
    };
    request_change(&args.at, Change::Place(place), args.output).await
}

/// Waits until a node other than the drained `node` serves as the primary, and returns it.
async fn wait_for_other_primary(at: &NodeAddressArgs, node: u64) -> anyhow::Result<u64> {
    let deadline = Instant::now() + DRAIN_TIMEOUT;
    loop {
        let nodes = fetch(at)
            .await
            .map(|status| status.nodes)
            .unwrap_or_default();
        match nodes.iter().find(|it| it.role == "primary") {
            Some(primary) if primary.id != node => return Ok(primary.id),
            _ if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            _ => bail!(
                "node {node} is drained, but no other node has become the primary yet. That happens as soon as one can \
                 take over; `quorate status` shows the obstacle"
            ),
        }
    }
}

async fn remove(args: &RemoveArgs) -> anyhow::Result<()> {
    let MemberArgs { id, at, output } = &args.member;
    let remaining_voters = voters_without(&fetch_members(at).await?, NodeId(*id));
    match remaining_voters {
        Some(1) if !args.yes => bail!(
            "nothing was changed: only one voter would remain, and losing its machine would lose \
             the cluster. Pass --yes to proceed"
        ),
        Some(2) => eprintln!(
            "Only two voters will remain, and commits need both of them. Add another node or a witness."
        ),
        _ => {}
    }
    request_change(at, Change::Remove(*id), *output).await
}

/// Returns the number of voters that remain after removing `node`, or `None` if it is not a voter.
fn voters_without(members: &BTreeMap<NodeId, Member>, node: NodeId) -> Option<usize> {
    let is_voter = |member: &Member| {
        member.standing == Standing::Voter && member.incarnation != Incarnation::default()
    };
    let others = members
        .iter()
        .filter(|(id, member)| **id != node && is_voter(member));
    members
        .get(&node)
        .is_some_and(is_voter)
        .then(|| others.count())
}

async fn request_change(
    at: &NodeAddressArgs,
    change: Change,
    output: OutputArgs,
) -> anyhow::Result<()> {
    let (action, node) = match &change {
        Change::Add(add) => (MembershipChangeKind::Add, add.node),
        Change::Promote(node) => (MembershipChangeKind::Promote, *node),
        Change::Remove(node) => (MembershipChangeKind::Remove, *node),
        Change::Place(place) => match place.is_drained {
            Some(true) => (MembershipChangeKind::Drain, place.node),
            Some(false) => (MembershipChangeKind::Undrain, place.node),
            None => (MembershipChangeKind::Set, place.node),
        },
        Change::HoldsPrimary(_) => unreachable!("only `quorate switchover` lifts a hold"),
    };
    let mut message = change_members(at, change).await?;
    if matches!(action, MembershipChangeKind::Drain) {
        let primary = wait_for_other_primary(at, node).await?;
        message += &format!(", and node {primary} is the primary");
    }
    let report = MembershipChangeReport {
        action,
        node,
        message,
    };
    output.print(&report, |report| format!("{}\n", report.message))
}

async fn list(args: &ListArgs) -> anyhow::Result<()> {
    let status = fetch(&args.at).await?;
    let list = MemberList::new(fetch_members(&args.at).await?, &status);
    args.output.print(&list, MemberList::format)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_voters_remaining_after_removal() {
        let standings = [
            Standing::Voter,
            Standing::Voter,
            Standing::Learner,
            Standing::Removed,
        ];
        let member = |standing| Member {
            standing,
            incarnation: Incarnation(1),
            ..Member::default()
        };
        let members = (1..).map(NodeId).zip(standings.map(member)).collect();
        let remaining_voters = [1, 2, 3, 4, 5].map(|id| voters_without(&members, NodeId(id)));
        assert_eq!(remaining_voters, [Some(1), Some(1), None, None, None]);
    }
}
