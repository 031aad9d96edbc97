//! Fragments of command output, and of the errors that clients receive.

// Errors for SQL clients and CDC consumers.
pub const SESSION_NOT_MIGRATED: &str = "could not be migrated to another server";
pub const READ_TOO_STALE: &str = "did not reach the requested read freshness";
pub const TABLE_UNCHANGED: &str = " was not changed";
pub const FEED_TRANSACTIONS_PURGED: &str = "no longer has";

// `quorate status`, `outcome` and the event history.
pub const FAILOVER_ESTIMATE: &str = "a failover would take about";
pub const ONE_SESSION_WITH_TEMPORARY_TABLE: &str = concat!(
    "pinned ",
    "session",
    " that a switchover would close: ",
    "a temporary table"
);
pub const TOOK_OVER: &str = " took over from node ";
pub const OUTCOME_FINAL: &str = "none will be: that server's epoch as primary has ended";

// `quorate check`.
pub const CHECK_ERROR: &str = "ERROR";
pub const CHECK_WARNING: &str = "WARNING";
pub const CHECK_NOTE: &str = "NOTE";
pub const CHECK_UNREACHABLE: &str = "is unreachable";
pub const CHECK_NO_TIME_ZONES: &str = "the time zone tables are empty";
pub const CHECK_SERVER_STOPPED: &str = "mysqld is not running";
pub const CHECK_LOG_SPACE: &str = "the Raft log may grow to";
pub const CHECK_FOREIGN_DATADIR: &str = "data directory ";
pub const CHECK_SHARED_VALUE: &str = " is also used by ";

// `quorate verify`.
pub const VERIFY_ROWS_FOUND: &str = "the replica has ";
pub const VERIFY_TABLE_MISSING: &str = "the table does not exist on the replica";

// `quorate members`, `switchover` and `passwords`.
pub const NOT_A_MEMBER: &str = "is not a member";
pub const ALREADY_A_MEMBER: &str = "is already a member";
pub const ALREADY_A_VOTER: &str = "is already a voter";
pub const NOT_A_HEALTHY_REPLICA: &str = "is not a healthy replica";
pub const STATUS_ONLY_CERTIFICATE: &str = "may only read the status";
pub const USES_OLD_PASSWORDS: &str = "is still running with the old passwords";
pub const NO_OLD_PASSWORDS: &str = "no old passwords";
pub const OLD_PASSWORDS_DROPPED: &str = "accepts only the new";

// `quorate recover`.
pub const NOT_CONFIRMED: &str = "nothing was changed";
pub const RECOVER_WARNING: &str = "WARNING";
pub const RECOVER_NODE_RUNNING: &str = "is the node still running?";
pub const RECOVER_PEER_RUNNING: &str = "is reachable and belongs to cluster";
pub const RECOVER_PRIMARY_EXISTS: &str = " is the primary";
pub const RECOVER_SERVER_MAY_RETURN: &str = "server may still turn out to be usable";
pub const RECOVER_ACCEPTS: &str = "will be accepted:";
pub const RECOVER_DISCARDS: &str = "LOST: ";
pub const CLONE_IN_PROGRESS: &str = "is being cloned";
pub const NO_LEADER: &str = "there is currently no Raft leader";
pub const NOT_LEADER: &str = "this node is no longer the Raft leader";
pub const NO_QUORUM: &str = "the Raft leader cannot reach a quorum";

// `quorate backup` and `restore`.
pub const BACKUP_FROM_NODE: &str = "taking a backup from node ";
pub const BACKUP_IN_PROGRESS: &str = "another backup is currently being written";
pub const BACKUP_NODE_LOST: &str = "the node stopped or the network failed";
pub const BACKUP_VERIFIED: &str = " is intact.";
pub const BACKUP_TABLES_DIFFER: &str = "do not match the checksums recorded in the backup";
pub const PRUNE_DRY_RUN: &str = "would delete";
pub const ARCHIVE_RANGE: &str = concat!("Point-in-time recovery is possible ", "from");
pub const ARCHIVE_GAP: &str = "; the transactions in between are missing";
pub const RESTORE_GAP: &str = "has a gap before the requested time";
pub const RESTORED_BACKUP_ONLY: &str = concat!("up to ", "the end of the backup");

// `quorate binlog`.
pub const INSPECT_NO_TRUNCATION: &str = "a repair would change nothing";
pub const INSPECT_TRUNCATION: &str = "a repair would discard ";
pub const INSPECT_GTID_SET: &str = " transactions: ";
pub const EXPORT_TRANSACTIONS_PURGED: &str = "no longer has";

// `quorate follow`.
pub const SOURCE_STILL_WRITABLE: &str = "still accepts writes";
pub const WRITES_NOT_ENABLED: &str = "has all its transactions but may not accept writes yet";
pub const SIDES_ARE_THE_SAME: &str = "have the same server_uuid";
pub const SOURCE_UNAVAILABLE: &str = "the source is unavailable";
pub const NO_REVERSE_REPLICATION: &str = "reverse replication is not possible";
pub const BOTH_SIDES_WRITABLE: &str = "both accept writes";
pub const WRITER_MISSES_TRANSACTIONS: &str = "accepts writes, but is missing";
pub const SOURCE_IS_A_FOLLOWER: &str = "itself replicates from another source";
pub const FOLLOWS_OTHER_SOURCE: &str = "follows a source other than";
pub const SCHEMAS_WITHOUT_GTIDS: &str = "has schemas but no GTIDs";
pub const SOURCE_PURGED_BINLOGS: &str = "no longer has in its binlogs";
pub const SERVER_BELONGS_TO_CLUSTER: &str = "the server belongs to a Quorate cluster";
pub const SERVER_FILTERS_REPLICATION: &str = "the server filters replication";
pub const SIDES_DIFFER: &str = "differ between the two sides";
pub const SOURCE_REFUSED: &str = "the source refused to continue replication";
pub const TAKE_OVER_MAY_LOSE_DATA: &str = "after its last response";

// `quorate drill`.
pub const DRILL_FAILED_PRIMARY: &str = concat!(", a ", "primary", ", was ");
pub const DRILL_LOST: &str = ", lost ";
pub const DRILL_NODE_RESTARTED: &str = "restarted by its service manager";
pub const DRILL_IN_PROGRESS: &str = "another drill is running";
pub const DRILL_UNSAFE: &str = concat!(
    "because the cluster might not survive it: ",
    "the cluster would not survive a failure"
);

// Headings above the commands that Quorate prints for an operator to run.
pub const STEP_INSTALL: &str = "Then run on this machine:";
pub const STEP_PROMOTE: &str = "Promote the new node to voter";
pub const STEP_UPDATE_PEERS: &str = "Copy it to the existing nodes";
pub const STEP_RUN_HERE: &str = "Run on this machine";
pub const STEP_ON_EACH_MACHINE: &str = "On each machine";
pub const STEP_ON_ANY_MACHINE: &str = "on any one of them";
pub const STEP_ON_PRIMARY: &str = "Finally, on the machine";
pub const GETS_CURRENT_TIME: &str = "gets the current time";
pub const NO_KEY_TO_MATCH_ROWS: &str = "has no primary key of ordinary columns";
