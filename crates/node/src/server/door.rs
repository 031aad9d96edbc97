//! Limits the client connections that the gate opens to mysqld.
//!
//! Some of `max_connections` is reserved for the node. Otherwise the node could not monitor or
//! promote a server that is full of client sessions.

use std::io;
use std::time::Duration;

use quorate_net::{BoxIo, Endpoint, Listener, Net};
use tokio::io::AsyncWriteExt;

use crate::crowd::{Crowd, too_many};
use crate::server::variables::ServerVariables;

/// The number of connections reserved for the node. It normally uses ten, and temporarily more for
/// a failover, a clone, a backup or a consistency check.
const KEPT_FREE: usize = 20;

/// A `Net` wrapper for the gate that responds with "Too many connections" once clients have used
/// their share of mysqld's connections.
#[derive(Clone)]
pub(crate) struct Door<N> {
    net: N,
    variables: ServerVariables,
    inside: Crowd,
}

impl<N: Net> Door<N> {
    pub(crate) fn new(net: N, variables: ServerVariables) -> Self {
        Self {
            net,
            variables,
            inside: Crowd::default(),
        }
    }

    /// Returns how many connections clients may use. If `max_connections` is small, at most half of
    /// it is reserved.
    fn most(&self) -> usize {
        let all = self.variables.get("max_connections");
        let all = all.and_then(|all| all.parse().ok()).unwrap_or(usize::MAX);
        all - KEPT_FREE.min(all / 2)
    }
}

impl<N: Net> Net for Door<N> {
    async fn connect(&self, to: &Endpoint) -> io::Result<BoxIo> {
        let Some(entered) = self.inside.enter(self.most()) else {
            let packet = too_many();
            let (mut server, client) = tokio::io::duplex(packet.len());
            server.write_all(&packet).await?;
            return Ok(BoxIo::new(client));
        };
        Ok(entered.with(self.net.connect(to).await?))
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
    async fn a_server_that_is_nearly_full_is_full_for_applications() {
        let anywhere = "127.0.0.1:0".parse().unwrap();
        let server = TokioNet.listen(&anywhere).await.unwrap();
        let variables = ServerVariables::default();
        let limit = |all: &str| {
            variables.note([("max_connections".to_owned(), all.to_owned())].into());
        };
        let door = Door::new(TokioNet, variables.clone());
        limit("2");
        let first = door.connect(&server.local).await.unwrap();
        let mut refused = door.connect(&server.local).await.unwrap();
        let mut said = Vec::new();
        refused.read_to_end(&mut said).await.unwrap();
        assert_eq!(said, too_many());

        drop(first);
        let mut next = door.connect(&server.local).await.unwrap();
        next.write_all(b"let in").await.unwrap();
        limit("1000");
        assert_eq!(door.most(), 980);
    }
}
