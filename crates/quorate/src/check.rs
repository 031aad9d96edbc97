//! `quorate check`: preflight checks of a node's configuration, host and MySQL settings.

use std::path::PathBuf;

use anyhow::bail;
use quorate_mysqld::{CheckFinding, Facts, LocalHost, Seed, Severity, Version, find_installed};
use quorate_net::TokioNet;
use quorate_node::config::{Config, Secrets};
use quorate_storage::{folder_bytes, free_bytes};
use quorate_types::chain;

use crate::files::access;
use crate::machine::parts;
use crate::say::size::size;

/// Check a node's configuration, host and MySQL settings, and suggest fixes.
///
/// Inspects the config file, the data directory and the MySQL server (if it is running), and
/// compares the settings with those of reachable peers. Nothing is changed. The exit code is 1 if a
/// problem prevents the node from starting.
#[derive(Debug, clap::Args)]
pub(crate) struct CheckArgs {
    /// Path to the node's config file.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
}

pub(crate) async fn run(args: &CheckArgs) -> anyhow::Result<()> {
    let config = Config::load(&args.config)?;
    let mut findings = Vec::new();
    let secrets = Secrets::load(&config.secrets);
    if let Err(error) = &secrets {
        let advice = "fix the file that `secrets` points to; it must be identical on all nodes";
        findings.push(CheckFinding::new(Severity::Forbids, chain(error), advice));
    }
    let mut facts = Facts::new();
    let host = match config.witness {
        true => None,
        false => server(&config, &mut facts, &mut findings).await?,
    };
    findings.extend(room(&config));
    findings.extend(access::findings(&config));
    facts.insert(
        "server_id".to_owned(),
        parts::server_id(&config).to_string(),
    );
    if let Some(uuid) = server_uuid(&config) {
        facts.insert("server_uuid".to_owned(), uuid);
    }
    let secrets = secrets.as_ref().ok();
    let found = quorate_node::preflight(&TokioNet, &config, secrets, host.as_ref(), facts).await;
    findings.extend(found);
    findings.sort();
    report(&findings)
}

/// Checks the mysqld binary that the node would use, without starting a server.
async fn server(
    config: &Config,
    facts: &mut Facts,
    findings: &mut Vec<CheckFinding>,
) -> anyhow::Result<Option<LocalHost>> {
    let options = parts::find_options(config);
    let installation = match find_installed(&options).await {
        Ok(Some(installation)) => installation,
        Ok(None) => {
            findings.push(CheckFinding::new(
                Severity::Notes,
                "no mysqld found on PATH or in the cache directory",
                "set mysqld.binary, or let the node download MySQL when it starts",
            ));
            return Ok(None);
        }
        Err(error) => {
            findings.push(CheckFinding::new(
                Severity::Forbids,
                error.to_string(),
                format!("set mysqld.binary to MySQL {} or later", Version::OLDEST),
            ));
            return Ok(None);
        }
    };
    let version = installation.version;
    println!("mysqld {version}: {}", installation.program().display());
    facts.insert("release series".to_owned(), version.series_name());
    findings.extend(parts::confined(config, &installation));
    // The check never initializes a data directory, so the seed does not have to exist.
    let seed = Seed::at(options.cache.join(format!("seed-{version}")));
    let host = parts::host(config, installation, seed)?;
    if options.explicit.is_none()
        && let Some(why) = parts::unasked_upgrade(&host)?
    {
        let advice = "install a later release of the same MySQL series";
        findings.push(CheckFinding::new(Severity::Forbids, why, advice));
    }
    findings.extend(refused_options(config, &host).await?);
    Ok(Some(host))
}

/// Returns a finding if mysqld rejects the options that the node would start it with.
async fn refused_options(
    config: &Config,
    host: &LocalHost,
) -> anyhow::Result<Option<CheckFinding>> {
    let refused = host.refused_options(&parts::settings(config)?).await?;
    Ok(refused.map(|refused| {
        CheckFinding::new(
            Severity::Forbids,
            format!("mysqld rejects the configured options: {refused}"),
            "fix mysqld.extra. Write options of an installed plugin or component as \
             --loose-NAME=VALUE, because the empty server that is initialized for a clone does not \
             have that plugin",
        )
    }))
}

/// Upper bound on the disk usage of the Raft log, as a multiple of `retention.budget_bytes`.
const FILES_PER_BUDGET: u64 = 3;

/// Returns a finding if the Raft log could outgrow its file system.
fn room(config: &Config) -> Option<CheckFinding> {
    let raft = config.raft_dir();
    let there = raft.ancestors().find(|dir| dir.exists())?;
    let free = free_bytes(there).ok()?;
    // Zero if the log does not exist yet.
    let taken = folder_bytes(&raft).unwrap_or(0);
    short_of_room(config.retention.budget_bytes, taken, free)
}

fn short_of_room(budget: u64, taken: u64, free: u64) -> Option<CheckFinding> {
    let needed = budget.saturating_mul(FILES_PER_BUDGET);
    let room = taken.saturating_add(free);
    (room < needed).then(|| {
        CheckFinding::new(
            Severity::Notes,
            format!(
                "the Raft log may grow to {}, but only {} of disk space is available",
                size(needed),
                size(room)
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

fn report(findings: &[CheckFinding]) -> anyhow::Result<()> {
    for finding in findings {
        let what = match finding.severity {
            Severity::Forbids => "ERROR",
            Severity::Warns => "WARNING",
            Severity::Notes => "NOTE",
        };
        println!("{what}: {}\n    {}", finding.what, finding.advice);
    }
    let forbidding = findings
        .iter()
        .filter(|finding| finding.severity == Severity::Forbids)
        .count();
    match forbidding {
        0 => {
            println!("no errors found; the node can start");
            Ok(())
        }
        count => bail!("{count} of {} findings prevent the node from starting", findings.len()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_the_budget_may_fill_is_named() {
        const GIB: u64 = 1 << 30;
        // Space that the log already occupies counts as available.
        assert_eq!(short_of_room(16 * GIB, 8 * GIB, 40 * GIB), None);
        let found = short_of_room(16 * GIB, 8 * GIB, 40 * GIB - 1).expect("one byte short");
        assert_eq!(found.severity, Severity::Notes);
        assert_eq!(
            found.what,
            "the Raft log may grow to 48.0 GiB, but only 47.9 GiB of disk space is available"
        );
        assert!(short_of_room(u64::MAX, 0, u64::MAX - 1).is_some());
    }
}
