//! The steps that turn a config file and a node directory into a running cluster member.
//!
//! `Node::start` uses these modules to bind the listeners, and to serve a status while `core::start` bootstraps a new
//! cluster or discovers an existing one. The preflight checks of `quorate check` are here too.

pub(crate) mod bootstrap;
pub(crate) mod corrupt_log;
pub(crate) mod listeners;
pub(crate) mod member_file;
pub(crate) mod preflight;
pub(crate) mod waiting;
