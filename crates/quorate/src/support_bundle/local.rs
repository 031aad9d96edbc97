//! Collects the config and the logs of a node on this machine.
//!
//! The config file is read as plain TOML, because an invalid config may be the problem to report.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use quorate_client::cluster::credentials::SUDO_ADVICE;
use quorate_client::local_host::host_name;
use rustix::fs::{Mode, OFlags};
use toml::{Table, Value};

use super::bundle::SupportBundleContents;
use super::redact::{SecretRedactor, redact_config, redact_log};

/// How much of the end of each log to include.
const LOG_TAIL_BYTES: u64 = 4 << 20;
const JOURNAL_ARGS: [&str; 5] = [
    "--unit=quorate",
    "--lines=20000",
    "--output=short-iso-precise",
    "--no-pager",
    "--quiet",
];
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Adds the redacted config file `file` and the logs of its node. `index` distinguishes the local
/// nodes if their IDs cannot be read.
pub(super) async fn collect(bundle: &mut SupportBundleContents, file: &Path, index: usize) {
    let config = read_toml(file);
    let id = config.as_ref().ok().and_then(|config| config.get("node"));
    let dir = match id.and_then(Value::as_integer) {
        Some(id) => format!("node-{id}"),
        None => format!("local-{index}"),
    };
    let config = match config {
        Ok(config) => config,
        Err(error) => return bundle.record(&format!("{dir}: config and logs"), Err(error)),
    };
    let redacted = redact_config(config.clone(), &mut bundle.scrubber);
    bundle.record(&format!("{dir}/node.toml"), redacted);

    let path = |value: Option<&Value>| Some(file.parent()?.join(value?.as_str()?));
    let secrets = path(config.get("secrets")).context("the config has no `secrets`");
    if let Err(error) = secrets.and_then(|file| load_secrets(&file, &mut bundle.scrubber)) {
        let reason = error.context("left out because passwords could not be removed from them");
        return bundle.record(&format!("{dir}: logs"), Err(reason));
    }
    let node_dir = path(config.get("dir"));
    let log_file = path(config.get("log").and_then(|log| log.get("file")));
    // The demo redirects the standard error of its nodes to this file.
    let demo_log = node_dir.as_ref().map(|dir| dir.join("quorate.log"));
    let log = match log_file.or(demo_log.filter(|file| file.exists())) {
        Some(file) => read_tail(&file),
        None => read_journal().await,
    };
    bundle.record(
        &format!("{dir}/quorate.log"),
        log.map(|log| redact_log(&log)),
    );
    if config.get("witness").and_then(Value::as_bool) != Some(true) {
        let node_dir = node_dir.context("the config has no `dir`");
        let log = node_dir.and_then(|dir| read_tail(&dir.join("mysqld.log")));
        bundle.record(
            &format!("{dir}/mysqld.log"),
            log.map(|log| redact_log(&log)),
        );
    }
}

/// Describes this binary and this machine.
pub(super) fn describe_versions() -> String {
    let read = |file| std::fs::read_to_string(file).unwrap_or_default();
    let (release, kernel) = (read("/etc/os-release"), read("/proc/sys/kernel/osrelease"));
    let mut lines = release.lines();
    let system = lines.find_map(|line| line.strip_prefix("PRETTY_NAME="));
    format!(
        "quorate: {}\nhost: {}\nsystem: {}\nkernel: {} {}\n",
        env!("QUORATE_VERSION_AND_COMMIT"),
        host_name(),
        system.unwrap_or("unknown").trim_matches('"'),
        kernel.trim(),
        std::env::consts::ARCH
    )
}

/// Parses a TOML file. The error has only a line number, because the parser would quote the line.
fn read_toml(file: &Path) -> anyhow::Result<Table> {
    let text = std::fs::read_to_string(file).map_err(|error| read_error(file, &error))?;
    text.parse().map_err(|error: toml::de::Error| {
        let before = text.get(..error.span().map_or(0, |span| span.start));
        let line = before.unwrap_or_default().matches('\n').count() + 1;
        anyhow!("{} has a TOML syntax error in line {line}", file.display())
    })
}

fn read_error(file: &Path, error: &std::io::Error) -> anyhow::Error {
    let advice = match error.kind() {
        std::io::ErrorKind::PermissionDenied => format!("; {SUDO_ADVICE}"),
        _ => String::new(),
    };
    anyhow!("failed to read {}: {error}{advice}", file.display())
}

/// Registers the passwords in the secrets file, and in the old versions that a password rotation
/// keeps next to it.
fn load_secrets(file: &Path, scrubber: &mut SecretRedactor) -> anyhow::Result<()> {
    let mut tables = vec![read_toml(file)?];
    let old_versions = old_versions(file).unwrap_or_default();
    tables.extend(old_versions.iter().flat_map(|file| read_toml(file)));
    for password in tables
        .iter()
        .flat_map(Table::values)
        .filter_map(Value::as_str)
    {
        scrubber.add_password(password);
    }
    Ok(())
}

fn old_versions(file: &Path) -> Option<Vec<PathBuf>> {
    let prefix = format!("{}.", file.file_name()?.display());
    let entries = std::path::absolute(file).ok()?.parent()?.read_dir().ok()?;
    let is_old =
        |entry: &std::fs::DirEntry| entry.file_name().to_string_lossy().starts_with(&prefix);
    Some(
        entries
            .flatten()
            .filter(is_old)
            .map(|entry| entry.path())
            .collect(),
    )
}

/// Returns the complete lines at the end of a log file.
fn read_tail(path: &Path) -> anyhow::Result<String> {
    let read = || -> std::io::Result<String> {
        // The command may run as root in a directory that the node's user can write, so a link
        // could point to any file. Opening a named pipe would block.
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let mut file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Err(std::io::Error::other("not a regular file"));
        }
        let start = metadata.len().saturating_sub(LOG_TAIL_BYTES);
        file.seek(SeekFrom::Start(start))?;
        let mut bytes = Vec::new();
        file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes);
        // A partial line could hold part of a password, which scrubbing would not recognize.
        let text = text.rsplit_once('\n').map_or("", |(complete, _)| complete);
        Ok(match start {
            0 => text.to_owned(),
            _ => text.split_once('\n').unwrap_or_default().1.to_owned(),
        })
    };
    read().map_err(|error| read_error(path, &error))
}

async fn read_journal() -> anyhow::Result<String> {
    let mut command = tokio::process::Command::new("journalctl");
    command.args(JOURNAL_ARGS).stdin(Stdio::null());
    let output = tokio::time::timeout(JOURNAL_TIMEOUT, command.kill_on_drop(true).output()).await;
    let output = output.context("journalctl timed out")?;
    let output = output.context(
        "the config has no `log.file`, and journalctl failed to start. For a container, add the output of \
         `docker compose logs` or `kubectl logs`")?;
    ensure!(
        output.status.success() && !output.stdout.is_empty(),
        "the config has no `log.file`, and the journal has no entries of the unit `quorate` that \
         this user can read"
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_has_only_complete_lines_and_follows_no_link() {
        let dir = tempfile::tempdir().unwrap();
        let (file, link) = (dir.path().join("log"), dir.path().join("link"));
        let long_line = "x".repeat(usize::try_from(LOG_TAIL_BYTES).unwrap());
        std::fs::write(&file, format!("{long_line}\nfirst\nsecond\npartial")).unwrap();
        assert_eq!(read_tail(&file).unwrap(), "first\nsecond");
        std::os::unix::fs::symlink(&file, &link).unwrap();
        assert!(read_tail(&link).is_err());
        assert!(read_tail(dir.path()).is_err());
    }
}
