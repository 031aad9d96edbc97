//! The error type for node startup.

use std::path::PathBuf;

use quorate_mysqld::DatadirOrProcessError;
use quorate_net::TlsError;

use crate::core::identity::IdentityError;
use crate::core::start::cluster_id::BootstrapError;
use crate::core::start::existing_data::BootstrapFromDatadirError;

/// An error that prevents a node from starting.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("failed to load TLS certificates")]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Exposed(#[from] quorate_net::InsecureListenerError),
    #[error("failed to open the Raft log")]
    Log(#[source] quorate_storage::Error),
    #[error("failed to load this node's identity")]
    Identity(#[from] IdentityError),
    #[error("failed to bind listen.{name}")]
    Listen {
        name: &'static str,
        source: std::io::Error,
    },
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    #[error("failed to bootstrap the cluster from existing data")]
    Existing(#[from] BootstrapFromDatadirError),
    #[error("failed to inspect the data directory")]
    Host(#[from] DatadirOrProcessError),
    #[error("failed to start the consensus module")]
    Consensus(#[from] quorate_consensus::RaftStartError),
    #[error("failed to bootstrap a new cluster")]
    Initialize(#[from] quorate_consensus::RaftRequestError),
    #[error("failed to write pid file {}", file.display())]
    PidFile {
        file: PathBuf,
        source: std::io::Error,
    },
    #[error("the Raft runtime stopped unexpectedly")]
    RaftRuntime,
}
