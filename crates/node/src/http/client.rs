//! A minimal HTTP client, for the documents of a node and for webhooks.

use std::error::Error;
use std::pin::pin;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use quorate_net::{BoxIo, Endpoint, Net};
use quorate_wire::status_json::StatusJson;

/// The size limit of a document. It is far above any real one, and keeps a wrong address from
/// exhausting memory.
const DOCUMENT_BYTES_MAX: usize = 32 << 20;

/// An error from fetching a document from a node's HTTP port.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    #[error("failed to connect to {at}")]
    Connect {
        at: Endpoint,
        source: std::io::Error,
    },
    #[error("failed to get an HTTP response from {at}")]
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

/// Fetches `/api/status` from a node. The caller must apply a timeout.
pub async fn fetch_status<N: Net>(net: &N, at: &Endpoint) -> Result<StatusJson, FetchError> {
    let at = at.clone();
    let io = match net.connect(&at).await {
        Ok(io) => io,
        Err(source) => return Err(FetchError::Connect { at, source }),
    };
    let body = fetch_document(io, &at, "/api/status").await?;
    serde_json::from_slice(&body).map_err(|source| FetchError::InvalidJson { at, source })
}

/// Fetches the document at `path` through `io`, a new connection to `at`. The caller must apply a timeout.
pub async fn fetch_document(io: BoxIo, at: &Endpoint, path: &str) -> Result<Bytes, FetchError> {
    let fetch = async {
        let request = Request::get(path).header("host", at.to_string());
        let read = |response: Response<Incoming>| async {
            let status = response.status();
            if status != StatusCode::OK {
                return Ok((status, Bytes::new()));
            }
            let body = Limited::new(response.into_body(), DOCUMENT_BYTES_MAX);
            body.collect().await.map(|body| (status, body.to_bytes()))
        };
        send_request(io, request.body(Full::default())?, read).await?
    };
    let at = at.clone();
    match fetch.await {
        Ok((StatusCode::OK, body)) => Ok(body),
        Ok((status, _)) => Err(FetchError::HttpStatus { at, status }),
        Err(source) => Err(FetchError::Exchange { at, source }),
    }
}

/// Sends one request, and keeps the connection open until `read` has finished with the response.
pub(crate) async fn send_request<F: Future>(
    io: BoxIo,
    request: Request<Full<Bytes>>,
    read: impl FnOnce(Response<Incoming>) -> F,
) -> hyper::Result<F::Output> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(io)).await?;
    let mut exchange = pin!(async {
        let response = sender.send_request(request).await?;
        Ok(read(response).await)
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

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

    use super::*;

    async fn fetch_from(response: &str) -> Result<Bytes, FetchError> {
        let (client, server) = tokio::io::duplex(4096);
        let serve = async move {
            let mut lines = BufReader::new(server).lines();
            while lines.next_line().await.unwrap().unwrap() != "" {}
            lines
                .get_mut()
                .write_all(response.as_bytes())
                .await
                .unwrap();
        };
        let at = Endpoint::Tcp("node:7001".to_owned());
        tokio::join!(fetch_document(BoxIo::new(client), &at, "/"), serve).0
    }

    #[tokio::test]
    async fn accepts_only_complete_successful_responses() {
        let complete = fetch_from("HTTP/1.0 200 OK\r\ncontent-length: 2\r\n\r\n{}").await;
        assert_eq!(complete.unwrap(), "{}");
        for response in [
            "",
            "SSH 200\r\n\r\n",
            "HTTP/1.0 404 Not Found\r\n\r\n",
            "HTTP/1.0 200 OK\r\nContent-Length: 3\r\n\r\n{}",
        ] {
            assert!(fetch_from(response).await.is_err(), "{response}");
        }
    }
}
