//! The steps that turn a config file and a node directory into a running cluster member.
//!
//! `Node::start` uses these modules to bind the listeners, bootstrap a new cluster or discover an
//! existing one, start Raft, and register the node as a member. Two related commands are also
//! implemented here: the preflight checks of `quorate check`, and the forced recovery of
//! `quorate recover`.

mod auto_bootstrap;
pub(crate) mod bootstrap;
pub(crate) mod cluster_id;
pub(crate) mod corrupt_log;
pub(crate) mod error;
pub(crate) mod existing_data;
pub(crate) mod joining;
pub(crate) mod listeners;
pub(crate) mod parts;
pub(crate) mod preflight;
pub(crate) mod raft;
pub(crate) mod recover;
pub(crate) mod waiting;
