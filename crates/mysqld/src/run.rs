//! Manages the mysqld process and its data directory on the local machine.
//!
//! `LocalMysqldManager` is the production implementation of the `Host` trait. It starts mysqld as a child
//! process or through a service manager, finds a mysqld that is already running, and replaces the
//! data directory after a clone.

pub(crate) mod apparmor;
pub(crate) mod core_dump;
pub(crate) mod exec_server;
mod exit_cause;
pub(crate) mod first_session;
pub(crate) mod local_host;
pub(crate) mod process_io;
pub(crate) mod progress;
pub(crate) mod replacement;
pub(crate) mod server_process;
pub(crate) mod start_error;
pub(crate) mod temporary_server;
pub(crate) mod time_zone;
mod trial_start;
