//! Restricts access to a node's directory. The MySQL `root` account has no password on the Unix
//! socket in that directory, so any OS user who can reach the socket is `root` in the database.

use std::fs::{DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use quorate_mysqld::{CheckFinding, Severity};
use quorate_node::config::Config;
use rustix::fs::{Access, access};
use rustix::process::geteuid;

/// Directory mode that grants access to the owner only.
pub(crate) const ONLY_ITS_USER: u32 = 0o700;
/// Permission bits for users other than the owner and the group.
const OTHERS: u32 = 0o007;
/// The sticky bit, which marks a directory that all users share, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// Creates a directory, and any missing parents, with mode 0700. An existing directory is left
/// unchanged.
pub(crate) fn make_folder(path: &Path) -> anyhow::Result<()> {
    let mut builder = DirBuilder::new();
    match builder.recursive(true).mode(ONLY_ITS_USER).create(path) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            bail!("{} exists but is not a directory", path.display())
        }
        Err(error) => Err(error).with_context(|| format!("failed to create directory {}", path.display())),
    }
}

/// Creates `dir` with mode 0700, or sets that mode if it exists and is accessible to other users.
/// Deliberate group access (mode 0750) is left alone. Returns true if the mode of an existing
/// directory was changed.
pub(crate) fn close(dir: &Path) -> anyhow::Result<bool> {
    if let Some(parent) = dir.parent() {
        std::fs::create_dir_all(parent).with_context(|| format!("failed to create directory {}", parent.display()))?;
    }
    match DirBuilder::new().mode(ONLY_ITS_USER).create(dir) {
        Ok(()) => return Ok(false),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => return Err(error).with_context(|| format!("failed to create directory {}", dir.display())),
    }
    if let Some([what, advice]) = not_ours(dir) {
        bail!("{what}: {advice}");
    }
    // Check and change the mode through one handle, in case the path is replaced in between.
    let folder = File::open(dir).with_context(|| format!("failed to open directory {}", dir.display()))?;
    let mode = folder.metadata()?.mode();
    if mode & OTHERS == 0 {
        return Ok(false);
    }
    ensure!(mode & STICKY == 0, "{}", for_everybody(dir));
    folder
        .set_permissions(Permissions::from_mode(ONLY_ITS_USER))
        .with_context(|| {
            format!(
                "failed to restrict access to {}, so other users of this host could log in to \
                 MySQL as root: run `chmod 700 {0}` as its owner",
                dir.display()
            )
        })?;
    Ok(true)
}

/// Returns a problem description and advice if `dir` belongs to another user, so that this process
/// cannot use it or restrict access to it. This is common for a new disk or a container volume,
/// which root owns.
fn not_ours(dir: &Path) -> Option<[String; 2]> {
    let folder = dir.metadata().ok()?;
    let (own, owner, mode) = (geteuid().as_raw(), folder.uid(), folder.mode());
    let all = Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK;
    let is_shared = || mode & OTHERS == 0 && access(dir, all).is_ok();
    if own == 0 || owner == own || mode & STICKY != 0 || is_shared() {
        return None;
    }
    let dir = dir.display();
    let advice = match owner {
        0 => format!("run `chown {own} {dir}` as root"),
        _ => format!("run this command as the user with UID {owner}"),
    };
    Some([format!("directory {dir} is owned by another user"), advice])
}

fn for_everybody(dir: &Path) -> String {
    format!(
        "`dir` is set to {}, which is shared by all users of this host: use a subdirectory of it",
        dir.display()
    )
}

/// Returns the `quorate check` findings about access to the node's directory, if it exists, and to
/// mysqld's socket.
pub(crate) fn findings(config: &Config) -> Vec<CheckFinding> {
    let mut findings = Vec::new();
    if let Some([what, advice]) = not_ours(&config.dir) {
        findings.push(CheckFinding::new(Severity::Forbids, what, advice));
    } else if let Ok(folder) = config.dir.metadata()
        && folder.mode() & OTHERS != 0
    {
        let dir = config.dir.display();
        findings.push(match folder.mode() & STICKY {
            0 => CheckFinding::new(
                Severity::Warns,
                format!("other users of this host can access {dir}, which lets them log in to \
                     MySQL as root"),
                format!(
                    "run `chmod 700 {dir}`, or use 750 to allow its group; starting the node sets \
                     700 automatically"
                ),
            ),
            _ => CheckFinding::new(
                Severity::Forbids,
                for_everybody(&config.dir),
                "change `dir` in the config file",
            ),
        });
    }
    findings.extend(open_socket(config));
    findings
}

