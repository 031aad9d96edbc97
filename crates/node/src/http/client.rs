//! A minimal HTTP client that fetches the status of a node.

use std::error::Error;
use std::pin::pin;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use quorate_net::{BoxIo, Endpoint, Net};
use quorate_wire::status_json::StatusJson;

/// An error from fetching a node's status over HTTP.
#[derive(Debug, thiserror::Error)]
pub enum FetchStatusError {
    #[error("failed to connect to {at}")]
    Connect {
        at: Endpoint,
        source: std::io::Error,
    },
    #[error("failed to fetch the status from {at}")]
    Exchange {
        at: Endpoint,
        source: Box<dyn Error + Send + Sync>,
    },
    #[error(
        "{at} responded with HTTP status {status}; check that this is the HTTP address of a node"
    )]
    HttpStatus { at: Endpoint, status: StatusCode },
    #[error("failed to parse the status from {at}; check that this is the HTTP address of a node")]
    InvalidJson {
        at: Endpoint,
        source: serde_json::Error,
    },
}

/// The size limit of a status response. It is far above any real status, and keeps a wrong address
/// from exhausting memory.
const STATUS_BYTES_MAX: usize = 16 << 20;

/// Fetches `/api/status` from a node. The caller must apply a timeout.
pub async fn fetch_status<N: Net>(net: &N, at: &Endpoint) -> Result<StatusJson, FetchStatusError> {
    let at = at.clone();
    let io = match net.connect(&at).await {
        Ok(io) => io,
        Err(source) => return Err(FetchStatusError::Connect { at, source }),
    };
    match request_status(io, &at).await {
        Ok(Ok(body)) => serde_json::from_slice(&body)
            .map_err(|source| FetchStatusError::InvalidJson { at, source }),
        Ok(Err(status)) => Err(FetchStatusError::HttpStatus { at, status }),
        Err(source) => Err(FetchStatusError::Exchange { at, source }),
    }
}

/// Sends the request. Returns the response body, or the HTTP status code if it is not 200.
async fn request_status(
    io: BoxIo,
    at: &Endpoint,
) -> Result<Result<Bytes, StatusCode>, Box<dyn Error + Send + Sync>> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(io)).await?;
    let request = Request::get("/api/status").header("host", at.to_string());
    let request = request.body(Empty::<Bytes>::new())?;
    let mut exchange = pin!(async {
        let response = sender.send_request(request).await?;
        if response.status() != StatusCode::OK {
            return Ok(Err(response.status()));
        }
        let body = Limited::new(response.into_body(), STATUS_BYTES_MAX);
        body.collect().await.map(|body| Ok(body.to_bytes()))
    });
    // hyper makes progress only while the connection future is polled. The response normally
    // completes first.
    tokio::select! {
        biased;
        exchange = &mut exchange => exchange,
        closed = connection => {
            closed?;
            exchange.await
        }
    }
}
