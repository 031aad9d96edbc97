//! The instructions that `quorate init` prints for installing and starting a new cluster.

use std::fmt::Write;
use std::path::Path;

use crate::files::hosts::Machine;
use crate::say::shell::{local, shell};

/// Renders the remaining manual steps. Indented lines are shell commands.
pub(super) fn text(out: &Path, machines: &[Machine], prometheus: bool) -> String {
    let folder = shell(&local(out));
    let mut text = format!("Wrote {folder}, with a directory for each node.\n");
    text.push_str("\nInstall the package on each machine. Then run on this machine:\n\n");
    for machine in machines {
        let from = shell(&format!("{}/{}", local(out), machine.folder()));
        let to = shell(&format!("{}:", machine.host.before_port()));
        let _ = writeln!(text, "  scp -r {from} {to}");
    }
    for machine in machines {
        let (host, name) = (&machine.host, machine.folder());
        let (what, start) = match machine.id {
            1 => (
                ", first and only once, to bootstrap the cluster",
                "sudo systemctl enable quorate && sudo systemctl start quorate-bootstrap",
            ),
            _ => ("", "sudo systemctl enable --now quorate"),
        };
        let _ = write!(
            text,
            "\nOn {host}{what}:\n\n  \
             sudo install -o mysql -g mysql -m 600 {name}/* /etc/quorate/ && rm -r {name}\n  \
             sudo -u mysql quorate check --config /etc/quorate/node.toml &&\n    {start}\n"
        );
    }
    if let Some(first) = machines.first() {
        let at = shell(&format!("{}:7013", first.host.before_port()));
        let _ = write!(
            text,
            "\nWatch the nodes start:\n\n  quorate status --addr {at} --certs {folder} --watch\n\n\
             Then create an account for an application, on {}:\n\n  \
             sudo -u mysql quorate account --config /etc/quorate/node.toml --name app --database shop\n",
            first.host
        );
    }
    others(&mut text, &folder, prometheus);
    let _ = write!(
        text,
        "\nKeep {folder} private: ca-key.pem can sign new certificates, and admin.pem grants \
         administrative access to the cluster.\n"
    );
    text
}

/// Appends the steps for the backup host and, if requested, the Prometheus host.
fn others(text: &mut String, folder: &str, prometheus: bool) {
    let _ = write!(
        text,
        "\nFor backups, install the package on a machine that is not a node, and copy {folder}/backup \
         there:\n\n  \
         sudo install -o mysql -g mysql -m 600 backup/* /etc/quorate/ && rm -r backup\n  \
         sudo systemctl enable --now quorate-archive quorate-backup.timer quorate-backup-verify.timer\n  \
         sudo systemctl start quorate-backup\n"
    );
    if prometheus {
        let _ = write!(
            text,
            "\nCopy {folder}/prometheus to the Prometheus host, and run there:\n\n  \
             sudo install -o prometheus -m 600 prometheus/* /etc/prometheus/ && rm -r prometheus\n  \
             sudo systemctl restart prometheus\n"
        );
    }
}
