//! Sends data through the proxy and the gate over real sockets, checks that it arrives intact, and
//! prints the throughput next to that of a direct connection.

use std::sync::Arc;

use futures_util::StreamExt;
use quorate_net::{BoxIo, Endpoint, Listener, Net, TokioNet};
use quorate_types::NodeId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

use crate::testing::{FakeRole, epoch, gate_parts, new_view, proxy_parts};
use crate::{Gate, Proxy, ProxyDependencies};

const BULK_BYTES: usize = 128 << 20;
const ROUND_TRIPS: u32 = 5000;
const REQUEST: [u8; 100] = [7; 100];
/// The request to which the server responds with `BULK_BYTES` bytes.
const BULK: [u8; 100] = [9; 100];

async fn listen() -> Listener {
    let any = Endpoint::Tcp("127.0.0.1:0".to_owned());
    TokioNet.listen(&any).await.unwrap()
}

/// Runs a server that echoes each request, except that it responds to `BULK` with `BULK_BYTES`
/// bytes.
async fn run_server(mut listener: Listener) {
    while let Some(Ok(mut io)) = listener.incoming.next().await {
        tokio::spawn(async move {
            let mut request = [0; REQUEST.len()];
            let chunk = vec![1; 64 << 10];
            while io.read_exact(&mut request).await.is_ok() {
                if request == BULK {
                    for _ in 0..BULK_BYTES / chunk.len() {
                        io.write_all(&chunk).await.unwrap();
                    }
                } else {
                    io.write_all(&request).await.unwrap();
                }
            }
        });
    }
}

/// Starts a gate in front of the server and a proxy in front of the gate. Returns the address of
/// the read-write port.
async fn start(server: Endpoint) -> Endpoint {
    let role = FakeRole::new(&new_view());
    role.make_primary(NodeId(1), epoch(5));
    let (gate, _) = Gate::new(gate_parts(&TokioNet, &role, NodeId(1), server));
    let listener = listen().await;
    let gate_address = listener.local.clone();
    tokio::spawn(gate.run(listener));
    let (proxy, _) = Proxy::new(ProxyDependencies {
        gate_resolver: Arc::new(crate::testing::FakeGateAddresses(
            move |_: quorate_types::NodeId| gate_address.clone(),
        )),
        ..proxy_parts(&TokioNet, &role, NodeId(1))
    });
    let (read_write, read_only) = (listen().await, listen().await);
    let port = read_write.local.clone();
    tokio::spawn(proxy.run(read_write, read_only));
    port
}

async fn measure(label: &str, mut io: BoxIo) {
    let mut response = [0; REQUEST.len()];
    let begin = Instant::now();
    for _ in 0..ROUND_TRIPS {
        io.write_all(&REQUEST).await.unwrap();
        io.read_exact(&mut response).await.unwrap();
        assert_eq!(response, REQUEST);
    }
    let per_second = f64::from(ROUND_TRIPS) / begin.elapsed().as_secs_f64();

    io.write_all(&BULK).await.unwrap();
    let mut chunk = vec![0; 64 << 10];
    let (mut total, begin) = (0, Instant::now());
    while total < BULK_BYTES {
        let count = io.read(&mut chunk).await.unwrap();
        assert!(count > 0 && chunk[..count].iter().all(|byte| *byte == 1));
        total += count;
    }
    assert_eq!(total, BULK_BYTES);
    let megabytes = (total >> 20) as f64 / begin.elapsed().as_secs_f64();
    println!("{label}: {per_second:.0} round trips/s, {megabytes:.0} MiB/s");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwards_all_bytes_and_prints_throughput() {
    let server = listen().await;
    let address = server.local.clone();
    tokio::spawn(run_server(server));
    let port = start(address.clone()).await;
    for _ in 0..2 {
        measure("direct", TokioNet.connect(&address).await.unwrap()).await;
        measure("proxy and gate", TokioNet.connect(&port).await.unwrap()).await;
    }
}
