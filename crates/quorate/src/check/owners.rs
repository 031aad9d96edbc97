//! Finds files that belong to another user, and a Raft directory that belongs to another node.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use quorate_client::cluster::demo_location::read_live_pid;
use quorate_config::Config;
use quorate_mysqld::{Host, LocalMysqldManager, PreflightFinding, Severity};
use quorate_node::{IdentityError, RaftDirIdentity};
use quorate_storage::{SledDisk, SledOptions};
use rustix::process::geteuid;

/// Reports each file that the node's user cannot read, in place of the other findings about that file.
pub(super) fn check_files(
    config_file: &Path,
    config: &Config,
    findings: &mut Vec<PreflightFinding>,
) {
    // Under sudo, the node's user is taken to be the owner of its data.
    let owner = config
        .raft_dir()
        .metadata()
        .or_else(|_| config.dir.metadata())
        .ok()
        .filter(|_| geteuid().is_root());
    let user = owner.map_or(geteuid().as_raw(), |owner| owner.uid());
    let (tls, ports) = (
        config
            .tls
            .iter()
            .flat_map(|tls| [&tls.ca, &tls.cert, &tls.key]),
        &config.applications,
    );
    let files = tls
        .chain(&ports.cert)
        .chain(&ports.key)
        .map(AsRef::as_ref)
        .chain([config_file, &config.secrets]);
    for file in files {
        let Ok(metadata) = file.metadata() else {
            continue;
        };
        let is_denied = match user == geteuid().as_raw() {
            true => std::fs::File::open(file)
                .is_err_and(|error| error.kind() == ErrorKind::PermissionDenied),
            // The user may be in any group but root's.
            false => metadata.mode() & if metadata.gid() == 0 { 0o004 } else { 0o044 } == 0,
        };
        if is_denied && metadata.uid() != user {
            let name = file.display().to_string();
            findings.retain(|finding| !finding.problem.contains(&name));
            let problem = format!(
                "the node's user (UID {user}) cannot read {name}, whose owner has UID {}",
                metadata.uid()
            );
            // The group's bits may stand for an access control list.
            let is_certain = user == geteuid().as_raw() || metadata.mode() & 0o040 == 0;
            findings.push(PreflightFinding::new(
                if is_certain {
                    Severity::Blocking
                } else {
                    Severity::Warning
                },
                problem,
                format!("run `sudo chown {user} {name}`"),
            ));
        }
    }
}

/// Opening a log can take long, so this is left to the data directory's marker if there is one.
pub(super) fn check_raft_dir(
    config: &Config,
    host: Option<&LocalMysqldManager>,
) -> Option<PreflightFinding> {
    let dir = config.raft_dir();
    let has_marker = host.is_some_and(|host| matches!(host.read_marker(), Ok(Some(_))));
    if has_marker || !dir.join("db").exists() || read_live_pid(&config.pid_file()).is_some() {
        return None;
    }
    // sled may create files while it opens, which must belong to the node's user.
    if dir.metadata().ok()?.uid() != geteuid().as_raw() {
        let problem = format!("{} may be left from another node", dir.display());
        return Some(PreflightFinding::new(
            Severity::Warning,
            problem,
            "run this check as the node's user",
        ));
    }
    let error = RaftDirIdentity::read(
        &SledDisk::open(&dir, &SledOptions::default()).ok()?,
        config.node,
    )
    .err()?;
    let advice = format!(
        "fix `node` or `dir`, or move {} away if that node no longer exists",
        dir.display()
    );
    matches!(error, IdentityError::NodeMismatch { .. })
        .then(|| PreflightFinding::new(Severity::Blocking, error.to_string(), advice))
}
