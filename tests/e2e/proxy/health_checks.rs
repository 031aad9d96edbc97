//! The health checks for load balancers follow the roles of the nodes.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, eventually, free_ports};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const PATHS: [&str; 4] = ["/primary", "/replica", "/read-write", "/read-only"];

fn status_code(port: u16, path: &str) -> u16 {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("connect");
    let request = format!("GET {path} HTTP/1.0\r\n\r\n");
    stream.write_all(request.as_bytes()).expect("send");
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).expect("read");
    let code = line.split(' ').nth(1).and_then(|code| code.parse().ok());
    code.expect("a status line")
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_follow_a_switchover() {
    let mut cluster = Cluster::prepare("health-checks", BINARY, ClusterOptions::default()).await;
    let ports = free_ports(cluster.nodes.len());
    for (node, port) in cluster.nodes.values().zip(&ports) {
        node.add_listener("health", *port);
    }
    cluster.start_all().await;
    let first = cluster.wait_for_primary(TIMEOUT).await;
    for primary in [cluster.others(first)[0], first] {
        cluster.switch_over(primary).await;
        for (id, port) in cluster.nodes.keys().zip(&ports) {
            let expected = match *id == primary {
                true => [200, 503, 200, 200],
                false => [503, 200, 200, 200],
            };
            let codes = || PATHS.map(|path| status_code(*port, path));
            let matches = eventually(TIMEOUT, async || codes() == expected);
            assert!(matches.await, "node {id}: {:?}", codes());
        }
    }
    cluster.stop();
}