/// Returns a warning if mysqld's socket is outside the node's directory and all users can reach it.
/// The node does not change the permissions of such a directory.
pub(crate) fn open_socket(config: &Config) -> Option<CheckFinding> {
    let folder = config.mysqld.socket.parent()?;
    if config.witness || folder.starts_with(&config.dir) || !is_open(folder) {
        return None;
    }
    let socket = config.mysqld.socket.display();
    Some(CheckFinding::new(
        Severity::Warns,
        format!("mysqld.socket {socket} is accessible to all users of this host"),
        "remove mysqld.socket from the config file, or set a password for root@localhost on the \
         primary (a new cluster has none)",
    ))
}

/// Returns true if all users can traverse the directory and every one of its ancestors.
fn is_open(folder: &Path) -> bool {
    let real = std::fs::canonicalize(folder).unwrap_or_else(|_| PathBuf::from(folder));
    let mut above = real.ancestors().filter_map(|folder| folder.metadata().ok());
    above.all(|folder| folder.mode() & 0o001 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        path.metadata().unwrap().mode() & 0o7777
    }

    #[test]
    fn new_and_old_folders_are_their_users_and_a_group_may_be_let_in() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("shared/n1");
        assert!(!close(&dir).unwrap());
        assert_eq!(mode(&dir), 0o700);
        assert_ne!(mode(dir.parent().unwrap()), 0o700, "the parent directory must not be restricted");
        for (before, after) in [
            (0o755, 0o700),
            (0o777, 0o700),
            (0o701, 0o700),
            (0o750, 0o750),
            (0o2770, 0o2770),
        ] {
            std::fs::set_permissions(&dir, Permissions::from_mode(before)).unwrap();
            assert_eq!(close(&dir).unwrap(), before != after, "{before:o}");
            assert_eq!(mode(&dir), after, "{before:o}");
        }
    }

    #[test]
    fn a_folder_for_everybody_stays_one_and_is_refused() {
        let home = tempfile::tempdir().unwrap();
        std::fs::set_permissions(home.path(), Permissions::from_mode(0o1777)).unwrap();
        let refused = close(home.path()).unwrap_err().to_string();
        assert!(refused.contains("use a subdirectory of it"), "{refused}");
        assert_eq!(mode(home.path()), 0o1777);
    }

    #[test]
    fn a_check_names_a_folder_and_a_socket_that_others_get_to() {
        let home = tempfile::tempdir().unwrap();
        let text = |socket: &str| {
            format!(
                "node = 1\ndir = \"n1\"\nsecrets = \"s\"\n[listen]\nread_write = \"127.0.0.1:1\"\n\
                 read_only = \"127.0.0.1:2\"\nfeed = \"127.0.0.1:3\"\ngrpc = \"127.0.0.1:4\"\n\
                 http = \"127.0.0.1:5\"\ngate = \"127.0.0.1:6\"\n[mysqld]\nport = 7\n{socket}"
            )
        };
        let config = Config::parse(&text(""), home.path()).unwrap();
        assert_eq!(findings(&config), [], "the directory does not exist yet");
        std::fs::create_dir(&config.dir).unwrap();
        std::fs::set_permissions(&config.dir, Permissions::from_mode(0o755)).unwrap();
        let found = findings(&config);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].advice.contains("chmod 700"), "{found:?}");
        close(&config.dir).unwrap();
        assert_eq!(findings(&config), []);

        let outside = "socket = \"/quorate.sock\"\n";
        let config = Config::parse(&text(outside), home.path()).unwrap();
        let found = findings(&config);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].what.contains("/quorate.sock"), "{found:?}");
        // One restricted ancestor directory is enough to protect the socket.
        std::fs::set_permissions(home.path(), Permissions::from_mode(0o700)).unwrap();
        let inside = "socket = \"quorate.sock\"\n";
        let config = Config::parse(&text(inside), home.path()).unwrap();
        assert_eq!(findings(&config), []);
    }
}
