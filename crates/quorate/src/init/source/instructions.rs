//! The report of `quorate init --from`, and the commands that move the server's data into the cluster.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use quorate_client::files::hosts::NodeIdHostAndRole;
use quorate_client::output::shell::shell_quote;
use quorate_client::output::size::format_size;
use quorate_mysqld::Severity;

use super::SourceServer;
use super::copy_commands::CopyCommands;

pub(in crate::init) const ACCOUNTS_FILE: &str = "accounts.sql";
pub(in crate::init) const FOLLOWER_FILE: &str = "follower.toml";
/// The name of the proxy for the applications on the server's machine.
pub(in crate::init) const LOCAL_PROXY: &str = "local";

/// Renders what was carried over, and what needs attention.
pub(in crate::init) fn render_report(source: &SourceServer) -> String {
    let (server, options) = (&source.server, &source.options);
    let mut text = format!(
        "\nInspected MySQL {} on {}, and carried {} options over to mysqld.extra.\n",
        server.version,
        server.variable("hostname"),
        options.extra.len()
    );
    if let Some(zone) = &source.system_zone {
        let _ = writeln!(
            text,
            "Its system time zone is {zone}, which all nodes will use."
        );
    }
    text.push_str("\nChanged or dropped options:\n\n");
    let mut by_reason = BTreeMap::<_, Vec<_>>::new();
    for option in &options.changed {
        by_reason
            .entry(&option.reason)
            .or_default()
            .push(option.name.as_str());
    }
    for (reason, names) in by_reason {
        let _ = writeln!(text, "- {}: {reason}", names.join(", "));
    }
    text.push_str(
        "\nThe server reports only options that are also variables, with their current values. Check my.cnf for others, such\n\
         as performance-schema-instrument, log-isam or skip-character-set-client-handshake, and for edits since its start.\n\
         Where mysqld derives a default from the machine, the nodes' value may differ.\n",
    );
    if !source.problems.is_empty() {
        text.push_str("\nBefore you move the data:\n\n");
    }
    for finding in &source.problems {
        let label = match finding.severity {
            Severity::Blocking => "error",
            Severity::Warning => "warning",
            Severity::Info => "note",
        };
        let _ = writeln!(
            text,
            "- {label}: {}\n  Remedy: {}",
            finding.problem, finding.advice
        );
    }
    text.replace(|c: char| c.is_control() && c != '\n', " ")
}

pub(in crate::init) fn remind_of_errors(source: &SourceServer) -> Option<&'static str> {
    let has_errors = source
        .problems
        .iter()
        .any(|it| it.severity == Severity::Blocking);
    has_errors.then_some(
        "\nFix the errors in the report above first. With them, the cluster does not start, or an application cannot log in.\n",
    )
}

/// Renders the steps from the server to a cluster whose other nodes are waiting. `dir` is the quoted cluster directory, and
/// `name` that of the first node on its machine.
pub(in crate::init) fn render_steps(
    source: &SourceServer,
    (file, dir): (&Path, &str),
    first: &NodeIdHostAndRole,
    name: &str,
) -> String {
    let mut text = String::new();
    if !source.account_sql.is_empty() {
        let _ = write!(
            text,
            "\nReview the proposed accounts, and create them on the old server's machine:\n\n  \
             sudo mysql -S {} -u root -p < {dir}/{ACCOUNTS_FILE}\n",
            shell_quote(source.server.variable("socket"))
        );
    }
    let _ = write!(
        text,
        "\nEach node needs {} for the data. Before any downtime, check {}:\n\n  sudo quorate install {name} --no-start\n",
        format_size(source.record.data_bytes),
        first.host
    );
    append_move(&mut text, source, first, name);
    append_live_migration(&mut text, source, (file, dir), first, name);
    let proxy = match source.addresses.is_source_local() {
        true => format!("Run:\n\n  sudo quorate install {dir}/proxy-{LOCAL_PROXY}"),
        false => format!(
            "Copy {dir}/proxy-{LOCAL_PROXY} there, and run:\n\n  sudo quorate install proxy-{LOCAL_PROXY}"
        ),
    };
    let _ = write!(
        text,
        "\nOnce the old server has stopped, the applications on its machine keep {} through a proxy.\n{proxy}\n",
        source.local_addresses().join(" and ")
    );
    let _ = write!(
        text,
        "\nOn {}, compare the cluster with the old server:\n\n  sudo -u mysql quorate check\n",
        first.host
    );
    if let Some(port) = source.remote_port() {
        let _ = writeln!(
            text,
            "\nApplications on other machines use port {port} of any node."
        );
    }
    text
}

fn append_move(text: &mut String, source: &SourceServer, first: &NodeIdHostAndRole, name: &str) {
    let (host, bracketed) = (first.host.to_string(), first.host.bracketed());
    let is_on_first = source.addresses.source_node == Some(first.id);
    let mut commands = CopyCommands {
        remote: (!is_on_first).then_some((&host, &bracketed)),
        ..CopyCommands::default()
    };
    commands.copy_data(&source.server, &source.files);
    if let Some((from, to)) = source.keyring() {
        commands.copy(from, to);
    }
    let (unit, hint) = match &source.unit {
        Some(unit) => (shell_quote(unit), ""),
        None => ("UNIT".to_owned(), ", where UNIT is usually mysql or mysqld"),
    };
    let (mut on_source, mut on_node) = (commands.on_source, commands.on_node);
    on_source.insert(0, format!("sudo systemctl disable --now {unit}"));
    on_node.push("sudo chown -R mysql:mysql /var/lib/quorate".to_owned());
    on_node.push(format!("sudo quorate install {name} --bootstrap"));
    let between = match is_on_first {
        true => " &&\n  ".to_owned(),
        false => format!("\n\nThen on {host}:\n\n  "),
    };
    let _ = writeln!(
        text,
        "\nEither move the data directory, with downtime. Run this on the old server's machine{hint}.\n\
         If the server still runs after the first command, the others stop without a message:\n\n  {}",
        [on_source, on_node]
            .map(|it| it.join(" &&\n  "))
            .join(&between)
    );
}

fn append_live_migration(
    text: &mut String,
    source: &SourceServer,
    (file, dir): (&Path, &str),
    first: &NodeIdHostAndRole,
    name: &str,
) {
    text.push_str("\nOr migrate without downtime.");
    if source.server.variable("gtid_mode") != "ON" {
        text.push_str(" That needs gtid_mode=ON on the old server.");
    }
    if let (Some(node), Some(port)) = (source.addresses.source_node, source.remote_port()) {
        let _ = write!(
            text,
            "\nUntil the old server has stopped, change port {port} to 7010 in /etc/quorate/node.toml of node {node}."
        );
    }
    let host = &first.host;
    let file = shell_quote(&file.display().to_string());
    let _ = write!(
        text,
        "\nThe address in {file} must be one that every node can reach. Copy that file to {host} as old.toml, and run there:\n\n  \
         sudo install -o mysql -g mysql -m 600 old.toml /etc/quorate/\n  \
         sudo -u mysql quorate follow copy --source /etc/quorate/old.toml --config /etc/quorate/node.toml\n  \
         sudo quorate install {name} --bootstrap\n\n\
         When all nodes are healthy, move the writes from this machine:\n\n  \
         quorate follow switch --source {file} --follower {dir}/{FOLLOWER_FILE}\n"
    );
}
