//! The `quorate log compact` command: rewrites a stopped node's Raft log to reclaim disk space.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Subcommand;
use quorate_client::output::json::OutputArgs;
use quorate_config::Config;
use quorate_mysqld::sync_dir;
use quorate_storage::{SledDisk, SledOptions};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::Serialize;

/// How many times to check whether sled has released a directory before giving up.
const UNLOCK_POLL_ATTEMPTS: u32 = 250;
const UNLOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Subcommand)]
pub(crate) enum LogCommand {
    Compact(CompactArgs),
}

/// Reclaim the disk space of purged Raft log entries. The node must be stopped.
///
/// The Raft log's files do not shrink when entries are purged. This command copies their contents
/// to new files, verifies the copy, and swaps it in atomically, so it is safe to interrupt at any
/// time. It needs enough free space for the copy.
#[derive(Debug, clap::Args)]
pub(crate) struct CompactArgs {
    /// The node's config file.
    #[arg(long, value_name = "FILE", default_value = crate::machine::NODE_CONFIG)]
    pub(crate) config: PathBuf,
    #[command(flatten)]
    output: OutputArgs,
}

/// The size of the Raft log on disk, before and after compaction.
#[derive(Serialize)]
struct RaftLogCompactionReport {
    raft_dir: PathBuf,
    before_bytes: u64,
    after_bytes: u64,
}

impl RaftLogCompactionReport {
    fn format(&self) -> String {
        format!(
            "compacted {} from {} MiB to {} MiB\n",
            self.raft_dir.display(),
            self.before_bytes >> 20,
            self.after_bytes >> 20
        )
    }
}

/// Compacts the Raft log of the configured node. The directories are swapped atomically, so a crash
/// leaves either the old or the new log in place, plus a leftover directory that the next run
/// removes.
pub(crate) fn run(args: &CompactArgs) -> anyhow::Result<()> {
    let config = Config::load(&args.config)?;
    let raft_dir = config.raft_dir();
    let (before_bytes, after_bytes) = compact(&raft_dir, config.log.cache_bytes)?;
    let report = RaftLogCompactionReport {
        raft_dir,
        before_bytes,
        after_bytes,
    };
    args.output.print(&report, RaftLogCompactionReport::format)
}

/// Compacts the Raft directory `log` and returns its size in bytes before and after.
fn compact(log: &Path, cache_bytes: u64) -> anyhow::Result<(u64, u64)> {
    if !log.is_dir() {
        bail!("Raft directory {} does not exist", log.display());
    }
    let scratch = scratch_path(log);
    // Remove the leftover of an interrupted run. The valid log is always at `log`.
    remove_dir_if_exists(&scratch)?;
    let options = SledOptions {
        cache_bytes,
        ..SledOptions::default()
    };
    let copied = match SledDisk::copy_compacted(log, &scratch, &options) {
        Ok(copied) => copied,
        Err(error) => {
            remove_dir_if_exists(&scratch)?;
            return Err(error).context("failed to copy the Raft log (the original is unchanged)");
        }
    };
    // sled releases its directory only some time after it is closed, and until then may still write
    // to it by path.
    for dir in [log, &scratch] {
        wait_until_unlocked(dir)?;
    }
    renameat_with(CWD, log, CWD, &scratch, RenameFlags::EXCHANGE).with_context(|| {
        format!(
            "failed to replace {} with the compacted copy",
            log.display()
        )
    })?;
    let parent = log
        .parent()
        .context("the Raft directory has no parent directory")?;
    sync_dir(parent)?;
    remove_dir_if_exists(&scratch)?;
    sync_dir(parent)?;
    Ok((copied.before, copied.after))
}

fn scratch_path(log: &Path) -> PathBuf {
    log.with_extension("compact")
}

fn wait_until_unlocked(dir: &Path) -> anyhow::Result<()> {
    let file = std::fs::File::open(dir.join("db"))?;
    for _ in 0..UNLOCK_POLL_ATTEMPTS {
        if file.try_lock().is_ok() {
            return Ok(());
        }
        std::thread::sleep(UNLOCK_POLL_INTERVAL);
    }
    bail!("{} is still in use; nothing was changed", dir.display())
}

fn remove_dir_if_exists(dir: &Path) -> anyhow::Result<()> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("failed to remove {}", dir.display()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use quorate_storage::{EncodedLogRecord, LogDisk, LogRead, RaftMetadataKey, Write};
    use quorate_types::LogIndex;
    use serde_json::json;

    use super::*;

    fn open(log: &Path) -> SledDisk {
        SledDisk::open(log, &SledOptions::default()).unwrap()
    }

    /// Creates a Raft log to which 64 MiB were written, of which all but the last 2 MiB are purged.
    fn mostly_purged_log() -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("raft");
        std::fs::create_dir(&log).unwrap();
        let mut disk = open(&log);
        for group in 0..256_u64 {
            let record = |index| EncodedLogRecord {
                index: LogIndex(index),
                bytes: vec![index as u8; 64 << 10].into(),
            };
            let from = 1 + group * 4;
            disk.write(vec![Write::Append((from..from + 4).map(record).collect())])
                .unwrap();
            disk.sync().unwrap();
            disk.tidy().unwrap();
        }
        let vote = Write::SetMeta(RaftMetadataKey::Vote, b"a vote".to_vec().into());
        disk.write(vec![vote, Write::PurgeTo(LogIndex(992))])
            .unwrap();
        disk.sync().unwrap();
        (dir, log)
    }

    fn contents(log: &Path) -> (Vec<EncodedLogRecord>, Option<Vec<u8>>) {
        let disk = open(log);
        let (first, last) = disk.reader().bounds().unwrap().unwrap();
        let log = disk.reader().read(first..last.next(), usize::MAX).unwrap();
        let vote = disk.reader().meta(RaftMetadataKey::Vote).unwrap();
        (log, vote.map(|vote| vote.to_vec()))
    }

    #[test]
    fn reclaims_space_and_preserves_contents() {
        let (_dir, log) = mostly_purged_log();
        let expected = contents(&log);
        assert_eq!(expected.0.len(), 32);
        // The leftover of a run that was killed before it finished.
        std::fs::create_dir(scratch_path(&log)).unwrap();
        std::fs::write(scratch_path(&log).join("db"), b"half a copy").unwrap();
        let (before, after) = compact(&log, 16 << 20).unwrap();
        println!("{before} bytes before, {after} after");
        assert!(after * 2 < before, "{before} bytes before, {after} after");
        assert_eq!(contents(&log), expected);
        assert!(!scratch_path(&log).exists());
    }

    #[test]
    fn rejects_log_of_running_node() {
        let (dir, log) = mostly_purged_log();
        let disk = open(&log);
        let error = compact(&log, 16 << 20).unwrap_err();
        assert!(format!("{error:#}").contains("in use"), "{error:#}");
        drop(disk);
        assert_eq!(contents(&log).0.len(), 32);
        assert!(compact(&dir.path().join("nothing"), 16 << 20).is_err());
    }

    #[test]
    fn report_as_text_and_json() {
        let report = RaftLogCompactionReport {
            raft_dir: "/n1/raft".into(),
            before_bytes: 3 << 20,
            after_bytes: 1 << 20,
        };
        assert_eq!(report.format(), "compacted /n1/raft from 3 MiB to 1 MiB\n");
        let expected =
            json!({"raft_dir": "/n1/raft", "before_bytes": 3_145_728, "after_bytes": 1_048_576});
        assert_eq!(json!(report), expected);
    }
}
