//! `quorate check`: preflight checks of a node's configuration, host and MySQL settings.

mod old_server;
mod owners;
mod paths;
mod report;
mod standalone_proxy;

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use quorate_client::files::access;
use quorate_client::local_host;
use quorate_client::output::interrupt::unless_interrupted;
use quorate_client::output::json::OutputArgs;
use quorate_client::output::size::format_size;
use quorate_config::{Config, Secrets};
use quorate_mysqld::{
    Host, InstallationSearchError, LocalMysqldManager, MysqlInstallation, MysqlSearch,
    PreflightFinding, ServerFacts, Severity, TemplateDatadir, default_cache,
};
use quorate_net::TokioNet;
use quorate_storage::{dir_bytes, free_bytes};
use quorate_types::error_chain;
use report::{MysqldBinary, PreflightCheckReport};

use crate::machine::{buffer_pool, parts, peer_mysql};

/// Check a node's configuration, host and MySQL settings, and suggest fixes.
///
/// Inspects the config file, the programs and directories that it names, the data directory and the
/// MySQL server (if it is running), and compares the settings with those of reachable peers. Run it
/// as the user that runs the node. Nothing is changed. The exit code is 1 if there is an error,
/// such as a problem that prevents the node from starting.
///
/// After `quorate init --from`, it also compares the first node with the old server, as long as
/// old-server.json is next to the config file. An unannounced difference is an error too.
///
/// With the config file of a standalone proxy, checks its files and its connection to each node.
#[derive(Debug, clap::Args)]
pub(crate) struct CheckArgs {
    /// Path to the config file of the node or proxy.
    #[arg(long, value_name = "FILE", default_value = crate::machine::NODE_CONFIG)]
    pub(crate) config: PathBuf,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) async fn run(args: &CheckArgs) -> anyhow::Result<()> {
    // Dropping the check stops its scratch server.
    unless_interrupted("interrupted", Box::pin(check(args))).await
}

async fn check(args: &CheckArgs) -> anyhow::Result<()> {
    if let Some(report) = standalone_proxy::check(&args.config).await {
        args.output.print(&report, PreflightCheckReport::format)?;
        return report.ensure_can_start();
    }
    let mut config = match Config::load(&args.config) {
        Ok(config) => config,
        Err(error) => {
            // In the text output, the error message itself lists the problems.
            let report = PreflightCheckReport::from_config_error(&error);
            args.output.print(&report, |_| String::new())?;
            return Err(error.into());
        }
    };
    let mut findings = Vec::new();
    let secrets = Secrets::load(&config.secrets);
    if let Err(error) = &secrets {
        let advice = "fix the file that `secrets` points to; it must be identical on all nodes";
        findings.push(PreflightFinding::new(
            Severity::Blocking,
            error_chain(error),
            advice,
        ));
    }
    let mut facts = ServerFacts::new();
    let host = match config.witness {
        true => None,
        false => check_mysqld(&config, &mut facts, &mut findings).await?,
    };
    findings.extend(check_disk_space(&config));
    findings.extend(buffer_pool::check(&config));
    findings.extend(parts::check_before_start(&config));
    findings.extend(paths::check_paths(&config));
    findings.extend(access::check_permissions(&config));
    facts.insert(
        "server_id".to_owned(),
        local_host::server_id(&config).to_string(),
    );
    if let Some(uuid) = server_uuid(&config) {
        facts.insert("server_uuid".to_owned(), uuid);
    }
    let secrets = secrets.as_ref().ok();
    findings.extend(Box::pin(old_server::check(&args.config, &mut config, secrets)).await);
    let node_findings =
        quorate_node::preflight(&TokioNet, &config, secrets, host.as_ref(), facts).await;
    findings.extend(node_findings);
    findings.extend(owners::check_raft_dir(&config, host.as_ref()));
    owners::check_files(&args.config, &config, &mut findings);
    findings.sort();
    let mysqld = host.map(|host| MysqldBinary::new(&host.options().installation));
    let report = PreflightCheckReport::new(mysqld, findings);
    args.output.print(&report, PreflightCheckReport::format)?;
    report.ensure_can_start()
}

/// Checks the mysqld binary that the node would use, and its options.
async fn check_mysqld(
    config: &Config,
    facts: &mut ServerFacts,
    findings: &mut Vec<PreflightFinding>,
) -> anyhow::Result<Option<LocalMysqldManager>> {
    let options = local_host::find_options(config);
    let installation = match find_mysqld(config).await? {
        Ok(installation) => installation,
        Err(finding) => {
            findings.push(finding);
            return Ok(None);
        }
    };
    let version = installation.version;
    facts.insert("release series".to_owned(), version.series_name());
    findings.extend(parts::check_confinement(config, &installation));
    // The check never initializes a data directory, so the seed does not have to exist.
    let seed = TemplateDatadir::from_dir(options.cache.join(format!("seed-{version}")));
    let host = parts::host(config, installation, seed)?;
    findings.extend(check_mysqld_options(config, &host).await?);
    Ok(Some(host))
}

