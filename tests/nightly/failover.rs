//! Tests of failover and switchover.

mod chaos;
mod commit_outcome;
mod disk_faults;
mod drill;
mod event_record;
mod full_data_disk;
mod full_log_disk;
mod primary_hook;
mod semi_sync_tampering;
mod switchover;
mod sysbench;
mod time;
mod watchdog;
mod witness;
