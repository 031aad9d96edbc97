//! The instructions that `quorate init` prints for installing and starting a new cluster.

use std::fmt::Write;
use std::path::Path;

use quorate_client::files::hosts::NodeIdHostAndRole;
use quorate_client::output::shell::{local_path_arg, shell_quote};

/// Renders the remaining manual steps. Indented lines are shell commands.
pub(super) fn render(out: &Path, machines: &[NodeIdHostAndRole], prometheus: bool) -> String {
    let dir = shell_quote(&local_path_arg(out));
    let mut text = format!("Wrote {dir}, with a directory for each node.\n");
    text.push_str("\nInstall the package on each machine. Then run on this machine:\n\n");
    for machine in machines {
        let from = shell_quote(&format!("{}/{}", local_path_arg(out), machine.dir_name()));
        let to = shell_quote(&format!("{}:", machine.host.bracketed()));
        let _ = writeln!(text, "  scp -r {from} {to}");
    }
    for machine in machines {
        let (host, name) = (&machine.host, machine.dir_name());
        let (purpose, start) = match machine.id {
            1 => (
                ", first and only once, to bootstrap the cluster",
                "sudo systemctl enable quorate && sudo systemctl start quorate-bootstrap",
            ),
            _ => ("", "sudo systemctl enable --now quorate"),
        };
        let _ = write!(
            text,
            "\nOn {host}{purpose}:\n\n  \
             sudo install -o mysql -g mysql -m 600 {name}/* /etc/quorate/ && rm -r {name}\n  \
             sudo -u mysql quorate check --config /etc/quorate/node.toml &&\n    {start}\n"
        );
    }
    if let Some(first) = machines.first() {
        let admin_address = shell_quote(&format!("{}:7013", first.host.bracketed()));
        let _ = write!(
            text,
            "\nWatch the nodes start:\n\n  quorate status --addr {admin_address} --certs {dir} --watch\n\n\
             Then create an account for an application, on {}:\n\n  \
             sudo -u mysql quorate account --config /etc/quorate/node.toml --name app --database shop\n",
            first.host
        );
    }
    append_operations_steps(&mut text, &dir, prometheus);
    let _ = write!(
        text,
        "\nKeep {dir} private: ca-key.pem can sign new certificates, and admin.pem grants \
         administrative access to the cluster.\n"
    );
    text
}

/// Appends the steps for the backup host and, if requested, the Prometheus host.
fn append_operations_steps(text: &mut String, dir: &str, prometheus: bool) {
    let _ = write!(
        text,
        "\nFor backups, install the package on a machine that is not a node, and copy {dir}/backup \
         there:\n\n  \
         sudo install -o mysql -g mysql -m 600 backup/* /etc/quorate/ && rm -r backup\n  \
         sudo systemctl enable --now quorate-archive quorate-backup.timer quorate-backup-verify.timer\n  \
         sudo systemctl start quorate-backup\n"
    );
    if prometheus {
        let _ = write!(
            text,
            "\nCopy {dir}/prometheus to the Prometheus host, and run there:\n\n  \
             sudo install -o prometheus -m 600 prometheus/* /etc/prometheus/ && rm -r prometheus\n  \
             sudo systemctl restart prometheus\n"
        );
    }
}
