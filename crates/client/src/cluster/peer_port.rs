//! Infers ports of other nodes that the local config file does not list.

use quorate_config::Config;
use quorate_net::Endpoint;

/// Infers the peer's counterpart of the local endpoint `local`, given the peer's gRPC endpoint
/// `grpc`.
///
/// Assumes that the port has the same offset from the gRPC port on both nodes. Hosts of one cluster
/// normally use identical ports, and each demo node uses a consecutive range.
pub fn infer_peer_endpoint(config: &Config, grpc: &Endpoint, local: &Endpoint) -> Option<Endpoint> {
    let number = |endpoint: &Endpoint| endpoint.port().map(i32::from);
    let port = number(grpc)? + number(local)? - number(&config.listen.grpc)?;
    let grpc = grpc.to_string();
    let (host, _) = grpc.rsplit_once(':')?;
    let port = u16::try_from(port).ok().filter(|port| *port > 0)?;
    format!("{host}:{port}").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn infers_peer_port_from_grpc_offset() {
        let text = "node = 1\ndir = \"n1\"\nsecrets = \"s\"\n[listen]\nread_write = \"127.0.0.1:7010\"\n\
                    read_only = \"127.0.0.1:7011\"\nfeed = \"127.0.0.1:7012\"\ngrpc = \"127.0.0.1:7013\"\n\
                    http = \"127.0.0.1:7014\"\ngate = \"127.0.0.1:7016\"\n[mysqld]\nport = 7015\n";
        let config = Config::parse(text, "/".as_ref()).unwrap();
        let port = |grpc: &str, local: &Endpoint| {
            let found = infer_peer_endpoint(&config, &grpc.parse().unwrap(), local);
            found.map(|endpoint| endpoint.to_string())
        };
        let (write, feed) = (&config.listen.read_write, &config.listen.feed);
        // A demo node on the same host, then a node on another host.
        assert_eq!(
            port("127.0.0.1:7023", write).as_deref(),
            Some("127.0.0.1:7020")
        );
        assert_eq!(
            port("[2001:db8::2]:7013", feed).as_deref(),
            Some("[2001:db8::2]:7012")
        );
        assert_eq!(port("db2:3", write), None);
    }
}
