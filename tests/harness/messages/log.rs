//! Fragments of the lines that nodes log, and of their status messages.

/// Expands to the text that `tracing` prints before the value of a field. Use it to match a cause
/// that is logged with `%`, because other fields separate it from the message.
macro_rules! field {
    ($name:ident) => {
        concat!(" ", stringify!($name), "=")
    };
}

// Elections and primary changes.
pub const BECAME_PRIMARY: &str = "this node is now the primary";
pub const LEASE_EXPIRED: &str = "leader lease expired";
pub const LEADER_TRANSFER_FAILED: &str = "failed to transfer Raft leadership";
pub const CAPTURE_DUMP_ENDED: &str = concat!(field!(error), "binlog dump from the primary ended");
pub const CAPTURE_EPOCH_ENDED: &str = concat!(field!(error), "epoch ended: ");
pub const CAPTURE_PROPOSAL_UNKNOWN: &str = concat!(
    field!(error),
    "epoch ended: ",
    "the outcome of a proposal is unknown"
);
pub const PROMOTION_EPOCH_ENDED: &str =
    concat!("this node's epoch as primary has ended", ": repairing");
pub const DEMOTION_BLOCKED: &str = "timed out waiting to set super_read_only=ON";
pub const SET_LOCK_TIMEOUT_FAILED: &str = "set lock_wait_timeout";
pub const SWITCHOVER_DRAINING: &str = "draining running transactions";
pub const RPC_TIMEOUT: &str = "the Raft request to the peer timed out";
pub const HOOK_FAILED: &str = "primary change hook failed";

// The managed mysqld.
pub const MYSQLD_EXITED: &str = "mysqld exited";
pub const JOB_FOUND_NO_MYSQLD: &str = "mysqld has become unreachable";
pub const MYSQLD_EXITED_AT_STARTUP: &str = "mysqld exited during startup";
pub const MYSQLD_UNRESPONSIVE: &str = "mysqld is not responding";
pub const MYSQLD_NOT_READ_ONLY: &str = "found a running mysqld that is not a read-only replica";
pub const MYSQLD_STOP_COMMAND: &str = "the command that stops mysqld failed";
pub const MYSQLD_START_NOT_REQUESTED: &str = "no node has requested a start";
pub const KILL_WITH_PENDING_COMMITS: &str = "commits may still be in flight when mysqld is killed";
pub const DATA_DISK_UNRESPONSIVE: &str = "mysqld's disk is not responding";
pub const COMMITS_BLOCKED: &str = "commits are blocked";
pub const CONNECTIONS_REFUSED: &str = "refused clients because all connections were in use";
pub const DATA_DISK_UNWRITABLE: &str = "failed to write to mysqld's disk";
pub const DELETE_ORDER_WORKAROUND: &str = "delete the rows of ";
pub const XA_DEADLOCK: &str = "deadlocked with a prepared XA transaction";
pub const APPLIER_STALLED: &str = "makes no progress";

// Repair of a server.
pub const RECOVERY_FAILED: &str = "repair failed";
pub const RECOVERY_LOGIN_TIMEOUT: &str = concat!(
    "repair failed: ",
    "logging in to mysqld",
    " timed out after"
);
pub const RECOVERY_AFTER_TIMEOUT: &str = concat!(field!(problem), "timed out while ");
pub const BINLOG_TRUNCATED: &str = "discarded unaccepted transactions from the binlog";
pub const ENGINE_MISSING_GTIDS: &str =
    "adding executed transactions that are missing from gtid_executed";
pub const ERRANT_ACCEPTED_BY_OPERATOR: &str =
    "accepted errant transactions on an operator's request";
pub const ERRANT_NOW_ACCEPTED: &str = "the server's errant transactions have been accepted";

// Cloning.
pub const CLONE_REQUIRED: &str = "this server must be cloned: ";
pub const RECOVERY_REQUIRES_CLONE: &str = "the server must be cloned";
pub const CLONE_PREPARING: &str = "starting a temporary mysqld for the clone";
pub const CLONE_FROM_NODE: &str = "cloning from node ";
pub const CLONE_QUEUED: &str = " is being cloned, and only one clone can run";
pub const CLONE_WAITING_FOR_DONOR: &str = "waiting for a donor";
pub const CLONE_NO_DONOR: &str = "no server is left";
pub const CLONE_COPY_FAILED: &str = concat!("the clone failed: ", "donor node ");

