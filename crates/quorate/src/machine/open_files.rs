//! The process's open file limit, and the number of client sessions that it allows.

use rustix::process::{Resource, getrlimit, setrlimit};

/// The limit to request, the same as in the packaged systemd units. It is not higher because some
/// mysqld releases allocate memory per allowed file.
const WANTED: u64 = 65_536;
/// File descriptors reserved for the Raft log, peer connections, and the node's own sessions with
/// mysqld.
const KEPT_FREE: u64 = 128;
/// Each session has a client connection and a backend connection.
const FILES_PER_SESSION: u64 = 2;
const SESSIONS_MIN: u64 = 8;

/// A limit that allows fewer sessions than this causes a warning: by default, a node's mysqld
/// accepts a thousand connections.
const FEW_SESSIONS: u64 = 2000;

/// Raises the soft open file limit to `WANTED`, or to the hard limit if that is lower. mysqld
/// inherits it.
pub(crate) fn allow_many() {
    let mut limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.map_or(WANTED, |most| most.min(WANTED));
    if limit.current.is_some_and(|now| now < wanted) {
        limit.current = Some(wanted);
        // If this fails, the application ports accept only as many sessions as the current limit
        // allows.
        let _ = setrlimit(Resource::Nofile, limit);
    }
}

/// Returns the maximum number of client sessions that the current open file limit allows.
pub(crate) fn sessions_max() -> usize {
    usize::try_from(sessions(getrlimit(Resource::Nofile).current)).unwrap_or(usize::MAX)
}

fn sessions(files: Option<u64>) -> u64 {
    let left = files.unwrap_or(u64::MAX).saturating_sub(KEPT_FREE);
    (left / FILES_PER_SESSION).max(SESSIONS_MIN)
}

/// Returns a description of the problem and a remedy if the open file limit is too low.
pub(crate) fn too_few() -> Option<(String, String)> {
    judge(getrlimit(Resource::Nofile).current)
}

fn judge(files: Option<u64>) -> Option<(String, String)> {
    let sessions = sessions(files);
    let files = files.filter(|_| sessions < FEW_SESSIONS)?;
    let what = format!(
        "the open file limit is only {files}: this node accepts at most {sessions} client \
         connections, and mysqld inherits the same limit"
    );
    let advice = format!("raise it with `ulimit -n {WANTED}`, or with LimitNOFILE={WANTED} in the \
         systemd unit");
    Some((what, advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_files_leave_few_sessions_and_are_named_with_what_to_do() {
        let cases = [(64, 8), (256, 64), (1024, 448), (65_536, 32_704)];
        for (files, expected) in cases {
            assert_eq!(sessions(Some(files)), expected);
        }
        let (what, advice) = judge(Some(1024)).unwrap();
        assert!(what.contains("1024") && what.contains("448"), "{what}");
        assert!(advice.contains("LimitNOFILE=65536"), "{advice}");
        assert_eq!(judge(Some(WANTED)), None);
        assert_eq!(judge(None), None);
    }
}
