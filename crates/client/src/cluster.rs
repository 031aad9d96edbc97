//! Client-side access to a running cluster, shared by the commands.
//!
//! These modules find the cluster, connect to the gRPC services of nodes, fetch the cluster status,
//! and diagnose connection failures.

pub mod address;
pub mod admin;
mod client_certificate;
pub mod credentials;
pub mod demo_location;
pub mod discovery;
pub mod members;
pub mod nodes;
pub mod peer_port;
pub(crate) mod protocol_probe;
pub mod schema_change;
pub mod status;
pub mod status_text;
pub mod switchover;
pub mod wait;
