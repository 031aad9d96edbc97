//! `quorate add-node`: registers a node with the running cluster, and generates its files.
//!
//! The files are generated first and written last. After a failure at any point, the same command completes the work.

mod template;

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::members::{change_members, fetch_members, require_placement};
use quorate_client::cluster::status;
use quorate_client::files::access::create_private_dir;
use quorate_client::files::ca::CertificateAuthority;
use quorate_client::files::hosts::{NodeIdHostAndRole, parse_joining_nodes};
use quorate_client::files::init_dir::ClusterConfigDirectory;
use quorate_client::files::replace::replace_files;
use quorate_client::output::json::OutputArgs;
use quorate_client::output::shell::{local_path_arg, shell_quote};
use quorate_client::output::time::now;
use quorate_config::{Config, PeerConfig};
use quorate_types::{Incarnation, Member, Members, NodeId, Priority, Standing};
use quorate_wire::status_json::StatusJson;
use quorate_wire::v1::change_member_request::Change;
use quorate_wire::v1::{AddMember, PlaceMember};

use super::add::new_node_dirs;
use super::{GeneratedClusterFilesReport, relative_paths, write};

const NEEDS_INIT_DIR: &str =
    "run this command in the directory that `quorate init` wrote, or pass that as --certs";

/// Add a node to a running cluster, or replace a lost one.
///
/// Run this in the directory of `quorate init`. The command writes the node's files with the settings of the primary,
/// and prints how to start it. The node becomes a voter once it has caught up, and the other nodes need no change.
#[derive(Debug, clap::Args)]
pub(crate) struct AddNodeArgs {
    /// The host name or IP address of the machine. If a lost node had this host, the machine takes over its ID.
    host: String,
    /// Remove this lost node. The new one is a witness, a learner or a reporting replica if the lost one was.
    #[arg(long, value_name = "ID")]
    replace: Option<u64>,
    /// Add a witness, which votes but runs no MySQL server.
    #[arg(long, conflicts_with = "learner")]
    witness: bool,
    /// Add a learner, which serves reads but does not vote.
    #[arg(long)]
    learner: bool,
    /// Add a reporting replica: a learner that serves only its own read-only port, and whose lag delays nothing.
    #[arg(long, conflicts_with_all = ["witness", "learner"])]
    reporting: bool,
    /// The priority with which the node becomes the primary, from 0 (only if no other can take over promptly) to 100 [default: that of the node
    /// that it replaces, or 50].
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true, conflicts_with_all = ["witness", "reporting"])]
    priority: Option<Priority>,
    #[command(flatten)]
    at: NodeAddressArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The new node, and the membership changes that admit it.
struct NodeAddition {
    machine: NodeIdHostAndRole,
    votes: bool,
    is_reporting: bool,
    /// Set if the node needs another priority than the log has for it.
    priority: Option<Priority>,
    /// Whether the node takes over the ID of a member on the same host.
    is_member: bool,
    /// The member to remove first.
    removal: Option<u64>,
}

pub(crate) async fn run(args: &AddNodeArgs) -> anyhow::Result<()> {
    let out = cluster_dir(&args.at)?;
    let authority = CertificateAuthority::load(&out).context(NEEDS_INIT_DIR)?;
    let mut cluster = ClusterConfigDirectory::read(&out).context(NEEDS_INIT_DIR)?;
    let secrets = cluster.secrets()?;
    let status = status::fetch(&args.at).await?;
    // A node without a primary may have an outdated list of members.
    ensure!(
        status.nodes.iter().any(|node| node.role == "primary"),
        "the cluster has no primary; see `quorate status`"
    );
    let members = fetch_members(&args.at).await?;
    set_peers(&mut cluster, &members)?;
    let addition = args
        .plan(&cluster, &members, &status)
        .context("nothing was changed")?;
    let (id, machines) = (addition.machine.id, std::slice::from_ref(&addition.machine));
    cluster.peers.retain(|id, _| Some(*id) != addition.removal);
    let mut names = cluster.port_cert_names(machines)?;
    let (template, live_names) = template::fetch(&args.at, &status, &cluster, &addition)
        .await
        .context("nothing was changed")?;
    names.extend(live_names);
    names.sort();
    names.dedup();
    let template_id = template.config.node;
    cluster.nodes = [(template_id.0, template)].into();
    let port_files = authority.issue_applications(names)?;
    let dirs = new_node_dirs(&out, &cluster, machines, &authority, &port_files)?;
    let addresses = cluster.addresses(machines);

    addition.register(&args.at, addresses[&id].clone()).await?;
    let removed = members
        .iter()
        .filter(|(_, member)| member.standing == Standing::Removed)
        .map(|(id, _)| id.0);
    retire_dir(&out, id)?;
    // A config file without the secrets would make the next run fail.
    let dir = out.join(addition.machine.dir_name());
    create_private_dir(&dir)?;
    secrets.save(&dir.join("secrets.toml"))?;
    write(&out, &[], &dirs)?;
    removed
        .chain(addition.removal)
        .try_for_each(|id| retire_dir(&out, id))?;
    update_client_config(&out, addresses.into_values().map(|peer| peer.grpc))?;
    let instructions = addition.instructions(&out, template_id, &members);
    let report = GeneratedClusterFilesReport::new(
        &out,
        machines,
        relative_paths(&[], &dirs, machines),
        instructions,
    );
    args.output
        .print(&report, GeneratedClusterFilesReport::format)
}

