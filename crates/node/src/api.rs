//! The interfaces that a node offers to operators, tools and other nodes.
//!
//! The gRPC server in `grpc` hosts the Raft, admin and backup services. The handlers here check the
//! caller's certificate and delegate the work to the rest of the crate, or forward the request to
//! the Raft leader or the primary. This module also exports the cluster status as Prometheus
//! metrics, and gives the simulation a view of a running node.

pub(crate) mod admin;
mod audit;
pub(crate) mod backup;
pub(crate) mod catalog;
pub(crate) mod export;
mod forward;
pub(crate) mod grpc;
pub(crate) mod installation;
mod keep_data;
pub(crate) mod member_changes;
pub(crate) mod metrics;
pub(crate) mod probe;
pub(crate) mod restart;
pub(crate) mod server_check;
pub(crate) mod sessions;
mod settings;
pub(crate) mod statements;
mod template;
