//! What the gRPC services of a node share.

use std::error::Error;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_net::Caller;
use quorate_types::{ClusterId, chain};
use tonic::{Request, Response, Status};

pub(crate) type Reply<T> = Result<Response<T>, Status>;

/// Answers one kind of request. It names no network and no server, so that its service is compiled once.
pub(crate) type Handler<Q, A> =
    Arc<dyn Fn(Q) -> BoxFuture<'static, Result<A, Status>> + Send + Sync>;

/// A request that changes something, or gives data away. Whoever has another certificate of the cluster,
/// as monitoring does, may look.
pub(crate) fn of_a_node<T>(request: Request<T>) -> Result<T, Status> {
    match Caller::of(&request).is_a_node() {
        true => Ok(request.into_inner()),
        false => Err(Status::permission_denied(
            "this certificate may only look at the status: take a node's",
        )),
    }
}

/// A request that names a cluster is for that one only.
pub(crate) fn must_be_ours(own: ClusterId, cluster_id: u64) -> Result<(), Status> {
    match cluster_id == own.0 {
        true => Ok(()),
        false => {
            let reason = format!("this is cluster {own}");
            Err(Status::failed_precondition(reason))
        }
    }
}

/// The text has the causes of the error too.
pub(crate) fn unavailable(error: impl Error) -> Status {
    Status::unavailable(chain(&error))
}

pub(crate) fn invalid(why: impl ToString) -> Status {
    Status::invalid_argument(why.to_string())
}
