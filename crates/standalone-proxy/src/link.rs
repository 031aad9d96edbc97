//! The connection for requests to one node, which queues a burst in the proxy.
//!
//! An HTTP/2 server closes a connection that has about 130 unread requests, or 20 that were cancelled before it read them.
//! A node that is busy for a moment would then look as if it had failed.

use std::sync::Arc;
use std::time::Duration;

use quorate_net::Endpoint;
use quorate_wire::v1::proxies_client::ProxiesClient;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Response, Status};

/// The number of requests of each kind that a node has at a time.
const IN_FLIGHT_MAX: usize = 8;
/// How long a request waits in the proxy. Thousands of searches of the log can be ahead of it.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(60);
/// A start that waited longer could reach a new primary after that has forgotten its ticket, and repeat the change.
const SCHEMA_CHANGE_QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of a request that was sent. A node gives up each of its own waits after 10 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);

pub(crate) type NodeClient = ProxiesClient<Channel>;

/// Each kind has its own queue, so that slow requests do not delay urgent ones.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RequestKind {
    Account,
    LogSearch,
    ServerLoss,
    ReadIndex,
    ReplicaProgress,
    ReadCheck,
    TableSize,
    SchemaChange,
}

const KIND_COUNT: usize = RequestKind::SchemaChange as usize + 1;

pub(crate) struct NodeLink {
    /// The address at which the node last responded.
    pub(crate) address: Endpoint,
    client: NodeClient,
    queues: [Arc<Semaphore>; KIND_COUNT],
}

fn timed_out() -> Status {
    Status::deadline_exceeded("the request timed out")
}

impl NodeLink {
    pub(crate) fn new(address: Endpoint, client: NodeClient) -> Self {
        let queues = std::array::from_fn(|_| Arc::new(Semaphore::new(IN_FLIGHT_MAX)));
        Self {
            address,
            client,
            queues,
        }
    }

    /// Waits until one more request of this kind may be sent.
    pub(crate) async fn reserve(
        &self,
        kind: RequestKind,
    ) -> Result<(NodeClient, OwnedSemaphorePermit), Status> {
        let limit = match kind {
            RequestKind::SchemaChange => SCHEMA_CHANGE_QUEUE_TIMEOUT,
            _ => QUEUE_TIMEOUT,
        };
        let permit = timeout(limit, self.queues[kind as usize].clone().acquire_owned()).await;
        let permit = permit.ok().and_then(Result::ok).ok_or_else(timed_out)?;
        Ok((self.client.clone(), permit))
    }

    /// Sends a request once its queue admits it. Dropping the future does not cancel a sent request.
    pub(crate) async fn call<T, F>(
        &self,
        kind: RequestKind,
        request: impl FnOnce(NodeClient) -> F,
    ) -> Result<T, Status>
    where
        T: Send + 'static,
        F: Future<Output = Result<Response<T>, Status>> + Send + 'static,
    {
        let (client, permit) = self.reserve(kind).await?;
        let exchange = timeout(REQUEST_TIMEOUT, request(client));
        let task = tokio::spawn(async move {
            let _permit = permit;
            exchange.await
        });
        let reply = task.await.ok().and_then(Result::ok).ok_or_else(timed_out)?;
        reply.map(Response::into_inner)
    }
}
