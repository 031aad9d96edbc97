//! Gives a new cluster its accounts, its time zone tables and the results of the init scripts, once.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_config::Config;
use quorate_mysqld::{AdminSession, InitialAccounts, InitializationMarker};
use quorate_types::{ClusterView, Role, Secret};
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::machine::local_mysqld::connect_local;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_DELAY: Duration = Duration::from_secs(5);

const SCRIPTS_DIR: &str = "/docker-entrypoint-initdb.d";
/// The steps that need MySQL's own programs, as shell functions.
const SHELL_STEPS: &str = include_str!("initial_data.sh");

/// Returns once this node's server has the initial data. Creates it if the server is the primary.
///
/// That waits until a majority of the nodes has joined. Until then, a commit may be on one disk only.
pub(super) async fn create_once(
    accounts: InitialAccounts,
    config: Config,
    views: watch::Receiver<Arc<ClusterView>>,
) {
    loop {
        sleep(POLL_INTERVAL).await;
        let view = views.borrow().clone();
        let Some(own) = view.nodes.get(&config.node).filter(|own| own.healthy) else {
            continue;
        };
        let voters = view.nodes.values().filter(|node| !node.learner);
        let is_majority = |count: usize| count * 2 > config.peers.len() + 1;
        // This also applies to restored data, which already has the accounts.
        if !is_majority(voters.clone().count()) {
            continue;
        }
        // A cluster that follows an external source gets its accounts from there.
        let is_following = view.nodes.values().any(|node| node.following.is_some());
        if is_following || own.executed.contains(InitializationMarker::Finished.gtid()) {
            return;
        }
        let has_majority = is_majority(voters.filter(|node| node.healthy).count());
        let result = match connect_local(&config, "root", Secret::default()).await {
            Ok(mut root) if own.role == Role::Primary && has_majority => {
                create(&mut root, &accounts, &config).await
            }
            Err(error) if error.is_login_refused() => {
                tracing::info!(
                    "ignoring the MYSQL_* variables, because root cannot log in without a password"
                );
                return;
            }
            result => result.map(drop).map_err(Into::into),
        };
        if let Err(error) = result {
            let error = format!("{error:#}");
            tracing::warn!(error, "failed to initialize the cluster, will retry");
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Runs on the primary. Only the init scripts cannot be repeated after a failure.
async fn create(
    root: &mut AdminSession,
    accounts: &InitialAccounts,
    config: &Config,
) -> anyhow::Result<()> {
    let executed = root.gtid_executed().await?;
    if executed.contains(InitializationMarker::Finished.gtid()) {
        return Ok(());
    }
    let has_scripts = has_scripts()?;
    ensure!(
        !has_scripts || !executed.contains(InitializationMarker::ScriptsStarted.gtid()),
        "an init script failed or was interrupted, so the data may be incomplete: correct the script \
         and delete the volumes of all nodes, or remove the scripts to keep the data as it is"
    );
    tracing::info!("creating the initial database and accounts");
    root.create_initial_accounts(accounts).await?;
    if !root.has_time_zones().await? {
        run_shell_step("load_time_zones", config).await?;
    }
    // The scripts never run on existing data, as in MySQL's image.
    if has_scripts && !root.has_application_tables().await? {
        run_shell_step("check_scripts", config).await?;
        root.commit_marker(InitializationMarker::ScriptsStarted)
            .await?;
        run_shell_step("run_scripts", config).await?;
    }
    Ok(root.commit_marker(InitializationMarker::Finished).await?)
}

fn has_scripts() -> anyhow::Result<bool> {
    match std::fs::read_dir(SCRIPTS_DIR) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        entries => {
            let entries = entries.with_context(|| format!("failed to read {SCRIPTS_DIR}"))?;
            // The volume of an empty ConfigMap has hidden entries.
            let mut names = entries.flatten().map(|entry| entry.file_name());
            Ok(names.any(|name| !name.as_encoded_bytes().starts_with(b".")))
        }
    }
}

/// Runs a function of [`SHELL_STEPS`], whose output goes to the container's log.
async fn run_shell_step(function: &str, config: &Config) -> anyhow::Result<()> {
    let mut bash = Command::new("bash");
    bash.args(["-c", SHELL_STEPS, "initialize", function])
        .env("MYSQL_UNIX_PORT", &config.mysqld.socket)
        .env("QUORATE_SCRIPTS_DIR", SCRIPTS_DIR);
    // These may have come from a `_FILE` variable.
    for name in ["MYSQL_DATABASE", "MYSQL_USER", "MYSQL_PASSWORD"] {
        bash.env(name, super::variable(name)?.unwrap_or_default());
    }
    let status = bash.stdin(Stdio::null()).kill_on_drop(true).status().await;
    let status = status.context("failed to run bash")?;
    ensure!(
        status.success(),
        "the step {function} failed with {status}; the lines above show the cause"
    );
    Ok(())
}
