//! A connection from a chosen source address has exactly that address, or fails.

use std::net::IpAddr;

use futures_util::StreamExt;
use quorate_net::{BindAddress, Endpoint, Net, TokioNet};

#[tokio::test]
async fn connects_from_the_requested_address_or_fails() {
    let any_port = Endpoint::Tcp("127.0.0.1:0".to_owned());
    let mut listener = TokioNet.listen(&any_port).await.unwrap();
    let source = IpAddr::from([127, 0, 0, 9]);
    let connecting = TokioNet.connect_from(BindAddress::Local(source), &listener.local);
    let _client = connecting.await.unwrap();
    let accepted = listener.incoming.next().await.unwrap().unwrap();
    assert_eq!(accepted.peer(), Some(source));

    // Linux would connect from 127.0.0.1 instead of each of these.
    for source in [[0, 0, 0, 0], [127, 255, 255, 255], [224, 0, 0, 1]] {
        let source = BindAddress::Local(IpAddr::from(source));
        let connected = TokioNet.connect_from(source, &listener.local).await;
        assert!(connected.is_err(), "{source:?}");
    }
    let addresses = TokioNet.interface_addresses();
    assert!(addresses.contains(&IpAddr::from([127, 0, 0, 1])));
}
