//! `quorate mysqld`: the launcher that a service manager runs instead of starting mysqld directly.

use std::path::PathBuf;

use anyhow::Context;
use quorate_config::Config;
use quorate_mysqld::exec_requested_server;

/// Start mysqld at the request of a running node. For use in a service manager's unit.
///
/// A node with `mysqld.start` in its config file first inspects the data directory, and then
/// requests a single start of mysqld. Without such a request this command exits immediately, so it
/// starts nothing when run manually, at boot, or after a crash. With systemd, use it as the unit's
/// ExecStart, with Restart=no and KillSignal=SIGKILL.
#[derive(Debug, clap::Args)]
pub(crate) struct MysqldArgs {
    /// Path to the node's config file.
    #[arg(long, value_name = "FILE", default_value = crate::machine::NODE_CONFIG)]
    pub(crate) config: PathBuf,
}

/// Replaces this process with mysqld. Returns only on error.
pub(crate) fn run(args: &MysqldArgs) -> anyhow::Result<()> {
    let config = Config::load(&args.config)?;
    anyhow::ensure!(
        config.mysqld.start.is_some(),
        "{} does not set mysqld.start, so the node starts mysqld itself",
        args.config.display()
    );
    let error = exec_requested_server(&config.mysqld_start_request_file(), &config.mysql_dir());
    Err(error).context("failed to execute mysqld")
}
