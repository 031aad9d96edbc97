//! Types and checks shared by the node's gRPC services.

use std::error::Error;

use quorate_net::CallerIdentity;
use quorate_types::{ClusterId, error_chain};
use tonic::{Request, Response, Status};

pub(crate) type RpcResult<T> = Result<Response<T>, Status>;

/// Unwraps `request` if the caller has a node certificate. Required for requests that change state
/// or expose data. Other certificates of the cluster, such as those for monitoring, may only read
/// the status.
pub(crate) fn require_node_caller<T>(request: Request<T>) -> Result<T, Status> {
    let caller = CallerIdentity::from_request(&request);
    match caller.is_any_node() {
        true => Ok(request.into_inner()),
        false if caller.common_name().is_none() => Err(Status::permission_denied(
            "without a [tls] section, this user may only read the status; run the command as root or as the node's user",
        )),
        false => Err(Status::permission_denied(
            "this certificate may only read the status; use an administrator's or a node's certificate for this request",
        )),
    }
}

/// Rejects a request that is addressed to a different cluster.
pub(crate) fn require_same_cluster(
    local_cluster: ClusterId,
    cluster_id: u64,
) -> Result<(), Status> {
    match cluster_id == local_cluster.0 {
        true => Ok(()),
        false => {
            let reason = format!("wrong cluster: this node belongs to cluster {local_cluster}");
            Err(Status::failed_precondition(reason))
        }
    }
}

/// Returns an `UNAVAILABLE` status whose message includes the causes of `error`.
pub(crate) fn unavailable(error: impl Error) -> Status {
    Status::unavailable(error_chain(&error))
}

pub(crate) fn invalid(reason: impl ToString) -> Status {
    Status::invalid_argument(reason.to_string())
}

/// Explains a request that this node could not forward to the leader. The leader's own errors have no source.
pub(crate) fn forwarding_error(status: Status) -> Status {
    match status.source() {
        None => status,
        Some(_) => Status::unavailable(
            "this node has lost contact with the Raft leader, so the request may not have been executed. \
             Check with `quorate status` that a majority of the nodes is running",
        ),
    }
}
