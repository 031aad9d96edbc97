//! Handling of the files that set up a cluster, shared by the commands.
//!
//! These modules cover directory permissions, certificates, host lists, the directory that
//! `quorate init` generates, password files and atomic file replacement.

pub(crate) mod access;
pub(crate) mod authority;
pub(crate) mod hosts;
pub(crate) mod known;
pub(crate) mod password;
pub(crate) mod replace;
