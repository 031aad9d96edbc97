//! The instructions that `quorate init --add` prints for bringing new nodes into the cluster.

use std::fmt::Write;
use std::path::Path;

use quorate_client::files::hosts::NodeIdHostAndRole;
use quorate_client::files::init_dir::{ClusterConfigDirectory, normalized_host};
use quorate_client::output::shell::{local_path_arg, shell_quote};

/// Renders the remaining manual steps. Indented lines are shell commands.
pub(super) fn render(
    out: &Path,
    cluster: &ClusterConfigDirectory,
    machines: &[NodeIdHostAndRole],
) -> String {
    let dir = shell_quote(&local_path_arg(out));
    let hosts: Vec<String> = machines
        .iter()
        .map(|machine| machine.host.to_string())
        .collect();
    let hosts = join_with_and(&hosts);
    let mut text = describe_removed_nodes(&dir, cluster);
    for machine in machines {
        let (name, template_dir) = (
            machine.dir_name(),
            cluster.template_for(machine).dir.display(),
        );
        let _ = writeln!(
            text,
            "Wrote {dir}/{name}. Its node.toml is based on the one in {template_dir}; check that the \
             settings suit {}.",
            machine.host
        );
    }
    let _ = write!(
        text,
        "\nInstall the package on {hosts}. Then run on this machine:\n\n"
    );
    for machine in machines {
        let from = shell_quote(&format!("{}/{}", local_path_arg(out), machine.dir_name()));
        let _ = writeln!(
            text,
            "  scp -r {from} {}",
            scp_destination(&machine.host.bracketed())
        );
    }
    let addresses = cluster.addresses(machines);
    let admin_address = cluster
        .nodes
        .values()
        .next()
        .map(|node| node.config.advertised.grpc.to_string());
    let admin_flags = format!(
        "--addr {} --certs {dir}",
        shell_quote(&admin_address.unwrap_or_default())
    );
    for machine in machines {
        if let Some(peer) = addresses.get(&machine.id) {
            let (id, grpc, gate) = (machine.id, shell_quote(&peer.grpc), shell_quote(&peer.gate));
            let _ = writeln!(
                text,
                "  quorate members add --id {id} --grpc {grpc} --gate {gate} {admin_flags}"
            );
        }
    }
    for machine in machines {
        let name = machine.dir_name();
        let _ = write!(
            text,
            "\nOn {}:\n\n  sudo quorate install {name}\n",
            machine.host
        );
    }
    append_promotion(&mut text, machines, addresses.len(), &admin_flags);
    append_certificate_steps(&mut text, out, cluster, &hosts);
    if out.join("prometheus").exists() {
        let _ = writeln!(text, "\nAdd {hosts} to the targets in prometheus.yml.");
    }
    text
}

/// Names the nodes that are not counted, so that the operator notices a directory that is only lost.
fn describe_removed_nodes(dir: &str, cluster: &ClusterConfigDirectory) -> String {
    let mut text = String::new();
    for id in &cluster.removed {
        let _ = writeln!(
            text,
            "Node {id} is treated as removed, because {dir}/node-{id} does not exist. Delete \
             [peers.{id}] from the other nodes' node.toml, unless the node is still a member."
        );
    }
    text
}

/// Appends the step that promotes the new learners to voters. It can be postponed, because a
/// learner already serves reads.
fn append_promotion(
    text: &mut String,
    machines: &[NodeIdHostAndRole],
    voters: usize,
    admin_flags: &str,
) {
    match voters.is_multiple_of(2) {
        true => {
            let _ = write!(
                text,
                "\nPromote the new node to voter when another node joins or leaves: {voters} voters \
                 survive no more failures than {}. Run on this machine:\n\n",
                voters - 1
            );
        }
        false => text.push_str(
            "\nPromote the new node to voter once it has caught up. Run on this \
             machine:\n\n",
        ),
    }
    let _ = write!(text, "  quorate status --wait 60m {admin_flags}");
    for machine in machines {
        let _ = write!(
            text,
            " &&\n    quorate members promote --id {} {admin_flags}",
            machine.id
        );
    }
    text.push('\n');
}

/// Appends the steps that install the new application certificate on the existing nodes, whose
/// current one does not include the new hosts.
fn append_certificate_steps(
    text: &mut String,
    out: &Path,
    cluster: &ClusterConfigDirectory,
    new_hosts: &str,
) {
    let nodes: Vec<_> = cluster.nodes_with_port_certs().collect();
    let Some((_, names)) = nodes.first() else {
        return;
    };
    let _ = write!(
        text,
        "\nThe certificate of the application ports now includes {new_hosts}. Copy it to the existing \
         nodes. Run on this machine:\n\n"
    );
    let mut hosts = Vec::new();
    for (node, names) in &nodes {
        let path = |file| {
            shell_quote(&format!(
                "{}/{}/{file}",
                local_path_arg(out),
                node.dir_name()
            ))
        };
        let (certificate, key) = (path(&names.certificate), path(&names.key));
        let _ = writeln!(
            text,
            "  scp {certificate} {key} {}",
            scp_destination(&node.host())
        );
        hosts.extend(normalized_host(&node.config.advertised.grpc));
    }
    let (hosts, files) = (
        join_with_and(&hosts),
        format!(
            "{} {}",
            shell_quote(&names.certificate),
            shell_quote(&names.key)
        ),
    );
    let (order, action) = match names.reloads_on_sighup {
        true => ("", "reload"),
        // mysqld reads its certificate only at startup.
        false => (
            ", one at a time with the primary last, each after `quorate status` shows all nodes healthy",
            "restart",
        ),
    };
    let _ = write!(
        text,
        "\nOn {hosts}{order}:\n\n  \
         sudo install --backup=numbered -o mysql -g mysql -m 600 {files} /etc/quorate/ &&\n    \
         rm {files} && sudo systemctl {action} quorate\n"
    );
}

/// Returns the `scp` destination for the home directory on `host`.
fn scp_destination(host: &str) -> String {
    shell_quote(&format!("{host}:"))
}

fn join_with_and(items: &[String]) -> String {
    match items {
        [rest @ .., last] if !rest.is_empty() => format!("{} and {last}", rest.join(", ")),
        _ => items.concat(),
    }
}
