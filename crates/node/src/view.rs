//! Builds the cluster view, which the status shows and which routing, role control and the leader's
//! duties rely on.
//!
//! `own` describes this node, `reports` polls the peers for their descriptions, and `cluster`
//! combines both with the Raft state and publishes the result. `safety` computes how many node
//! failures the cluster survives.

pub(crate) mod arrival_times;
pub(crate) mod cluster;
pub(crate) mod commit_latency;
pub(crate) mod followers;
pub(crate) mod lag;
mod outdated_nodes;
pub(crate) mod own;
pub(crate) mod reports;
pub(crate) mod safety;
pub(crate) mod shared_history;
pub(crate) mod status_stream;
mod warnings;