/// Returns the installation that the node would use, or a finding about how it would get one.
async fn find_mysqld(
    config: &Config,
) -> anyhow::Result<Result<MysqlInstallation, PreflightFinding>> {
    let options = local_host::find_options(config);
    let requirement = peer_mysql::requirement(config, &options).await;
    let search = MysqlSearch::new(&options, requirement.clone());
    let blocking = |error: InstallationSearchError| {
        let advice = format!("install {requirement}, or set mysqld.binary");
        PreflightFinding::new(Severity::Blocking, error_chain(&error), advice)
    };
    if let Some(found) = search.find().await.transpose() {
        return Ok(found.map_err(blocking));
    }
    let plan = match peer_mysql::find_donor(config, &requirement).await {
        Some((node, version)) => format!("copy MySQL {version} from node {node}"),
        None => match search.planned_download(tempfile::tempdir()?.path()).await {
            Ok((version, source)) => format!("download MySQL {version} from {source}"),
            Err(error) => {
                let installed = peer_mysql::installed_fallback(&options, &requirement).await;
                let installed = installed.or(search.find_confined().await);
                return Ok(installed.ok_or_else(|| blocking(error)));
            }
        },
    };
    Ok(Err(PreflightFinding::new(
        Severity::Info,
        format!("no suitable mysqld is installed, so the node will {plan} when it starts"),
        "to choose another one, install it or set mysqld.binary",
    )))
}

/// Returns a finding if mysqld rejects the options that the node would start it with.
async fn check_mysqld_options(
    config: &Config,
    host: &LocalMysqldManager,
) -> anyhow::Result<Option<PreflightFinding>> {
    let settings = local_host::settings(config)?;
    let mut rejection = host.validate_options(&settings).await?;
    // A bootstrap tries the options on the data itself, and the applications are waiting for it.
    let is_adopting = host.datadir_exists() && host.read_marker().is_ok_and(|it| it.is_none());
    if rejection.is_none() && !settings.extra.is_empty() && !is_adopting {
        let trial = async {
            let scratch = tempfile::Builder::new()
                .permissions(Permissions::from_mode(access::OWNER_ONLY_MODE))
                .tempdir()?;
            // A user who only runs this check may have no cache.
            let cache = default_cache();
            let is_usable = rustix::fs::access(&cache, rustix::fs::Access::WRITE_OK).is_ok();
            host.try_options(
                &settings,
                if is_usable { &cache } else { scratch.path() },
                scratch.path(),
            )
            .await
        };
        match Box::pin(trial).await {
            Ok(result) => rejection = result,
            Err(error) => {
                let problem = format!("failed to try mysqld.extra on a scratch server ({error})");
                return Ok(Some(PreflightFinding::new(
                    Severity::Info,
                    problem,
                    "set TMPDIR to a directory that mysqld may use",
                )));
            }
        }
    }
    Ok(rejection.map(|rejection| {
        PreflightFinding::new(
            Severity::Blocking,
            format!("mysqld rejects the configured options: {rejection}"),
            "fix mysqld.extra. Write options of an installed plugin or component as \
             --loose-NAME=VALUE, because the empty server that is initialized for a clone does not \
             have that plugin",
        )
    }))
}

/// Upper bound on the disk usage of the Raft log, as a multiple of `retention.budget_bytes`.
const DISK_USAGE_FACTOR: u64 = 3;

/// Returns a finding if the Raft log could outgrow its file system.
fn check_disk_space(config: &Config) -> Option<PreflightFinding> {
    let raft_dir = config.raft_dir();
    let existing_dir = raft_dir.ancestors().find(|dir| dir.exists())?;
    let free = free_bytes(existing_dir).ok()?;
    // Zero if the log does not exist yet.
    let used = dir_bytes(&raft_dir).unwrap_or(0);
    disk_space_finding(config.retention.budget_bytes, used, free)
}

fn disk_space_finding(budget: u64, used: u64, free: u64) -> Option<PreflightFinding> {
    let needed = budget.saturating_mul(DISK_USAGE_FACTOR);
    let available = used.saturating_add(free);
    (available < needed).then(|| {
        PreflightFinding::new(
            Severity::Info,
            format!(
                "the Raft log may grow to {}, but only {} of disk space is available",
                format_size(needed),
                format_size(available)
            ),
            "free up disk space, or lower retention.budget_bytes on all nodes; a node exits when \
             its disk is full",
        )
    })
}

/// Reads the `server_uuid` of the last server that used the data directory from its `auto.cnf`.
fn server_uuid(config: &Config) -> Option<String> {
    let text = std::fs::read_to_string(config.mysql_dir().join("auto.cnf")).ok()?;
    let uuid = text
        .lines()
        .find_map(|line| line.strip_prefix("server-uuid="));
    uuid.map(|uuid| uuid.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_disk_too_small_for_retention_budget() {
        const GIB: u64 = 1 << 30;
        // Space that the log already occupies counts as available.
        assert_eq!(disk_space_finding(16 * GIB, 8 * GIB, 40 * GIB), None);
        let finding = disk_space_finding(16 * GIB, 8 * GIB, 40 * GIB - 1).expect("one byte short");
        assert_eq!(finding.severity, Severity::Info);
        assert_eq!(
            finding.problem,
            "the Raft log may grow to 48.0 GiB, but only 47.9 GiB of disk space is available"
        );
        assert!(disk_space_finding(u64::MAX, 0, u64::MAX - 1).is_some());
    }
}
