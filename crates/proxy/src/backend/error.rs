//! The error of the search for a session's server.

use std::time::Duration;

use quorate_types::NodeId;

use crate::backend::dial::GateConnectError;
use crate::fresh::error::FreshnessRequirementError;
use crate::standalone::process_name;

/// The reason why a session got no connection to a server. The message includes its cause, because
/// clients receive it as is.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FindBackendError {
    #[error("{0}")]
    Gate(GateConnectError),
    #[error("the gate of node {node} did not report an epoch")]
    NoEpoch { node: NodeId },
    #[error("the primary's gate did not respond")]
    GateTimeout,
    #[error("new connections are paused for a switchover")]
    PausedForSwitchover,
    #[error("{} does not know of a primary; a majority of the nodes may be unreachable", process_name(*.node))]
    NoPrimary { node: NodeId },
    #[error(
        "found no healthy replica within the replication lag limit after {} s{}",
        .max_wait.as_secs_f32(),
        fallback_note(*.falls_back)
    )]
    NoReplica {
        max_wait: Duration,
        falls_back: bool,
    },
    #[error("no reporting replica is available, and this port uses no other server")]
    NoReportingReplica,
    #[error(transparent)]
    Freshness(#[from] FreshnessRequirementError),
    /// The session was closed by `KILL` or `wait_timeout`, so it must not move to another server.
    #[error("the server closed the session")]
    ClosedByServer,
}

/// Returns the end of the `NoReplica` message, which explains why the primary was not used.
fn fallback_note(falls_back: bool) -> &'static str {
    match falls_back {
        true => ", and no primary is available either",
        false => " (`read_only.fall_back_to_primary` is disabled)",
    }
}
