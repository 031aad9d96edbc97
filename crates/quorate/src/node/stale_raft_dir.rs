//! Handles a Raft directory that is corrupt or was restored from an older copy: moves it aside and restarts the
//! node with an empty one.

use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::Context;
use quorate_mysqld::sync_dir;

/// The subdirectory that gets the contents of a Raft directory that is a mount point.
const OLD_CONTENTS: &str = "old";
/// The name of that subdirectory until it has all files.
const MOVING_CONTENTS: &str = "old.partial";

/// Re-executes this binary, so that no in-memory state survives.
/// Returns only on failure, with the error.
pub(crate) fn reexec() -> anyhow::Error {
    let binary = match quorate_node::next_binary() {
        Ok(binary) => binary,
        Err(error) => {
            return anyhow::Error::new(error).context("failed to locate the quorate binary");
        }
    };
    let arguments = restart_arguments(std::env::args_os().skip(1));
    let error = Command::new(binary).args(arguments).exec();
    anyhow::Error::new(error).context("failed to restart the node process")
}

/// Returns the arguments for the restart. `--bootstrap` is removed, because the node must rejoin
/// its cluster.
fn restart_arguments(arguments: impl Iterator<Item = OsString>) -> Vec<OsString> {
    arguments
        .filter(|argument| argument != "--bootstrap" && argument != "--bootstrap-if-empty")
        .collect()
}

/// Replaces a stale Raft directory with an empty one. The stale directory is kept with the
/// extension `.old`, replacing any earlier one. A crash leaves either the stale directory or none,
/// which is equivalent to an empty one.
pub(crate) fn move_aside(raft_dir: &Path) -> anyhow::Result<()> {
    // The path may be a symlink to another disk.
    let raft_dir = fs::canonicalize(raft_dir)
        .with_context(|| format!("failed to resolve {}", raft_dir.display()))?;
    let mut old_dir = raft_dir.with_extension("old");
    if old_dir.exists() {
        fs::remove_dir_all(&old_dir)
            .with_context(|| format!("failed to remove {}", old_dir.display()))?;
    }
    let moved = match fs::rename(&raft_dir, &old_dir) {
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::ResourceBusy | ErrorKind::PermissionDenied
            ) =>
        {
            old_dir = raft_dir.join(OLD_CONTENTS);
            fs::create_dir(raft_dir.join(MOVING_CONTENTS)).and_then(|()| finish_move(&raft_dir))
        }
        moved => moved,
    };
    moved.with_context(|| {
        format!(
            "failed to move the stale Raft directory aside (empty {} manually, then start the node)",
            raft_dir.display()
        )
    })?;
    fs::create_dir_all(&raft_dir)
        .with_context(|| format!("failed to create directory {}", raft_dir.display()))?;
    if let Some(parent) = raft_dir.parent() {
        sync_dir(parent)?;
    }
    tracing::warn!(
        moved_to = %old_dir.display(),
        "Raft directory is corrupt or was restored from an older copy; moved it aside (it can be deleted) and \
         restarting to rejoin the cluster"
    );
    Ok(())
}

/// Finishes moving the contents of the Raft directory aside, if that has begun. A start must call this first, because a
/// part of the files could pass for a log.
pub(crate) fn finish_move(raft_dir: &Path) -> io::Result<()> {
    let (moving, old) = (raft_dir.join(MOVING_CONTENTS), raft_dir.join(OLD_CONTENTS));
    if !moving.exists() {
        return Ok(());
    }
    sync_dir(raft_dir)?;
    if old.exists() {
        fs::remove_dir_all(&old)?;
    }
    for entry in fs::read_dir(raft_dir)? {
        let name = entry?.file_name();
        if name != MOVING_CONTENTS && name != "lost+found" {
            fs::rename(raft_dir.join(&name), moving.join(name))?;
        }
    }
    sync_dir(raft_dir)?;
    fs::rename(moving, old)?;
    sync_dir(raft_dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_finishes_only_a_move_that_has_begun() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path();
        fs::write(dir.join("journal"), "").unwrap();
        finish_move(dir).unwrap();
        assert!(dir.join("journal").exists());
        fs::create_dir(dir.join(MOVING_CONTENTS)).unwrap();
        finish_move(dir).unwrap();
        assert!(dir.join("old/journal").exists());
        assert_eq!(fs::read_dir(dir).unwrap().count(), 1);
    }

    #[test]
    fn moves_symlinked_raft_dir_aside() {
        let home = tempfile::tempdir().unwrap();
        let (raft_dir, link) = (home.path().join("disk/raft"), home.path().join("raft"));
        fs::create_dir_all(&raft_dir).unwrap();
        std::os::unix::fs::symlink(&raft_dir, &link).unwrap();
        for content in ["first", "second"] {
            fs::write(link.join("db"), content).unwrap();
            move_aside(&link).unwrap();
            let old_dir = home.path().join("disk/raft.old/db");
            assert_eq!(fs::read_to_string(old_dir).unwrap(), content);
            assert_eq!(fs::read_dir(&link).unwrap().count(), 0);
        }
    }

    #[test]
    fn restart_drops_bootstrap_flag() {
        let arguments = ["node", "--bootstrap", "--config", "a.toml"].map(OsString::from);
        let expected = ["node", "--config", "a.toml"].map(OsString::from);
        assert_eq!(restart_arguments(arguments.into_iter()), expected);
    }
}