fn set_peers(cluster: &mut ClusterConfigDirectory, members: &Members) -> anyhow::Result<()> {
    cluster.peers.clear();
    for (id, member) in members
        .iter()
        .filter(|(_, member)| member.standing != Standing::Removed)
    {
        cluster.peers.insert(
            id.0,
            PeerConfig {
                grpc: member.address.parse()?,
                gate: member.gate_address.parse()?,
                dial: None,
            },
        );
    }
    Ok(())
}

/// Returns the directory of the client certificate. Its CA is certainly that of the cluster which responds.
fn cluster_dir(at: &NodeAddressArgs) -> anyhow::Result<PathBuf> {
    let dir = at
        .certs
        .as_ref()
        .filter(|dir| dir.is_dir())
        .context(NEEDS_INIT_DIR)?;
    Ok(dir.components().collect())
}

impl AddNodeArgs {
    fn plan(
        &self,
        cluster: &ClusterConfigDirectory,
        members: &Members,
        status: &StatusJson,
    ) -> anyhow::Result<NodeAddition> {
        let listed = || status.nodes.iter().map(|node| node.id);
        let used = members.keys().map(|id| id.0).chain(listed());
        let next_id = used
            .map(|id| id.saturating_add(1))
            .fold(cluster.next_id, u64::max);
        let mut machine =
            parse_joining_nodes(std::slice::from_ref(&self.host), None, next_id, &[].into())?
                .remove(0);
        let host = machine.host.to_string();
        let on_host = cluster
            .hosts()
            .into_iter()
            .find(|(_, known)| *known == host)
            .map(|(id, _)| id);
        let is_running = |id| {
            status
                .nodes
                .iter()
                .any(|node| node.id == id && node.role != "down")
        };
        // After a recovery, the former nodes have files here, but are no members.
        let former = cluster.nodes.iter().find(|(id, node)| {
            !members.contains_key(&NodeId(**id)) && node.host() == machine.host.bracketed()
        });
        let former = former
            .filter(|_| on_host.is_none())
            .map(|(_, node)| &node.config);
        if let Some(id) = on_host.or(former.map(|config| config.node.0)) {
            ensure!(!is_running(id), "{host} is node {id}, which is running");
            machine.id = id;
        }
        if let Some(id) = self.replace {
            ensure!(
                members.contains_key(&NodeId(id)) || listed().any(|known| known == id),
                "there is no node {id}"
            );
            ensure!(
                !is_running(id),
                "node {id} is running. Add the new node without --replace, and run `quorate members remove --id {id}` once that is healthy"
            );
        }
        let predecessor = on_host
            .or(self.replace)
            .and_then(|id| Some((id, members.get(&NodeId(id))?)));
        let own_id = machine.id;
        let addition = NodeAddition {
            machine,
            votes: !(self.learner || self.reporting),
            is_reporting: self.reporting,
            priority: self.priority,
            is_member: on_host.is_some(),
            removal: self
                .replace
                .filter(|id| *id != own_id && listed().any(|known| known == *id)),
        };
        let predecessor_config =
            predecessor.and_then(|(id, _)| Some(&cluster.nodes.get(&id)?.config));
        let addition = self.inherit(
            addition,
            predecessor.map(|(_, member)| member),
            predecessor_config.or(former),
        )?;
        if addition.is_reporting || addition.priority.is_some() {
            require_placement(members)?;
        }
        Ok(addition)
    }