// Reasons for a clone.
pub const ERRANT_TRANSACTIONS: &str = "were never accepted";
pub const TRANSACTIONS_PURGED: &str = "the server is too far behind";
pub const GTID_REUSED: &str = "the server reused the GTIDs";
pub const GTID_POSSIBLY_REUSED: &str = "may have reused the GTIDs";
pub const SETTING_DIFFERED: &str = "statements that originally ran with a different value of";
pub const APPLY_FAILED: &str = "the server cannot apply an accepted transaction";
pub const TABLE_DIFFERS: &str = " differs from the primary's";
pub const DATADIR_MISSING: &str = "the data directory does not exist";
pub const DATADIR_COPIED_FROM_NODE: &str = "the data directory is a copy from node ";
pub const DATADIR_MISMATCH: &str = "the data directory does not match the Raft directory";
pub const DATADIR_RESTORED: &str = "may have been restored from a disk image";
pub const CLONE_FOR_ERRANT: &str = concat!(
    "this server must be cloned: ",
    "the data contains errant transactions"
);
pub const CLONE_FOR_PURGED: &str = concat!(
    "this server must be cloned: ",
    "the server is too far behind"
);
pub const CLONE_FOR_APPLY_FAILURE: &str = concat!(
    "this server must be cloned: ",
    "the server cannot apply an accepted transaction"
);
pub const CLONE_FOR_AUTO_INCREMENT: &str = concat!(
    "this server must be cloned: ",
    "the server has no data yet, and replaying old statements could number its rows differently"
);
pub const CLONE_FOR_COPIED_DATADIR: &str = concat!(
    "this server must be cloned: ",
    "the data directory is a copy from node "
);
pub const CLONE_FOR_DATADIR_MISMATCH: &str = concat!(
    "this server must be cloned: ",
    "the data directory does not match the Raft directory"
);

// Manual changes to a server.
pub const SETTING_CHANGED_LOCALLY: &str = "a global setting was changed on this replica only";
pub const SETTING_INFERRED: &str = "the previous primary had this setting";
pub const SETTING_REVERTED: &str = "manually; reverted the change";
pub const SEMI_SYNC_OFF: &str = "semi-sync is off";
pub const SECOND_SEMI_SYNC_REPLICA: &str = "a second semi-sync replica is attached";
pub const REPLICATION_RECONFIGURED: &str = "setting up replication again";
pub const RECEIVER_STOPPED: &str = "the replication receiver stopped";
pub const FOREIGN_CHANNEL: &str = "the replication channel ";
pub const WRITABLE_WITH_OPEN_TRANSACTION: &str =
    "this replica is writable, and an open transaction";
pub const PASSWORDS_RESTORED: &str = "restored the passwords of all of them";
pub const STATEMENT_FORMAT_TRANSACTION: &str = "a transaction needs statement format";

// Consistency checks.
/// Common to all messages about a table that differs.
pub const DIFFERS: &str = " differs";
pub const REPLICA_TABLE_DIFFERS: &str = "a replica's table differs from the";
pub const OWN_TABLE_DIFFERS: &str = "a table differs from the primary's";
pub const CLONING_DIFFERING_REPLICA: &str = "cloning a replica whose data differs";
pub const REPAIR_NEEDS_SPACE: &str = "the repair is waiting for free disk space";
pub const CHECK_ALL_TABLES: &str = "log entries were purged before they were scanned for DDL";

// The Raft log and membership.
pub const LOG_WRITE_FAILED: &str = "failed to write the Raft log; the node must stop";
pub const LOG_DISK_FULL: &str = "is full: free some space, then restart the node";
pub const LOG_BUDGET_USED: &str = "Raft log is near its budget, the primary rejects writes";
pub const LOG_BUDGET_BLOCKS_WRITES: &str =
    "the primary is now read-only because the Raft log is near its disk budget";
pub const RAFT_UNCLEAN_STOP: &str = "failed to shut down Raft cleanly";
pub const RAFT_DIR: &str = "Raft directory ";
pub const RAFT_DIR_COPIED: &str = "the node's Raft directory is a copy";
pub const RAFT_DIR_REPLACED: &str = "member returned with a new Raft directory";
pub const REJOINING: &str = "restarting to rejoin the cluster";
pub const PEER_REJECTED: &str = "Raft messages between this node and a peer are being rejected";
pub const PEER_REJECTED_BY_ID: &str = concat!(field!(reason), "node ");
pub const PEER_REJECTED_BY_RAFT_DIR: &str = concat!(field!(reason), "the Raft directory of node ");
pub const CLUSTER_ID_MISMATCH: &str = "cluster id mismatch";
pub const NODE_NOT_ADDED: &str = "nor an added member";
pub const NODE_REMOVED: &str = "this node was removed from the cluster";
pub const NODE_FENCED: &str = "removed from the cluster, not serving";
pub const NODE_HAS_NO_VOTE: &str = "is not a voter in this cluster";

// Startup.
pub const ALREADY_IN_CLUSTER: &str = "already belongs to cluster";
pub const DATADIR_HAS_MARKER: &str = "has a marker";
pub const REMOVE_DATADIR_ADVICE: &str = "move the directory away";
pub const DATADIR_IN_USE: &str = "a mysqld is still using the data directory";
pub const UNCLEAN_SHUTDOWN: &str = "was not shut down cleanly";
pub const MARKER_WRITE_FAILED: &str = "write the marker";

// Certificates.
pub const CERTIFICATES_RELOADED: &str = "reloaded TLS certificates";
pub const CERTIFICATES_NOT_RELOADED: &str = "failed to reload TLS certificates";

// Switchovers.
pub const SWITCHOVER_BEFORE_CHECK: &str = "switching over before the consistency check";
