//! Types and checks shared by the node's gRPC services.

use std::error::Error;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_net::Caller;
use quorate_types::{ClusterId, chain};
use tonic::{Request, Response, Status};

pub(crate) type Reply<T> = Result<Response<T>, Status>;

/// A handler for one kind of gRPC request. It is type-erased over `Net` and `Host`, so that its
/// service is compiled only once.
pub(crate) type Handler<Q, A> =
    Arc<dyn Fn(Q) -> BoxFuture<'static, Result<A, Status>> + Send + Sync>;

/// Unwraps `request` if the caller has a node certificate. Required for requests that change state
/// or expose data. Other certificates of the cluster, such as those for monitoring, may only read
/// the status.
pub(crate) fn of_a_node<T>(request: Request<T>) -> Result<T, Status> {
    match Caller::of(&request).is_a_node() {
        true => Ok(request.into_inner()),
        false => Err(Status::permission_denied(
            "this certificate may only read the status; use a node's certificate for this request",
        )),
    }
}

/// Rejects a request that is addressed to a different cluster.
pub(crate) fn must_be_ours(own: ClusterId, cluster_id: u64) -> Result<(), Status> {
    match cluster_id == own.0 {
        true => Ok(()),
        false => {
            let reason = format!("wrong cluster: this node belongs to cluster {own}");
            Err(Status::failed_precondition(reason))
        }
    }
}

/// Returns an `UNAVAILABLE` status whose message includes the causes of `error`.
pub(crate) fn unavailable(error: impl Error) -> Status {
    Status::unavailable(chain(&error))
}

pub(crate) fn invalid(why: impl ToString) -> Status {
    Status::invalid_argument(why.to_string())
}
