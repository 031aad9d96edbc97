//! The shell commands that stop an existing server, and copy all of its files into a node's data directory.

use std::path::Path;
use std::process::Command;

use quorate_client::output::shell::shell_quote;
use quorate_mysqld::{ServerDescription, ServerFiles};

pub(super) const DATADIR: &str = "/var/lib/quorate/mysql";
const REDO_DIR: &str = "#innodb_redo";

/// Returns the systemd unit of the MySQL server on this machine, if exactly one is active.
pub(super) fn find_unit() -> Option<String> {
    let list = [
        "list-units",
        "--plain",
        "--no-legend",
        "--state=active",
        "mysql.service",
        "mysqld.service",
        "mysql@*.service",
        "mysqld@*.service",
    ];
    let output = Command::new("systemctl").args(list).output().ok()?.stdout;
    let mut lines = str::from_utf8(&output).ok()?.lines();
    let (unit, _) = lines.next()?.trim().split_once(".service")?;
    lines.next().is_none().then(|| unit.to_owned())
}

/// The commands for the existing server's machine, and those that follow on the node's. None may run after one has failed.
#[derive(Default)]
pub(super) struct CopyCommands<'a> {
    /// The host of the node for `ssh` and for `rsync`, unless it is the server's machine.
    pub(super) remote: Option<(&'a str, &'a str)>,
    pub(super) on_source: Vec<String>,
    pub(super) on_node: Vec<String>,
}

impl CopyCommands<'_> {
    /// Symbolic links are followed, so that the node never writes to the old server's files.
    pub(super) fn copy(&mut self, from: &str, to: &str) {
        let (from, to) = (shell_quote(from), shell_quote(to));
        self.on_source.push(match self.remote {
            None => format!("sudo cp -aLT {from} {to}"),
            Some((_, host)) => format!("sudo rsync -aL {from} root@{host}:{to}"),
        });
    }

    pub(super) fn copy_data(&mut self, server: &ServerDescription, files: &ServerFiles) {
        let datadir = Path::new(server.variable("datadir"));
        let ssh = self
            .remote
            .map(|(host, _)| format!("ssh root@{host} "))
            .unwrap_or_default();
        // This fails if the server still runs, because the stopped unit was another one.
        let pid_file = datadir.join(server.variable("pid_file"));
        self.on_source.push(format!(
            "sudo test ! -e {}",
            shell_quote(&pid_file.to_string_lossy())
        ));
        // This fails if an earlier copy exists, whose stale files would damage the new one.
        self.on_source.push(format!("sudo {ssh}mkdir {DATADIR}"));
        self.copy(server.variable("datadir"), DATADIR);
        let redo = datadir.join(server.variable("innodb_log_group_home_dir"));
        if redo != datadir {
            // The data directory may still have the redo log from before the option was set.
            let target = format!("{DATADIR}/{REDO_DIR}");
            self.on_source
                .push(format!("sudo {ssh}rm -rf {}", shell_quote(&target)));
            self.copy(&format!("{}/", redo.join(REDO_DIR).display()), &target);
        }
        let system_dir = datadir.join(server.variable("innodb_data_home_dir"));
        let system = server.variable("innodb_data_file_path").split(';');
        let system = system.filter_map(|file| Some(system_dir.join(file.split(':').next()?)));
        for file in system.chain(files.undo_tablespaces.iter().map(|file| datadir.join(file))) {
            let name = file.file_name().unwrap_or_default().display();
            let target = format!("{DATADIR}/{name}");
            match file.strip_prefix(datadir) {
                _ if file.parent() == Some(datadir) => {}
                // InnoDB refuses to start with two files of one tablespace.
                Ok(inner) if !inner.starts_with("..") => {
                    let from = shell_quote(&format!("{DATADIR}/{}", inner.display()));
                    self.on_node
                        .push(format!("sudo mv {from} {}", shell_quote(&target)));
                }
                _ => self.copy(&file.display().to_string(), &target),
            }
        }
        self.on_node.extend(fix_binlog_index(server, datadir));
    }
}

/// The index lists absolute paths if the option `log-bin` has one. The node reads it only if it has the default name.
fn fix_binlog_index(server: &ServerDescription, datadir: &Path) -> Option<String> {
    let is_read = Path::new(server.variable("log_bin_index")) == datadir.join("binlog.index");
    let has_files = Path::new(server.variable("log_bin_basename")).parent() == Some(datadir);
    is_read.then(|| match has_files {
        true => format!("sudo sed -i 's|.*/|./|' {DATADIR}/binlog.index"),
        false => format!("sudo rm {DATADIR}/binlog.index"),
    })
}
