//! The administrative SQL that a node runs on its mysqld.
//!
//! `AdminSession` wraps one connection. Each submodule adds the methods for one topic, such as
//! accounts, replication, cloning, preflight checks or table checksums. The node's jobs and
//! watchers call these methods, and so do the commands that work with a server outside of a
//! cluster.

pub(crate) mod accounts;
pub(crate) mod activity;
pub(crate) mod admin;
mod application_logins;
pub(crate) mod applier;
pub(crate) mod applier_activity;
pub(crate) mod apply_cost;
pub(crate) mod blocked_logins;
pub(crate) mod bootstrap;
pub(crate) mod channels;
pub(crate) mod client_accounts;
pub(crate) mod clone;
mod commit_locks;
pub(crate) mod configuration;
pub(crate) mod cutover;
mod dependent_tables;
pub(crate) mod disk_waits;
pub(crate) mod encryption;
pub(crate) mod event_history;
pub(crate) mod events;
pub(crate) mod external_source;
pub(crate) mod filters;
pub(crate) mod foreign_keys;
pub(crate) mod initial_accounts;
pub(crate) mod inspection;
mod lock_waits;
pub(crate) mod new_account;
pub(crate) mod open_transactions;
pub(crate) mod password_hash;
pub(crate) mod password_rotation;
pub(crate) mod preflight;
pub(crate) mod process_list;
pub(crate) mod replication;
pub(crate) mod shared_settings;
pub(crate) mod side_comparison;
pub(crate) mod source_applier;
pub(crate) mod source_channel;
pub(crate) mod stale_tablespaces;
pub(crate) mod stored_programs;
pub(crate) mod suspect_tables;
pub(crate) mod table_readers;
pub(crate) mod unlogged_sessions;
pub(crate) mod unlogged_settings;
pub(crate) mod unreplicated;
pub(crate) mod verify;
pub(crate) mod views;
pub(crate) mod xa_deadlock;
