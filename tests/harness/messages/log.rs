//! Fragments of the lines that nodes log, and of their status messages.

// Elections and primary changes.
pub const BECAME_PRIMARY: &str = "this node is primary: its gate is open";
pub const LEASE_EXPIRED: &str = "the lease ended";
pub const LEADER_TRANSFER_FAILED: &str = "leadership could not be given away";
pub const CAPTURE_DUMP_ENDED: &str = concat!("capture ended: ", "the primary's dump ended");
pub const CAPTURE_EPOCH_ENDED: &str = concat!("capture ended: ", "the epoch is over");
pub const CAPTURE_PROPOSAL_UNKNOWN: &str = concat!(
    "capture ended: ",
    "the epoch is over: ",
    "the fate of a proposal is unknown"
);
pub const PROMOTION_EPOCH_ENDED: &str = concat!("this epoch is over", ": repairing");
pub const DEMOTION_BLOCKED: &str = "super_read_only=ON waits behind something";
pub const SET_LOCK_TIMEOUT_FAILED: &str = "bound the wait for locks";
pub const SWITCHOVER_DRAINING: &str = "letting running transactions end";
pub const RPC_TIMEOUT: &str = "no answer in time";
pub const HOOK_FAILED: &str = "a hook failed";

// The managed mysqld.
pub const MYSQLD_EXITED: &str = "mysqld exited";
pub const MYSQLD_EXITED_AT_STARTUP: &str = "mysqld ended while it started";
pub const MYSQLD_UNRESPONSIVE: &str = "mysqld does not answer";
pub const MYSQLD_NOT_READ_ONLY: &str = "the mysqld that runs is no replica that takes no writes";
pub const MYSQLD_STOP_COMMAND: &str = "a command to end mysqld";
pub const MYSQLD_START_NOT_REQUESTED: &str = "no node asks";
pub const KILL_WITH_PENDING_COMMITS: &str =
    "commits may still be on their way when the server is killed";
pub const DATA_DISK_UNRESPONSIVE: &str = "the server's disk does not answer";
pub const DATA_DISK_UNWRITABLE: &str = "the server's disk takes no writes";
pub const DELETE_ORDER_WORKAROUND: &str = "delete the rows of ";
pub const APPLIER_STALLED: &str = "makes no progress";

// Repair of a server.
pub const RECOVERY_FAILED: &str = "repair failed";
pub const RECOVERY_LOGIN_TIMEOUT: &str = concat!("repair failed: ", "login", " took longer than");
pub const RECOVERY_AFTER_TIMEOUT: &str = concat!(" took too long", ": repairing");
pub const BINLOG_TRUNCATED: &str = "cut what was never acknowledged off the binlog";
pub const ENGINE_MISSING_GTIDS: &str = "executed what its engine does not name";
pub const ERRANT_ACCEPTED_BY_OPERATOR: &str = "errant transactions were accepted by order";
pub const ERRANT_NOW_ACCEPTED: &str = "what it has is accepted by now";

// Cloning.
pub const CLONE_REQUIRED: &str = "this server must be cloned: ";
pub const RECOVERY_REQUIRES_CLONE: &str = "the server must be cloned";
pub const CLONE_PREPARING: &str = "a server that clones";
pub const CLONE_FROM_NODE: &str = "cloning from node ";
pub const CLONE_QUEUED: &str = " is being cloned: one at a time";
pub const CLONE_WAITING_FOR_DONOR: &str = "waiting for a donor";
pub const CLONE_NO_DONOR: &str = "no server is left";
pub const CLONE_COPY_FAILED: &str = concat!("the clone failed: ", "a copy of node ");

