//! The safety core: the part of a node on which "no acknowledged commit is lost" depends.
//!
//! Features call the core through `handles`, and the core calls them only through `hooks`. `tests/tidy` rejects an
//! import of a feature here. `docs/develop/architecture.md` lists the parts of the core in other crates.
//!
//! # Invariants
//! - Only jobs change the role of mysqld, one at a time, and never before the gate is closed. Tasks
//!   that run concurrently with jobs monitor the server, or stop writes on a server that must be
//!   cloned.
//! - Only `server::writability` makes the primary writable, and only after the epoch has been synced to the marker file.

pub(crate) mod context;
pub(crate) mod control;
pub(crate) mod event_record;
pub(crate) mod handles;
pub(crate) mod hooks;
pub(crate) mod identity;
pub(crate) mod jobs;
pub(crate) mod leader;
pub(crate) mod leadership;
pub(crate) mod log;
pub(crate) mod mark_file;
pub(crate) mod monitor;
pub(crate) mod peers;
pub(crate) mod runtimes;
pub(crate) mod server;
pub(crate) mod serving_state;
pub(crate) mod shared_state;
pub(crate) mod start;
pub(crate) mod state_file;
