//! Restricts access to a node's directory. The MySQL `root` account has no password on the Unix
//! socket in that directory, so any OS user who can reach the socket is `root` in the database.

use std::fs::{DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use quorate_config::Config;
use quorate_mysqld::{PreflightFinding, Severity};
use rustix::fs::{Access, access};
use rustix::process::geteuid;

/// Directory mode that grants access to the owner only.
pub const OWNER_ONLY_MODE: u32 = 0o700;
/// Permission bits for users other than the owner and the group.
const OTHER_USERS_BITS: u32 = 0o007;
/// The sticky bit, which marks a directory that all users share, such as `/tmp`.
const STICKY_BIT: u32 = 0o1000;

/// Creates a directory, and any missing parents, with mode 0700. An existing directory is left
/// unchanged.
pub fn create_private_dir(path: &Path) -> anyhow::Result<()> {
    let mut builder = DirBuilder::new();
    match builder.recursive(true).mode(OWNER_ONLY_MODE).create(path) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            bail!("{} exists but is not a directory", path.display())
        }
        Err(error) => {
            Err(error).with_context(|| format!("failed to create directory {}", path.display()))
        }
    }
}

/// Creates `dir` with mode 0700, or sets that mode if it exists and is accessible to other users.
/// Deliberate group access (mode 0750) is left alone. Returns true if the mode of an existing
/// directory was changed.
pub fn restrict_dir(dir: &Path) -> anyhow::Result<bool> {
    if let Some(parent) = dir.parent() {
        std::fs::create_dir_all(parent)
            .with_context(|| format!("failed to create directory {}", parent.display()))?;
    }
    match DirBuilder::new().mode(OWNER_ONLY_MODE).create(dir) {
        Ok(()) => return Ok(false),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => {
            return Err(error)
                .with_context(|| format!("failed to create directory {}", dir.display()));
        }
    }
    if let Some([problem, advice]) = ownership_problem(dir) {
        bail!("{problem}: {advice}");
    }
    // Check and change the mode through one handle, in case the path is replaced in between.
    let handle =
        File::open(dir).with_context(|| format!("failed to open directory {}", dir.display()))?;
    let mode = handle.metadata()?.mode();
    if mode & OTHER_USERS_BITS == 0 {
        return Ok(false);
    }
    ensure!(mode & STICKY_BIT == 0, "{}", shared_dir_message(dir));
    handle
        .set_permissions(Permissions::from_mode(OWNER_ONLY_MODE))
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
fn ownership_problem(dir: &Path) -> Option<[String; 2]> {
    let metadata = dir.metadata().ok()?;
    let (euid, owner, mode) = (geteuid().as_raw(), metadata.uid(), metadata.mode());
    let all = Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK;
    let is_shared = || mode & OTHER_USERS_BITS == 0 && access(dir, all).is_ok();
    if euid == 0 || owner == euid || mode & STICKY_BIT != 0 || is_shared() {
        return None;
    }
    let dir = dir.display();
    let advice = match owner {
        0 => format!("run `chown {euid} {dir}` as root"),
        _ => format!("run this command as the user with UID {owner}"),
    };
    Some([format!("directory {dir} is owned by another user"), advice])
}

fn shared_dir_message(dir: &Path) -> String {
    format!(
        "`dir` is set to {}, which is shared by all users of this host: use a subdirectory of it",
        dir.display()
    )
}

/// Returns the `quorate check` findings about access to the node's directory, if it exists, and to
/// mysqld's socket.
pub fn check_permissions(config: &Config) -> Vec<PreflightFinding> {
    let mut findings = Vec::new();
    if let Some([problem, advice]) = ownership_problem(&config.dir) {
        findings.push(PreflightFinding::new(Severity::Blocking, problem, advice));
    } else if let Ok(metadata) = config.dir.metadata()
        && metadata.mode() & OTHER_USERS_BITS != 0
    {
        let dir = config.dir.display();
        findings.push(match metadata.mode() & STICKY_BIT {
            0 => PreflightFinding::new(
                Severity::Warning,
                format!(
                    "other users of this host can access {dir}, which lets them log in to \
                     MySQL as root"
                ),
                format!(
                    "run `chmod 700 {dir}`, or use 750 to allow its group; starting the node sets \
                     700 automatically"
                ),
            ),
            _ => PreflightFinding::new(
                Severity::Blocking,
                shared_dir_message(&config.dir),
                "change `dir` in the config file",
            ),
        });
    }
    findings.extend(check_socket_exposure(config));
    findings
}

/// Returns a warning if mysqld's socket is outside the node's directory and all users can reach it.
/// The node does not change the permissions of such a directory.
pub fn check_socket_exposure(config: &Config) -> Option<PreflightFinding> {
    let socket_dir = config.mysqld.socket.parent()?;
    if config.witness || socket_dir.starts_with(&config.dir) || !is_world_traversable(socket_dir) {
        return None;
    }
    let socket = config.mysqld.socket.display();
    Some(PreflightFinding::new(
        Severity::Warning,
        format!("mysqld.socket {socket} is accessible to all users of this host"),
        "remove mysqld.socket from the config file, or set a password for root@localhost on the \
         primary (a new cluster has none)",
    ))
}

/// Returns true if all users can traverse the directory and every one of its ancestors.
fn is_world_traversable(path: &Path) -> bool {
    let canonical = std::fs::canonicalize(path).unwrap_or_else(|_| PathBuf::from(path));
    let mut ancestors = canonical
        .ancestors()
        .filter_map(|path| path.metadata().ok());
    ancestors.all(|path| path.mode() & 0o001 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        path.metadata().unwrap().mode() & 0o7777
    }

    #[test]
    fn restricts_directories_but_keeps_group_access() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("shared/n1");
        assert!(!restrict_dir(&dir).unwrap());
        assert_eq!(mode(&dir), 0o700);
        assert_ne!(
            mode(dir.parent().unwrap()),
            0o700,
            "the parent directory must not be restricted"
        );
        for (before, after) in [
            (0o755, 0o700),
            (0o777, 0o700),
            (0o701, 0o700),
            (0o750, 0o750),
            (0o2770, 0o2770),
        ] {
            std::fs::set_permissions(&dir, Permissions::from_mode(before)).unwrap();
            assert_eq!(restrict_dir(&dir).unwrap(), before != after, "{before:o}");
            assert_eq!(mode(&dir), after, "{before:o}");
        }
    }

    #[test]
    fn rejects_sticky_directory_without_changing_it() {
        let home = tempfile::tempdir().unwrap();
        std::fs::set_permissions(home.path(), Permissions::from_mode(0o1777)).unwrap();
        let error = restrict_dir(home.path()).unwrap_err().to_string();
        assert!(error.contains("use a subdirectory of it"), "{error}");
        assert_eq!(mode(home.path()), 0o1777);
    }

    #[test]
    fn check_reports_exposed_directory_and_socket() {
        let home = tempfile::tempdir().unwrap();
        let text = |socket: &str| {
            format!(
                "node = 1\ndir = \"n1\"\nsecrets = \"s\"\n[listen]\nread_write = \"127.0.0.1:1\"\n\
                 read_only = \"127.0.0.1:2\"\nfeed = \"127.0.0.1:3\"\ngrpc = \"127.0.0.1:4\"\n\
                 http = \"127.0.0.1:5\"\ngate = \"127.0.0.1:6\"\n[mysqld]\nport = 7\n{socket}"
            )
        };
        let config = Config::parse(&text(""), home.path()).unwrap();
        assert_eq!(
            check_permissions(&config),
            [],
            "the directory does not exist yet"
        );
        std::fs::create_dir(&config.dir).unwrap();
        std::fs::set_permissions(&config.dir, Permissions::from_mode(0o755)).unwrap();
        let found = check_permissions(&config);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].advice.contains("chmod 700"), "{found:?}");
        restrict_dir(&config.dir).unwrap();
        assert_eq!(check_permissions(&config), []);

        let outside = "socket = \"/quorate.sock\"\n";
        let config = Config::parse(&text(outside), home.path()).unwrap();
        let found = check_permissions(&config);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].problem.contains("/quorate.sock"), "{found:?}");
        // One restricted ancestor directory is enough to protect the socket.
        std::fs::set_permissions(home.path(), Permissions::from_mode(0o700)).unwrap();
        let inside = "socket = \"quorate.sock\"\n";
        let config = Config::parse(&text(inside), home.path()).unwrap();
        assert_eq!(check_permissions(&config), []);
    }
}
