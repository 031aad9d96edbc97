//! Client-side access to a running cluster, shared by the commands.
//!
//! These modules find the cluster, connect to the gRPC services of nodes, fetch the cluster status,
//! diagnose connection failures, and log in to the local mysqld.

pub(crate) mod address;
pub(crate) mod admin;
mod client_certificate;
pub(crate) mod credentials;
pub(crate) mod demo_location;
pub(crate) mod discovery;
pub(crate) mod local_mysqld;
pub(crate) mod local_node;
pub(crate) mod nodes;
pub(crate) mod peer_port;
pub(crate) mod protocol_probe;
pub(crate) mod schema_change;
pub(crate) mod status;
pub(crate) mod status_text;
