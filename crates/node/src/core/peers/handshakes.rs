//! Server-side TLS handshakes for incoming connections.

use std::time::Duration;

use futures_util::{Stream, StreamExt};
use quorate_config::{Config, TlsConfig};
use quorate_net::{BoxIo, ClusterTls, Endpoint, TlsError, identify_local_user};
use tokio::time::timeout;

/// The timeout for the TLS handshake of an incoming connection.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Wraps incoming connections in TLS, if it is configured. Handshakes run concurrently, so a slow
/// client does not delay the others. Connections whose handshake fails are dropped.
///
/// Only the listener's limit on pending connections bounds the number of handshakes. A limit here
/// would make new clients wait for idle ones.
pub(crate) fn accept_tls(
    incoming: impl Stream<Item = std::io::Result<BoxIo>>,
    tls: Option<ClusterTls>,
) -> impl Stream<Item = std::io::Result<BoxIo>> {
    let handshake = move |io: std::io::Result<BoxIo>| {
        let tls = tls.clone();
        async move {
            match (io, tls) {
                (Ok(io), Some(tls)) => match timeout(HANDSHAKE_TIMEOUT, tls.accept(io)).await {
                    Ok(Ok((io, _))) => Some(Ok(io)),
                    Ok(Err(error)) => {
                        tracing::debug!(%error, "TLS handshake of an incoming connection failed");
                        None
                    }
                    Err(_) => None,
                },
                (io, _) => Some(io),
            }
        }
    };
    incoming
        .map(handshake)
        .buffer_unordered(usize::MAX)
        .filter_map(std::future::ready)
}

/// Identifies the clients of the gRPC port at `local`: by their certificate, or without TLS by their user.
pub(crate) fn authenticate(
    incoming: impl Stream<Item = std::io::Result<BoxIo>>,
    local: Endpoint,
    tls: Option<ClusterTls>,
) -> impl Stream<Item = std::io::Result<BoxIo>> {
    let local = tls.is_none().then_some(local);
    accept_tls(incoming, tls).map(move |mut io| {
        if let (Ok(io), Some(local)) = (&mut io, &local) {
            identify_local_user(io, local);
        }
        io
    })
}

/// Loads the certificates of `[tls]`, if they are configured.
pub(crate) fn load_tls(config: &Config) -> Result<Option<ClusterTls>, TlsError> {
    let load = |tls: &TlsConfig| ClusterTls::load(&tls.ca, &tls.cert, &tls.key);
    config.tls.as_ref().map(load).transpose()
}
