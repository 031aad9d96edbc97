//! Fragments of command output, and of the errors that clients receive.

// Errors for SQL clients and CDC consumers.
pub const SESSION_NOT_MIGRATED: &str = "no other can go on with it";
pub const READ_TOO_STALE: &str = "no data as new as this session asks for";
pub const TABLE_UNCHANGED: &str = " stays as it was";
pub const FEED_TRANSACTIONS_PURGED: &str = "no longer has";

// `quorate status`, `outcome` and the event history.
pub const FAILOVER_ESTIMATE: &str = "a failover would take about";
pub const ONE_SESSION_WITH_TEMPORARY_TABLE: &str =
    concat!("session", " that a switchover ends: ", "a temporary table");
pub const TOOK_OVER: &str = " took over from node ";
pub const OUTCOME_FINAL: &str = "none will be: its epoch is over";

// `quorate check`.
pub const CHECK_ERROR: &str = "FORBIDS A START";
pub const CHECK_WARNING: &str = "WARNING";
pub const CHECK_NOTE: &str = "NOTE";
pub const CHECK_UNREACHABLE: &str = "does not answer";
pub const CHECK_NO_TIME_ZONES: &str = "the time zone tables are empty";
pub const CHECK_SERVER_STOPPED: &str = "its server does not run";
pub const CHECK_LOG_SPACE: &str = "the log's files may take";
pub const CHECK_FOREIGN_DATADIR: &str = "the data folder ";
pub const CHECK_SHARED_VALUE: &str = "'s too";

// `quorate verify`.
pub const VERIFY_ROWS_FOUND: &str = "it holds ";
pub const VERIFY_TABLE_MISSING: &str = "it has no such table";
pub const VERIFY_TABLE_LOCKED: &str = concat!("not compared: ", "a transaction holds it");

// `quorate members`, `switchover` and `passwords`.
pub const NOT_A_MEMBER: &str = "is no member";
pub const ALREADY_A_MEMBER: &str = "is a member already";
pub const ALREADY_A_VOTER: &str = "is a voter already";
pub const NOT_A_HEALTHY_REPLICA: &str = "no healthy replica";
pub const STATUS_ONLY_CERTIFICATE: &str = "may only look at the status";
pub const USES_OLD_PASSWORDS: &str = "runs with old passwords";
pub const NO_OLD_PASSWORDS: &str = "no old passwords";
pub const OLD_PASSWORDS_DROPPED: &str = "accepts only the new";

// `quorate recover`.
pub const NOT_CONFIRMED: &str = "nothing was changed";
pub const RECOVER_WARNING: &str = "WARNING";
pub const RECOVER_NODE_RUNNING: &str = "does the node's sidecar run?";
pub const RECOVER_PEER_RUNNING: &str = "answers and is in cluster";
pub const RECOVER_PRIMARY_EXISTS: &str = " is the primary";
pub const RECOVER_SERVER_MAY_RETURN: &str = "server may turn out to be whole";
pub const RECOVER_ACCEPTS: &str = "become accepted:";
pub const RECOVER_DISCARDS: &str = "LOST: ";
pub const CLONE_IN_PROGRESS: &str = "is being cloned";
pub const NO_LEADER: &str = "no node leads now";
pub const NOT_LEADER: &str = "this node no longer leads";
pub const NO_QUORUM: &str = "there is no quorum";

// `quorate backup` and `restore`.
pub const BACKUP_FROM_NODE: &str = "taking a backup from node ";
pub const BACKUP_IN_PROGRESS: &str = "another backup is written";
pub const BACKUP_NODE_LOST: &str = " is gone: its node ended";
pub const BACKUP_VERIFIED: &str = " is whole.";
pub const BACKUP_TABLES_DIFFER: &str = "differ from those of the cluster";
pub const PRUNE_DRY_RUN: &str = "would delete";
pub const ARCHIVE_RANGE: &str = concat!("Any moment can be restored ", "from");
pub const ARCHIVE_GAP: &str = "; transactions between are missing";
pub const RESTORE_GAP: &str = "has a gap before that moment";
pub const RESTORED_BACKUP_ONLY: &str = concat!("up to ", "the end of the backup");

// `quorate binlog`.
pub const INSPECT_NO_TRUNCATION: &str = "a repair would change nothing";
pub const INSPECT_TRUNCATION: &str = "a repair would cut ";
pub const INSPECT_GTID_SET: &str = " transactions: ";
pub const EXPORT_TRANSACTIONS_PURGED: &str = "no longer";

// `quorate follow`.
pub const SOURCE_STILL_WRITABLE: &str = "takes writes as before";
pub const SOURCE_REFUSED: &str = "its source refused to go on";
pub const TAKE_OVER_MAY_LOSE_DATA: &str = "after its last answer";

// `quorate drill`.
pub const DRILL_FAILED_PRIMARY: &str = concat!(", a ", "primary", ", was ");
pub const DRILL_LOST: &str = ", lost ";
pub const DRILL_NODE_RESTARTED: &str = "its service manager started it again";
pub const DRILL_IN_PROGRESS: &str = "another drill runs";
pub const DRILL_UNSAFE: &str = concat!("refused: ", "the cluster would not survive a failure");

// Headings above the commands that Quorate prints for an operator to run.
pub const STEP_INSTALL: &str = "Then run here:";
pub const STEP_CREATE_ACCOUNT: &str = "Then make an account";
pub const STEP_PROMOTE: &str = "Give it a vote";
pub const STEP_UPDATE_PEERS: &str = "Give it to the other nodes";
pub const STEP_RUN_HERE: &str = "Run here:";
pub const STEP_ON_EACH_MACHINE: &str = "On each machine";
pub const STEP_ON_PRIMARY: &str = "Last, on the machine";
