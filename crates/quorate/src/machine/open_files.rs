//! The process's open file limit, and the number of client sessions that it allows.

use rustix::process::{Resource, getrlimit, setrlimit};

/// The limit to request, the same as in the packaged systemd units. It is not higher because some
/// mysqld releases allocate memory per allowed file.
const TARGET_LIMIT: u64 = 65_536;
/// The minimum number of file descriptors that are reserved for the Raft log, peer connections,
/// health checks, and the node's own sessions with mysqld.
const RESERVED_FILES: u64 = 128;
/// One in this many file descriptors is reserved, because the listeners' limits on pending
/// connections grow with the open file limit.
const RESERVED_SHARE: u64 = 16;
/// Each session has a client connection and a backend connection.
const FILES_PER_SESSION: u64 = 2;
const SESSIONS_MIN: u64 = 8;

/// A limit that allows fewer sessions than this causes a warning: by default, a node's mysqld
/// accepts a thousand connections.
const WARN_BELOW_SESSIONS: u64 = 2000;

/// Raises the soft open file limit to `TARGET_LIMIT`, or to the hard limit if that is lower. mysqld
/// inherits it.
pub(crate) fn raise_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    let target = limit
        .maximum
        .map_or(TARGET_LIMIT, |hard_limit| hard_limit.min(TARGET_LIMIT));
    if limit.current.is_some_and(|current| current < target) {
        limit.current = Some(target);
        // If this fails, the application ports accept only as many sessions as the current limit
        // allows.
        let _ = setrlimit(Resource::Nofile, limit);
    }
}

/// Returns the maximum number of client sessions that the current open file limit allows.
pub(crate) fn sessions_max() -> usize {
    usize::try_from(sessions_for_limit(getrlimit(Resource::Nofile).current)).unwrap_or(usize::MAX)
}

fn sessions_for_limit(files: Option<u64>) -> u64 {
    let files = files.unwrap_or(u64::MAX);
    let available = files.saturating_sub(RESERVED_FILES.max(files / RESERVED_SHARE));
    (available / FILES_PER_SESSION).max(SESSIONS_MIN)
}

/// Returns a description of the problem and a remedy if the open file limit is too low.
pub(crate) fn low_limit_warning() -> Option<(String, String)> {
    warning_for_limit(getrlimit(Resource::Nofile).current)
}

fn warning_for_limit(files: Option<u64>) -> Option<(String, String)> {
    let sessions = sessions_for_limit(files);
    let files = files.filter(|_| sessions < WARN_BELOW_SESSIONS)?;
    let problem = format!(
        "the open file limit is only {files}: this node accepts at most {sessions} client \
         connections, and mysqld inherits the same limit"
    );
    let advice = format!(
        "raise it with `ulimit -n {TARGET_LIMIT}`, or with LimitNOFILE={TARGET_LIMIT} in the \
         systemd unit"
    );
    Some((problem, advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_limit_caps_sessions_and_warns() {
        let cases = [(64, 8), (256, 64), (1024, 448), (65_536, 30_720)];
        for (files, expected) in cases {
            assert_eq!(sessions_for_limit(Some(files)), expected);
        }
        let (problem, advice) = warning_for_limit(Some(1024)).unwrap();
        assert!(
            problem.contains("1024") && problem.contains("448"),
            "{problem}"
        );
        assert!(advice.contains("LimitNOFILE=65536"), "{advice}");
        assert_eq!(warning_for_limit(Some(TARGET_LIMIT)), None);
        assert_eq!(warning_for_limit(None), None);
    }
}
