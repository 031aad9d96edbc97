//! Tests of the recovery of single servers and of the cluster after failures and manual changes.

mod all_errant;
mod clone;
mod corrupt_log;
mod errant_replica;
mod errant_stop;
mod foreign_datadir;
mod local_flush;
mod log_retention;
mod lost_transactions;
mod majority_loss;
mod manual_changes;
mod mysqld_sigterm;
mod power_loss;
mod reset_gtids;
mod reused_gtid;
mod service_manager;
mod stalled_applier;
mod unlogged_table;
