//! A TCP proxy that limits bandwidth, to simulate a slow link to a node.

use std::time::Duration;

use futures_util::StreamExt;
use quorate_net::{BoxIo, Endpoint, Net, TokioNet};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Maximum number of bytes that are forwarded at once.
const PIECE_BYTES: usize = 4 << 10;

/// Starts a proxy to `to` and returns its endpoint. Each connection forwards at most
/// `bytes_per_second` toward `to`; responses are not throttled.
pub(crate) async fn narrow_line(to: Endpoint, bytes_per_second: u32) -> Endpoint {
    let local = Endpoint::Tcp("127.0.0.1:0".into());
    let mut listener = TokioNet.listen(&local).await.expect("listen");
    tokio::spawn(async move {
        while let Some(Ok(near)) = listener.incoming.next().await {
            // The target node may have stopped.
            if let Ok(far) = TokioNet.connect(&to).await {
                tokio::spawn(pass(near, far, bytes_per_second));
            }
        }
    });
    listener.local
}

async fn pass(near: BoxIo, far: BoxIo, bytes_per_second: u32) {
    let (mut from_near, mut to_near) = tokio::io::split(near);
    let (mut from_far, mut to_far) = tokio::io::split(far);
    let there = async {
        let mut piece = [0; PIECE_BYTES];
        while let Ok(bytes @ 1..) = from_near.read(&mut piece).await {
            let takes = Duration::from_secs(1) * bytes as u32 / bytes_per_second;
            tokio::time::sleep(takes).await;
            if to_far.write_all(&piece[..bytes]).await.is_err() {
                break;
            }
        }
    };
    // When either side closes, close both directions.
    tokio::select! {
        () = there => {}
        _ = tokio::io::copy(&mut from_far, &mut to_near) => {}
    }
}
