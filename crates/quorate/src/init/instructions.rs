//! The instructions that `quorate init` prints for installing and starting a new cluster.

use std::fmt::Write;
use std::path::Path;

use quorate_client::files::hosts::NodeIdHostAndRole;
use quorate_client::output::shell::{local_path_arg, shell_quote};

use super::ClusterPlan;
use super::source::instructions::{remind_of_errors, render_report, render_steps};

/// Renders the remaining manual steps. Lines with an indentation of two spaces after an empty one are shell commands.
pub(super) fn render(out: &Path, plan: &ClusterPlan<'_>) -> String {
    let dir = shell_quote(&local_path_arg(out));
    let mut text = format!("Wrote {dir}, with a directory for each node.\n");
    text.extend(plan.source.map(|(source, _)| render_report(source)));
    let is_local = |machine| {
        plan.source
            .is_some_and(|(source, _)| source.addresses.is_this_machine(machine))
    };
    // The directory's path on its own machine.
    let path_of = |machine| match is_local(machine) {
        true => format!("{dir}/{}", NodeIdHostAndRole::dir_name(machine)),
        false => machine.dir_name(),
    };
    text.push_str(match plan.machines.iter().all(is_local) {
        true => "\nInstall the package.\n",
        false => "\nInstall the package on each machine. Then run on this machine:\n\n",
    });
    for machine in plan.machines.iter().filter(|machine| !is_local(machine)) {
        let from = shell_quote(&format!("{}/{}", local_path_arg(out), machine.dir_name()));
        let to = shell_quote(&format!("{}:", machine.host.bracketed()));
        let _ = writeln!(text, "  scp -r {from} {to}");
    }
    let Some((first, others)) = plan.machines.split_first() else {
        return text;
    };
    for machine in others {
        let (host, name) = (&machine.host, path_of(machine));
        let _ = write!(text, "\nOn {host}:\n\n  sudo quorate install {name}\n");
    }
    let host = &first.host;
    let _ = match plan.source {
        Some((source, file)) => write!(
            text,
            "{}",
            render_steps(source, (file, &dir), first, &path_of(first))
        ),
        None => write!(
            text,
            "\nOn {host}, bootstrap the cluster, and create an account for an application:\n\n  \
             sudo quorate install {} --bootstrap\n  sudo quorate account --name app --database shop\n",
            first.dir_name()
        ),
    };
    let admin_address = shell_quote(&format!("{}:7013", host.bracketed()));
    let _ = write!(
        text,
        "\nWait on this machine until all nodes are healthy:\n\n  quorate status --addr {admin_address} --certs {dir} --wait 60m\n"
    );
    append_proxy_steps(&mut text, &dir, plan);
    append_operations_steps(&mut text, &dir, plan);
    let _ = write!(
        text,
        "\nKeep {dir} private: ca-key.pem can sign new certificates, and admin.pem grants \
         administrative access to the cluster.\n"
    );
    text.extend(plan.source.and_then(|(source, _)| remind_of_errors(source)));
    text
}

fn append_proxy_steps(text: &mut String, dir: &str, plan: &ClusterPlan<'_>) {
    for name in plan.proxies {
        let _ = write!(
            text,
            "\nThe nodes' files are ready for the proxy {name}, so they need no edit or restart. Copy {dir}/proxy-{name} to each\n\
             machine of that application, which then connects to 127.0.0.1:7010:\n\n  sudo quorate install proxy-{name}\n"
        );
    }
    if plan.proxies.is_empty() && plan.source.is_none() {
        text.push_str(
            "\nA proxy beside each application keeps its connections when a node fails. To prepare one, run\n\
             `quorate add-proxy NAME` before you copy the nodes' files. Later, the first proxy needs a rolling restart.\n",
        );
    }
}

/// Appends the steps for the backup host and, if requested, the Prometheus host.
fn append_operations_steps(text: &mut String, dir: &str, plan: &ClusterPlan<'_>) {
    let _ = write!(
        text,
        "\nFor backups, install the package on a machine that is not a node, and copy {dir}/backup \
         there:\n\n  \
         sudo install -o mysql -g mysql -m 600 backup/* /etc/quorate/ && rm -r backup\n  \
         sudo systemctl enable --now quorate-archive quorate-backup.timer quorate-backup-verify.timer\n  \
         sudo systemctl start quorate-backup\n"
    );
    if plan.prometheus {
        let own = format!("/etc/prometheus/quorate-{}", plan.name());
        let _ = write!(
            text,
            "\nCopy {dir}/prometheus to the Prometheus host, and run there:\n\n  \
             sudo install -o prometheus -m 600 prometheus/* /etc/prometheus/ && rm -r prometheus\n  \
             sudo systemctl restart prometheus\n\n\
             If it already monitors another cluster, install the files with these commands instead:\n\n  \
             sudo install -D -t {own} -o prometheus -m 600 prometheus/*\n  \
             sudo tee -a /etc/prometheus/prometheus.yml < prometheus/jobs.yml && rm -r prometheus\n  \
             sudo systemctl restart prometheus\n"
        );
    }
}
