//! Limits the client connections that the gate opens to mysqld.
//!
//! Some of `max_connections` is reserved for the node. Otherwise the node could not monitor or
//! promote a server that is full of client sessions.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use quorate_net::{BindAddress, BoxIo, Endpoint, Listener, Net};
use tokio::io::AsyncWriteExt;

use crate::connection_counter::{ConnectionCounter, ConnectionUsage, too_many_connections};
use crate::server::variables::ServerVariables;

/// The number of connections reserved for the node. It normally uses ten, and temporarily more for
/// a failover, a clone, a backup or a consistency check.
const RESERVED_CONNECTIONS: usize = 20;

/// A `Net` wrapper for the gate that responds with "Too many connections" once clients have used
/// their share of mysqld's connections.
#[derive(Clone)]
pub(crate) struct ConnectionLimiter<N> {
    net: N,
    variables: ServerVariables,
    open_connections: ConnectionCounter,
}

impl<N: Net> ConnectionLimiter<N> {
    pub(crate) fn new(net: N, variables: ServerVariables) -> Self {
        Self {
            net,
            variables,
            open_connections: ConnectionCounter::default(),
        }
    }

    /// Returns how many connections clients may use. If `max_connections` is small, at most half of
    /// it is reserved.
    fn client_limit(&self) -> Option<usize> {
        let total: usize = self.variables.get("max_connections")?.parse().ok()?;
        Some(total - RESERVED_CONNECTIONS.min(total / 2))
    }

    pub(crate) fn usage(&self) -> ConnectionUsage {
        ConnectionUsage {
            counter: self.open_connections.clone(),
            max: self.client_limit(),
        }
    }

    /// Runs `connect` if a connection is available to clients.
    async fn within_limit(
        &self,
        connect: impl Future<Output = io::Result<BoxIo>>,
    ) -> io::Result<BoxIo> {
        let limit = self.client_limit().unwrap_or(usize::MAX);
        let Some(slot) = self.open_connections.try_acquire(limit) else {
            let packet = too_many_connections();
            let (mut server, client) = tokio::io::duplex(packet.len());
            server.write_all(&packet).await?;
            return Ok(BoxIo::new(client));
        };
        Ok(slot.attach(connect.await?))
    }
}

impl<N: Net> Net for ConnectionLimiter<N> {
    async fn connect(&self, to: &Endpoint) -> io::Result<BoxIo> {
        self.within_limit(self.net.connect(to)).await
    }

    async fn connect_from(&self, source: BindAddress, to: &Endpoint) -> io::Result<BoxIo> {
        self.within_limit(self.net.connect_from(source, to)).await
    }

    fn interface_addresses(&self) -> Vec<IpAddr> {
        self.net.interface_addresses()
    }

    async fn listen(&self, at: &Endpoint) -> io::Result<Listener> {
        self.net.listen(at).await
    }

    fn boot_time(&self) -> Duration {
        self.net.boot_time()
    }
}

#[cfg(test)]
mod tests {
    use quorate_net::TokioNet;
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn rejects_clients_when_only_reserved_connections_remain() {
        let any_port = "127.0.0.1:0".parse().unwrap();
        let server = TokioNet.listen(&any_port).await.unwrap();
        let variables = ServerVariables::default();
        let limit = |total: &str| {
            variables.store(std::sync::Arc::new(
                [("max_connections".to_owned(), total.to_owned())].into(),
            ));
        };
        let limiter = ConnectionLimiter::new(TokioNet, variables.clone());
        limit("2");
        let first = limiter.connect(&server.local).await.unwrap();
        let mut refused = limiter.connect(&server.local).await.unwrap();
        let mut response = Vec::new();
        refused.read_to_end(&mut response).await.unwrap();
        assert_eq!(response, too_many_connections());

        drop(first);
        let mut next = limiter.connect(&server.local).await.unwrap();
        next.write_all(b"let in").await.unwrap();
        limit("1000");
        assert_eq!(limiter.client_limit(), Some(980));
    }
}
