//! Handles a Raft directory that was restored from an older copy: moves it aside and restarts the
//! node with an empty one.

use std::ffi::OsString;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::Context;
use quorate_mysqld::sync_folder;

/// Re-executes this binary, so that no in-memory Raft state from the stale directory survives.
/// Returns only on failure, with the error.
pub(crate) fn start_again() -> anyhow::Error {
    let program = match std::env::current_exe() {
        Ok(program) => program,
        Err(error) => return anyhow::Error::new(error).context("failed to locate the quorate binary"),
    };
    let arguments = again(std::env::args_os().skip(1));
    let error = Command::new(program).args(arguments).exec();
    anyhow::Error::new(error).context("failed to restart the node process")
}

/// Returns the arguments for the restart. `--bootstrap` is removed, because the node must rejoin
/// its cluster.
fn again(arguments: impl Iterator<Item = OsString>) -> Vec<OsString> {
    arguments
        .filter(|argument| argument != "--bootstrap")
        .collect()
}

/// Replaces a stale Raft directory with an empty one. The stale directory is kept with the
/// extension `.old`, replacing any earlier one. A crash leaves either the stale directory or none,
/// which is equivalent to an empty one.
pub(crate) fn set_aside(log: &Path) -> anyhow::Result<()> {
    // The path may be a symlink to another disk.
    let log = fs::canonicalize(log).with_context(|| format!("failed to resolve {}", log.display()))?;
    let aside = log.with_extension("old");
    if aside.exists() {
        fs::remove_dir_all(&aside).with_context(|| format!("failed to remove {}", aside.display()))?;
    }
    fs::rename(&log, &aside).with_context(|| {
        format!(
            "failed to move the stale Raft directory aside (empty {} manually, then start the node)",
            log.display()
        )
    })?;
    fs::create_dir(&log).with_context(|| format!("failed to create directory {}", log.display()))?;
    if let Some(parent) = log.parent() {
        sync_folder(parent)?;
    }
    tracing::warn!(
        moved_to = %aside.display(),
        "Raft directory was restored from an older copy; moved it aside (it can be deleted) and \
         restarting to rejoin the cluster"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_set_aside_whole_behind_a_link_too() {
        let home = tempfile::tempdir().unwrap();
        let (log, link) = (home.path().join("disk/raft"), home.path().join("raft"));
        fs::create_dir_all(&log).unwrap();
        std::os::unix::fs::symlink(&log, &link).unwrap();
        for content in ["first", "second"] {
            fs::write(link.join("db"), content).unwrap();
            set_aside(&link).unwrap();
            let aside = home.path().join("disk/raft.old/db");
            assert_eq!(fs::read_to_string(aside).unwrap(), content);
            assert_eq!(fs::read_dir(&link).unwrap().count(), 0);
        }
    }

    #[test]
    fn a_founder_does_not_found_again() {
        let arguments = ["node", "--bootstrap", "--config", "a.toml"].map(OsString::from);
        let left = ["node", "--config", "a.toml"].map(OsString::from);
        assert_eq!(again(arguments.into_iter()), left);
    }
}