    /// Gives the new node the kind and the priority of the node whose place it takes, which has `config`.
    fn inherit(
        &self,
        mut new: NodeAddition,
        member: Option<&Member>,
        config: Option<&Config>,
    ) -> anyhow::Result<NodeAddition> {
        // The log has the kind of a node only after its first start.
        let (was_witness, was_reporting) =
            match member.filter(|it| it.incarnation != Incarnation::default()) {
                Some(member) => (member.witness, member.placement.is_reporting),
                None => config
                    .map(|it| (it.witness, it.placement.reporting))
                    .unwrap_or_default(),
            };
        let was_learner = match member {
            Some(member) => member.standing == Standing::Learner,
            None => config.is_some_and(|config| config.learner),
        };
        ensure!(
            !new.is_member || was_learner || new.votes,
            "{} is a voter; remove it with `quorate members remove` first",
            new.machine.host
        );
        new.machine.witness = self.witness || was_witness;
        new.votes &= !was_learner;
        new.is_reporting |= was_reporting;
        let inherited = member.map(|member| member.placement.priority);
        new.priority = new
            .priority
            .or(inherited.filter(|it| *it != Priority::default() && !new.machine.witness));
        Ok(new)
    }
}

impl NodeAddition {
    async fn register(
        &self,
        at: &NodeAddressArgs,
        addresses: PeerConfig<String>,
    ) -> anyhow::Result<()> {
        let node = self.machine.id;
        if let Some(lost) = self.removal {
            eprintln!("{}", change_members(at, Change::Remove(lost)).await?);
        }
        let add = AddMember {
            node,
            address: addresses.grpc,
            gate_address: addresses.gate,
            votes: self.votes,
        };
        let place = self.priority.map(|priority| PlaceMember {
            node,
            priority: Some(priority.into()),
            is_drained: None,
        });
        let changes = [
            (!self.is_member).then_some(Change::Add(add)),
            place.map(Change::Place),
        ];
        for change in changes.into_iter().flatten() {
            change_members(at, change)
                .await
                .context("failed to add the node; run the command again")?;
        }
        Ok(())
    }

    /// Renders the remaining steps. Indented lines are shell commands.
    fn instructions(&self, out: &Path, template: NodeId, members: &Members) -> String {
        let (id, host, name) = (self.machine.id, &self.machine.host, self.machine.dir_name());
        let from = shell_quote(&local_path_arg(&out.join(&name)));
        let to = shell_quote(&format!("{}:", host.bracketed()));
        let role = if self.votes {
            "becomes a voter once it has caught up"
        } else if self.is_reporting {
            "serves reports on its read-only port"
        } else {
            "stays a learner"
        };
        let mut text = format!(
            "{host} is node {id}, and {role}.\n\
         Its node.toml has the settings of node {template}; check that they suit the machine.\n\n  \
         scp -r {from} {to}\n\n\
         On {host}, with the package installed:\n\n  \
         sudo quorate install {name}\n"
        );
        // A member may be new too, if an earlier run failed after registering it.
        text += "\nIf the host is new, update your connection strings or load balancer, prometheus.yml, backup.env and proxy.toml.\n";
        if !self.is_member {
            let voters = 1 + members
                .iter()
                .filter(|(id, member)| {
                    member.standing == Standing::Voter && Some(id.0) != self.removal
                })
                .count();
            if self.votes && voters.is_multiple_of(2) {
                text += &format!(
                    "{voters} voters survive no more failures than {}: add or remove another.\n",
                    voters - 1
                );
            }
        }
        text
    }
}

/// Moves a node's former directory to `retired`, where other commands do not count it.
fn retire_dir(out: &Path, id: u64) -> anyhow::Result<()> {
    let (dir, retired) = (out.join(format!("node-{id}")), out.join("retired"));
    if dir.exists() {
        create_private_dir(&retired)?;
        let name = format!("node-{id}-{}", now().format("%Y%m%dT%H%M%S%.3f"));
        std::fs::rename(&dir, retired.join(name))
            .with_context(|| format!("failed to move {}", dir.display()))?;
    }
    Ok(())
}

fn update_client_config(out: &Path, addresses: impl Iterator<Item = String>) -> anyhow::Result<()> {
    let file = out.join("client.toml");
    let text = std::fs::read_to_string(&file).ok();
    let Some(mut config) = text.and_then(|text| text.parse::<toml_edit::DocumentMut>().ok()) else {
        return Ok(());
    };
    config["addr"] = toml_edit::value(addresses.collect::<toml_edit::Array>());
    replace_files(&[(file, config.to_string(), 0o644)])
}
