//! Handling of the files that set up a cluster, shared by the commands.
//!
//! These modules cover directory permissions, certificates, host lists, the directory that
//! `quorate init` generates, password files and atomic file replacement.

pub mod access;
pub mod ca;
pub mod hosts;
pub mod init_dir;
pub mod password;
pub mod replace;
