//! Fragments of the messages of released binaries, where the current wording differs. The upgrade
//! tests run those binaries, and so does the chaos test with `--program`.
//!
//! A single fragment has the same name as its current counterpart. The fragments are not checked
//! against Quorate's sources.

pub const BECAME_PRIMARY: &str = "this node is primary: its gate is open";
pub const LEASE_EXPIRED: &str = "the lease ended";
pub const APPLY_FAILED: &str = "it cannot apply an accepted transaction";
pub const ERRANT_TRANSACTIONS: &str = "transactions that were never accepted";
pub const TRANSACTIONS_PURGED: &str = "it is too old";
pub const GTID_REUSED: &str = "to statements of its own";
pub const GTID_POSSIBLY_REUSED: &str = "a statement of its own may have taken";
pub const SETTING_DIFFERED: &str = "had another value when statements were executed";
pub const LOG_DISK_FULL: &str = "is full: make room, then start the node again";
pub const FEED_PASSWORD_RESTORED: &str =
    "all of them have their passwords again user=\"quorate_feed\"";
/// Logged by openraft if a request arrives during a shutdown. Releases up to 0.3.0 send such requests.
pub const RAFT_REQUEST_AT_SHUTDOWN: &str = "with_raft_state: rx recv error";

/// Messages that a sidecar logs when its mysqld is starved of CPU time.
pub const CPU_STARVATION: &[&str] = &[
    "mysqld does not answer",
    "the server's disk does not answer",
    "repair failed: login took longer than",
    " took too long: repairing",
];

/// Messages that the sidecar of a primary may log after losing leadership.
pub const PRIMARY_CHANGE: &[&str] = &[
    "leadership could not be given away",
    "capture ended: the primary's dump ended",
    "capture ended: the epoch is over",
    "super_read_only=ON waits behind something",
    "the mysqld that runs is no replica that takes no writes",
    "mysqld does not answer",
    "the server's disk does not answer",
    "the clone failed: a copy of node ",
    "this epoch is over: repairing",
    "bound the wait for locks",
    "problem=failed to connect to mysqld at unix:",
    "cut what was never acknowledged off the binlog",
];
