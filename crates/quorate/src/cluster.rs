//! Client-side access to a running cluster, shared by the commands.
//!
//! These modules connect to the gRPC services of nodes, fetch the cluster status, diagnose
//! connection failures, and log in to the local mysqld.

pub(crate) mod address;
pub(crate) mod admin;
pub(crate) mod nodes;
pub(crate) mod own;
pub(crate) mod peer_port;
pub(crate) mod root;
pub(crate) mod status;
pub(crate) mod stranger;
pub(crate) mod table_change;
