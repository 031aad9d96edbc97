//! The instructions that `quorate init --add` prints for bringing new nodes into the cluster.

use std::fmt::Write;
use std::path::Path;

use crate::files::hosts::Machine;
use crate::files::known::{Known, host};
use crate::say::shell::{local, shell};

/// Renders the remaining manual steps. Indented lines are shell commands.
pub(super) fn text(out: &Path, known: &Known, machines: &[Machine]) -> String {
    let folder = shell(&local(out));
    let hosts: Vec<String> = machines.iter().map(|one| one.host.to_string()).collect();
    let hosts = list(&hosts);
    let mut text = String::new();
    for machine in machines {
        let (name, like) = (machine.folder(), known.like(machine).folder.display());
        let _ = writeln!(
            text,
            "Wrote {folder}/{name}. Its node.toml is based on the one in {like}; check that the \
             settings suit {}.",
            machine.host
        );
    }
    let _ = write!(text, "\nInstall the package on {hosts}. Then run on this machine:\n\n");
    for machine in machines {
        let from = shell(&format!("{}/{}", local(out), machine.folder()));
        let _ = writeln!(
            text,
            "  scp -r {from} {}",
            copy_to(&machine.host.before_port())
        );
    }
    let addresses = known.addresses(machines);
    let asked = known
        .nodes
        .values()
        .next()
        .map(|node| node.config.reached_at.grpc.to_string());
    let at = format!(
        "--addr {} --certs {folder}",
        shell(&asked.unwrap_or_default())
    );
    for machine in machines {
        if let Some(peer) = addresses.get(&machine.id) {
            let (id, grpc, gate) = (machine.id, shell(&peer.grpc), shell(&peer.gate));
            let _ = writeln!(
                text,
                "  quorate members add --id {id} --grpc {grpc} --gate {gate} {at}"
            );
        }
    }
    for machine in machines {
        let name = machine.folder();
        let _ = write!(
            text,
            "\nOn {}:\n\n  \
             sudo install -o mysql -g mysql -m 600 {name}/* /etc/quorate/ && rm -r {name}\n  \
             sudo -u mysql quorate check --config /etc/quorate/node.toml &&\n    \
             sudo systemctl enable --now quorate\n",
            machine.host
        );
    }
    votes(&mut text, machines, addresses.len(), &at);
    certificates(&mut text, out, known, &hosts);
    if out.join("prometheus").exists() {
        let _ = writeln!(text, "\nAdd {hosts} to the targets in prometheus.yml.");
    }
    text
}

/// Appends the step that promotes the new learners to voters. It can be postponed, because a
/// learner already serves reads.
fn votes(text: &mut String, machines: &[Machine], votes: usize, at: &str) {
    match votes.is_multiple_of(2) {
        true => {
            let _ = write!(
                text,
                "\nPromote the new node to voter when another node joins or leaves: {votes} voters \
                 survive no more failures than {}. Run on this machine:\n\n",
                votes - 1
            );
        }
        false => text.push_str("\nPromote the new node to voter once it has caught up. Run on this \
             machine:\n\n"),
    }
    let _ = write!(text, "  quorate status --wait 60m {at}");
    for machine in machines {
        let _ = write!(
            text,
            " &&\n    quorate members promote --id {} {at}",
            machine.id
        );
    }
    text.push('\n');
}

/// Appends the steps that install the new application certificate on the existing nodes, whose
/// current one does not include the new hosts.
fn certificates(text: &mut String, out: &Path, known: &Known, new: &str) {
    let nodes: Vec<_> = known.with_port_files().collect();
    let Some((_, names)) = nodes.first() else {
        return;
    };
    let _ = write!(
        text,
        "\nThe certificate of the application ports now includes {new}. Copy it to the existing \
         nodes. Run on this machine:\n\n"
    );
    let mut hosts = Vec::new();
    for (node, names) in &nodes {
        let path = |file| shell(&format!("{}/{}/{file}", local(out), node.name()));
        let (certificate, key) = (path(&names.certificate), path(&names.key));
        let _ = writeln!(text, "  scp {certificate} {key} {}", copy_to(&node.host()));
        hosts.extend(host(&node.config.reached_at.grpc));
    }
    let (hosts, files) = (
        list(&hosts),
        format!("{} {}", shell(&names.certificate), shell(&names.key)),
    );
    let (how, take) = match names.is_reloaded {
        true => ("", "reload"),
        // mysqld reads its certificate only at startup.
        false => (
            ", one at a time with the primary last, each after `quorate status` shows all nodes healthy",
            "restart",
        ),
    };
    let _ = write!(
        text,
        "\nOn {hosts}{how}:\n\n  \
         sudo install --backup=numbered -o mysql -g mysql -m 600 {files} /etc/quorate/ &&\n    \
         rm {files} && sudo systemctl {take} quorate\n"
    );
}

/// Returns the `scp` destination for the home directory on `host`.
fn copy_to(host: &str) -> String {
    shell(&format!("{host}:"))
}

fn list(words: &[String]) -> String {
    match words {
        [rest @ .., last] if !rest.is_empty() => format!("{} and {last}", rest.join(", ")),
        _ => words.concat(),
    }
}
