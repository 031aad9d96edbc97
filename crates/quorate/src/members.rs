//! `quorate members list`, `add`, `promote` and `remove`.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Subcommand;
use quorate_net::Endpoint;
use quorate_types::{Incarnation, Member, NodeId, Standing};
use quorate_wire::v1::change_member_request::Change;
use quorate_wire::v1::{AddMember, ChangeMemberRequest, MembersRequest};

use crate::cluster::address::Address;
use crate::cluster::admin;
use crate::cluster::status::fetch;
use crate::say::table::columns;

/// A change takes several rounds of the log, and the removal of a primary a switchover.
const CHANGE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Subcommand)]
pub(crate) enum MembersCommand {
    /// List the nodes with what they are meant to be and their part in Raft.
    List(Address),
    Add(AddArgs),
    Promote(MemberArgs),
    Remove(RemoveArgs),
}

/// Let a new node come, as a learner.
///
/// Start it afterwards, with a configuration that names some of the others. It gets the log and the
/// data, serves reads, and has no vote until `quorate members promote`. Nodes that the leader's
/// configuration names need not be added: they come by themselves.
#[derive(Debug, clap::Args)]
pub(crate) struct AddArgs {
    /// The new node's number. A node that was removed may be added again.
    #[arg(long, value_name = "ID")]
    pub(crate) id: u64,
    /// Its gRPC address, as the other nodes reach it.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) grpc: Endpoint,
    /// Its gate's address, as the other nodes reach it.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) gate: Endpoint,
    #[command(flatten)]
    pub(crate) at: Address,
}

/// Give a learner a vote.
///
/// One change at a time. Refused if another is under way, if the voters that there would be have no
/// quorum that answers, if too few of them have data, or if the learner has not caught up.
#[derive(Debug, clap::Args)]
pub(crate) struct MemberArgs {
    /// The node's number.
    #[arg(long, value_name = "ID")]
    pub(crate) id: u64,
    #[command(flatten)]
    pub(crate) at: Address,
}

/// Take a node out.
///
/// One change at a time. Refused if another is under way, if the voters that there would be have no
/// quorum that answers, or if too few of them have data. A primary hands over first. A node that was
/// removed serves nothing any more, and is not taken in again unless it is added.
#[derive(Debug, clap::Args)]
pub(crate) struct RemoveArgs {
    #[command(flatten)]
    pub(crate) member: MemberArgs,
    /// Yes, though a single voter is left: what it acknowledges nobody else has to have, and if it is
    /// lost, so is the cluster.
    #[arg(long)]
    pub(crate) yes: bool,
}

pub(crate) async fn run(command: MembersCommand) -> anyhow::Result<()> {
    match command {
        MembersCommand::List(at) => list(&at).await,
        MembersCommand::Add(args) => {
            let add = AddMember {
                node: args.id,
                address: args.grpc.to_string(),
                gate_address: args.gate.to_string(),
            };
            change(&args.at, Change::Add(add)).await
        }
        MembersCommand::Promote(args) => change(&args.at, Change::Promote(args.id)).await,
        MembersCommand::Remove(args) => remove(&args).await,
    }
}

async fn remove(args: &RemoveArgs) -> anyhow::Result<()> {
    let MemberArgs { id, at } = &args.member;
    let left = voters_without(&members(at).await?, NodeId(*id));
    match left {
        Some(1) if !args.yes => bail!(
            "nothing was changed: a single voter would be left, and if its machine is lost, so is the \
             cluster. To do it, say --yes"
        ),
        Some(2) => eprintln!(
            "Two voters are left, and both must run for commits: add another, or a witness."
        ),
        _ => {}
    }
    change(at, Change::Remove(*id)).await
}

/// How many voters there are without this one; none if it has no vote.
fn voters_without(members: &BTreeMap<NodeId, Member>, node: NodeId) -> Option<usize> {
    let votes = |member: &Member| member.standing == Standing::Voter;
    let others = members
        .iter()
        .filter(|(id, member)| **id != node && votes(member));
    members
        .get(&node)
        .is_some_and(votes)
        .then(|| others.count())
}

async fn members(at: &Address) -> anyhow::Result<BTreeMap<NodeId, Member>> {
    let reply = admin::ask(at, async |client| client.members(MembersRequest {}).await).await?;
    let members: Result<_, _> = reply.members.into_iter().map(TryInto::try_into).collect();
    members.with_context(|| format!("understand what {} answered", at.addr))
}

async fn change(at: &Address, change: Change) -> anyhow::Result<()> {
    let request = ChangeMemberRequest {
        change: Some(change),
        by: Some(admin::ordered_by()),
    };
    let ask = admin::ask(at, async |client| client.change_member(request).await);
    let limit = CHANGE_MAX.as_secs();
    let reply = tokio::time::timeout(CHANGE_MAX, ask)
        .await
        .with_context(|| {
            format!(
                "{} did not answer within {limit} s: the change may have been made, see `quorate \
                 members list`",
                at.addr
            )
        })??;
    if !reply.accepted {
        bail!("refused: {}", reply.text);
    }
    println!("{}", reply.text);
    Ok(())
}

async fn list(at: &Address) -> anyhow::Result<()> {
    let status = fetch(at).await?;
    let members = members(at).await?;
    let rows = members.iter().map(|(id, member)| {
        let node = status.nodes.iter().find(|node| node.id == id.0);
        [
            id.to_string(),
            meant(member),
            node.map_or("-".to_owned(), |node| node.raft.to_string()),
            node.map_or("-".to_owned(), |node| node.role.clone()),
            member.address.clone(),
            member.gate_address.clone(),
            member.server_version.clone(),
            member
                .server_uuid
                .map_or("-".to_owned(), |uuid| uuid.to_string()),
        ]
    });
    let head = [
        "NODE",
        "MEANT TO BE",
        "RAFT",
        "ROLE",
        "GRPC",
        "GATE",
        "MYSQL",
        "SERVER UUID",
    ];
    print!("{}", columns(head, rows));
    Ok(())
}

/// What a member is meant to be, in a word or two.
fn meant(member: &Member) -> String {
    let kind = if member.witness { " (witness)" } else { "" };
    match member.incarnation == Incarnation::default() {
        true => format!("{}, to come", member.standing),
        false => format!("{}{kind}", member.standing),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_voters_that_a_removal_leaves_are_counted() {
        let standings = [
            Standing::Voter,
            Standing::Voter,
            Standing::Learner,
            Standing::Removed,
        ];
        let member = |standing| Member {
            standing,
            ..Member::default()
        };
        let members = (1..).map(NodeId).zip(standings.map(member)).collect();
        let left = [1, 2, 3, 4, 5].map(|id| voters_without(&members, NodeId(id)));
        assert_eq!(left, [Some(1), Some(1), None, None, None]);
    }
}
