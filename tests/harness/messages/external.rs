//! Fragments of messages that dependencies log or format. They are not checked against Quorate's
//! sources.

/// Logged by openraft for a request that arrives while a released version shuts down.
pub const RAFT_CORE_STOPPED: &str = "RaftCore stopped: raft stopped";
/// The error that such a request gets.
pub const RAFT_STOPPED: &str = "error: raft stopped";
/// `PASSWORDS_RESTORED` for the feed's account, with the field as `tracing` formats it.
pub const FEED_PASSWORD_RESTORED: &str =
    "restored the passwords of all of them user=\"quorate_feed\"";
