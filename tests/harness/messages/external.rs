//! Fragments of messages that dependencies log. They are not checked against Quorate's sources.

/// Logged by openraft for a request that arrives during shutdown.
pub const RAFT_CORE_STOPPED: &str = "RaftCore stopped: raft stopped";
/// The error that such a request gets.
pub const RAFT_STOPPED: &str = "error: raft stopped";
