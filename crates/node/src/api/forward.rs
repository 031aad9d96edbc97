//! Forwards a request to the node that it names, which a command may be unable to reach itself.

use quorate_types::NodeId;
use tonic::{Code, Status};

use crate::core::context::NodeContext;
use crate::core::peers::clients::AdminConnection;
use crate::rpc::{RpcResult, invalid};

pub(super) fn client_of(context: &NodeContext, node: NodeId) -> Result<AdminConnection, Status> {
    context
        .clients
        .admin(node)
        .ok_or_else(|| invalid(format!("there is no node {node}")))
}

pub(super) fn reply_from<T>(node: NodeId, response: RpcResult<T>) -> Result<T, Status> {
    response
        .map(tonic::Response::into_inner)
        .map_err(|status| match status.code() {
            Code::Unimplemented => Status::failed_precondition(format!(
                "node {node} is too old for this command; upgrade it first"
            )),
            code => Status::new(code, format!("node {node}: {}", status.message())),
        })
}
