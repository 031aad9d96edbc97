//! The code that the commands share: access to a running cluster, terminal output, and the files that set up a cluster.
//!
//! Its errors are messages for the user, so they are `anyhow` errors.
//!
//! # Invariants
//! - Files that hold a key or a password are created with mode 0600, and their permissions are
//!   never relaxed. When such a file is replaced, the old version is kept next to the new one.

pub mod cluster;
pub mod files;
pub mod local_host;
pub mod output;
pub mod table_name;
