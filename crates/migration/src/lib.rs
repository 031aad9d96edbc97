//! Live migration: the initial copy of an external MySQL server, and the `quorate follow` commands.
//!
//! The replication from the source runs on the primary, so it is in the node's `follow` module.
//! `restore_rows` copies rows from a restore with the exact literals of the initial copy.

#[macro_use]
extern crate quorate_client;

pub mod follow;
mod initial_copy;
pub mod restore_rows;
mod restored_indexes;

pub use initial_copy::{
    CLOUD_USERS, CopyProgress, InitialCopyError, InitialCopyOptions, InitialCopyReport,
    NO_SUCH_OBJECT, PARTIAL_COPY_SCHEMA, ParsedGrantStatement, SessionFactory,
    SnapshotAttemptError,
};
pub use restored_indexes::zone_dependent_indexes;
