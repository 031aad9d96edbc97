//! Handling of the files that set up a cluster, shared by the commands.
//!
//! These modules cover directory permissions, certificates, host lists, the directory that
//! `quorate init` generates, password files and atomic file replacement.

pub(crate) mod access;
pub(crate) mod ca;
pub(crate) mod hosts;
pub(crate) mod init_dir;
pub(crate) mod password;
pub(crate) mod replace;
