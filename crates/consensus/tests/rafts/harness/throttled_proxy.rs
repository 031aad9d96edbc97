//! A TCP proxy that limits bandwidth, to simulate a slow link to a node.

use std::time::Duration;

use futures_util::StreamExt;
use quorate_net::{BoxIo, Endpoint, Net, TokioNet};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Maximum number of bytes that are forwarded at once.
const CHUNK_BYTES: usize = 4 << 10;

/// Starts a proxy to `to` and returns its endpoint. Each connection forwards at most
/// `bytes_per_second` toward `to`; responses are not throttled.
pub(crate) async fn start_throttled_proxy(to: Endpoint, bytes_per_second: u32) -> Endpoint {
    let local = Endpoint::Tcp("127.0.0.1:0".into());
    let mut listener = TokioNet.listen(&local).await.expect("listen");
    tokio::spawn(async move {
        while let Some(Ok(client)) = listener.incoming.next().await {
            // The target node may have stopped.
            if let Ok(server) = TokioNet.connect(&to).await {
                tokio::spawn(forward(client, server, bytes_per_second));
            }
        }
    });
    listener.local
}

async fn forward(client: BoxIo, server: BoxIo, bytes_per_second: u32) {
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let (mut from_server, mut to_server) = tokio::io::split(server);
    let upstream = async {
        let mut chunk = [0; CHUNK_BYTES];
        while let Ok(bytes @ 1..) = from_client.read(&mut chunk).await {
            let delay = Duration::from_secs(1) * bytes as u32 / bytes_per_second;
            tokio::time::sleep(delay).await;
            if to_server.write_all(&chunk[..bytes]).await.is_err() {
                break;
            }
        }
    };
    // When either side closes, close both directions.
    tokio::select! {
        () = upstream => {}
        _ = tokio::io::copy(&mut from_server, &mut to_client) => {}
    }
}
