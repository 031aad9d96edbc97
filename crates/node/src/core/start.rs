//! The decisions with which a node gets its cluster: the bootstrap, the join, and the forced recovery of
//! `quorate recover`.

pub(crate) mod auto_bootstrap;
pub(crate) mod cluster_id;
pub(crate) mod error;
pub(crate) mod existing_data;
pub(crate) mod joining;
pub(crate) mod parts;
pub(crate) mod raft;
pub(crate) mod recover;
