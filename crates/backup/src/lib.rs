//! Backups, binlog archives and point-in-time recovery, with the commands for them.
//!
//! `store` defines the files on disk, and `replay` restores a data directory from them. Each other
//! module is one command, and does not depend on another command.

#[macro_use]
extern crate quorate_client;

pub mod archive;
pub mod backup;
pub mod binlog;
mod replay;
pub mod restore;
mod store;

pub use replay::RestoreWorkDir;
pub use replay::restored_server::with_restored_server;
pub use store::restore_target::RestoreTarget;