// Reasons for a clone.
pub const ERRANT_TRANSACTIONS: &str = "transactions that were never accepted";
pub const TRANSACTIONS_PURGED: &str = "it is too old";
pub const GTID_REUSED: &str = "to statements of its own";
pub const GTID_POSSIBLY_REUSED: &str = "a statement of its own may have taken";
pub const SETTING_DIFFERED: &str = "had another value when statements were executed";
pub const APPLY_FAILED: &str = "it cannot apply an accepted transaction";
pub const TABLE_DIFFERS: &str = " differs from the primary's";
pub const DATADIR_MISSING: &str = "there is no data folder";
pub const DATADIR_COPIED_FROM_NODE: &str = "the data folder is a copy of node ";
pub const DATADIR_MISMATCH: &str = "not the one that goes with the Raft folder";
pub const DATADIR_RESTORED: &str = "it may be restored from an image";
pub const CLONE_FOR_ERRANT: &str = concat!(
    "this server must be cloned: ",
    "it has transactions that were never accepted"
);
pub const CLONE_FOR_PURGED: &str = concat!("this server must be cloned: ", "it is too old");
pub const CLONE_FOR_APPLY_FAILURE: &str = concat!(
    "this server must be cloned: ",
    "it cannot apply an accepted transaction"
);
pub const CLONE_FOR_AUTO_INCREMENT: &str = concat!(
    "this server must be cloned: ",
    "it has no data yet, and old statements would number its rows otherwise"
);
pub const CLONE_FOR_COPIED_DATADIR: &str = concat!(
    "this server must be cloned: ",
    "the data folder is a copy of node "
);
pub const CLONE_FOR_DATADIR_MISMATCH: &str = concat!(
    "this server must be cloned: ",
    "the data folder is not the one that goes with the Raft folder"
);
pub const RECOVERY_FOR_PURGED: &str = concat!("it is too old", ": repairing");

// Manual changes to a server.
pub const SETTING_CHANGED_LOCALLY: &str = "a setting was changed on this replica only";
pub const SETTING_INFERRED: &str = "the last primary must have had this setting";
pub const SETTING_REVERTED: &str = "that is changed back";
pub const SEMI_SYNC_OFF: &str = "semi-sync is off";
pub const SECOND_SEMI_SYNC_REPLICA: &str = "a second semi-sync replica is attached";
pub const REPLICATION_RECONFIGURED: &str = "replication is set up again";
pub const RECEIVER_STOPPED: &str = "replication's receiver had ended";
pub const FOREIGN_CHANNEL: &str = "the replication channel ";
pub const WRITABLE_WITH_OPEN_TRANSACTION: &str = "takes writes, and an open transaction";
pub const PASSWORDS_RESTORED: &str = "all of them have their passwords again";
pub const STATEMENT_FORMAT_TRANSACTION: &str = "a transaction was logged as statements";

// Consistency checks.
/// Common to all messages about a table that differs.
pub const DIFFERS: &str = " differs";
pub const REPLICA_TABLE_DIFFERS: &str = "a replica's table differs";
pub const OWN_TABLE_DIFFERS: &str = "a table differs from the primary's";
pub const DDL_RESULT_DIFFERS: &str = "came out otherwise on a replica, which is cloned";
pub const CHECK_ALL_TABLES: &str = "the log no longer has what may have to be compared";

// The Raft log and membership.
pub const LOG_WRITE_FAILED: &str = "the log cannot be written; the node must stop";
pub const LOG_DISK_FULL: &str = "is full: make room, then start the node again";
pub const LOG_BUDGET_USED: &str = "% of its budget: the primary takes no writes";
pub const LOG_BUDGET_BLOCKS_WRITES: &str =
    "the primary takes no writes: its log is near its budget";
pub const RAFT_UNCLEAN_STOP: &str = "Raft did not stop cleanly";
pub const RAFT_DIR: &str = "Raft folder ";
pub const RAFT_DIR_COPIED: &str = "its Raft folder is a copy";
pub const RAFT_DIR_REPLACED: &str = "a member came back with a new Raft folder";
pub const REJOINING: &str = "is taken in anew";
pub const PEER_REJECTED: &str = "nothing counts between this node and a peer";
pub const PEER_REJECTED_BY_ID: &str =
    concat!("nothing counts between this node and a peer: ", "node");
pub const PEER_REJECTED_BY_RAFT_DIR: &str = concat!(
    "nothing counts between this node and a peer: ",
    "the folder of node"
);
pub const CLUSTER_ID_MISMATCH: &str = "in cluster";
pub const NODE_NOT_ADDED: &str = "nor was it added";
pub const NODE_REMOVED: &str = "it was removed from the cluster";
pub const NODE_FENCED: &str = "this node serves nothing any more";
pub const NODE_HAS_NO_VOTE: &str = "no vote in this cluster";

// Startup.
pub const ALREADY_IN_CLUSTER: &str = "is in cluster";
pub const DATADIR_HAS_MARKER: &str = "has a marker";
pub const REMOVE_DATADIR_ADVICE: &str = "take the folder away";
pub const DATADIR_IN_USE: &str = "still uses the data folder";
pub const UNCLEAN_SHUTDOWN: &str = "was not stopped cleanly";
pub const MARKER_WRITE_FAILED: &str = "write the marker";

// Certificates.
pub const CERTIFICATES_RELOADED: &str = "new connections use the certificates as they are now";
pub const CERTIFICATES_NOT_RELOADED: &str = "the certificates stay as they were";
