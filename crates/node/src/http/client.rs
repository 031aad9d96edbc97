use std::error::Error;
use std::pin::pin;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use quorate_net::{BoxIo, Endpoint, Net};

use super::StatusJson;

/// Why a node's status could not be read.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    #[error("connect to {at}")]
    Connect {
        at: Endpoint,
        source: std::io::Error,
    },
    #[error("ask {at} for its status")]
    Exchange {
        at: Endpoint,
        source: Box<dyn Error + Send + Sync>,
    },
    #[error("{at} answered {status}: is this a node's HTTP address?")]
    Refused { at: Endpoint, status: StatusCode },
    #[error("{at} answered something that is no status: is this a node's HTTP address?")]
    Invalid {
        at: Endpoint,
        source: serde_json::Error,
    },
}

/// It is far above the status of any cluster, so that a wrong address cannot fill the memory.
const STATUS_BYTES_MAX: usize = 16 << 20;

/// Reads `/api/status` of a node. It has no time limit of its own: the caller sets one.
pub async fn fetch_status<N: Net>(net: &N, at: &Endpoint) -> Result<StatusJson, FetchError> {
    let at = at.clone();
    let io = match net.connect(&at).await {
        Ok(io) => io,
        Err(source) => return Err(FetchError::Connect { at, source }),
    };
    match ask(io, &at).await {
        Ok(Ok(body)) => {
            serde_json::from_slice(&body).map_err(|source| FetchError::Invalid { at, source })
        }
        Ok(Err(status)) => Err(FetchError::Refused { at, status }),
        Err(source) => Err(FetchError::Exchange { at, source }),
    }
}

/// Gives the body of the answer, or the code of a refusal.
async fn ask(
    io: BoxIo,
    at: &Endpoint,
) -> Result<Result<Bytes, StatusCode>, Box<dyn Error + Send + Sync>> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(io)).await?;
    let request = Request::get("/api/status").header("host", at.to_string());
    let request = request.body(Empty::<Bytes>::new())?;
    let mut answer = pin!(async {
        let response = sender.send_request(request).await?;
        if response.status() != StatusCode::OK {
            return Ok(Err(response.status()));
        }
        let body = Limited::new(response.into_body(), STATUS_BYTES_MAX);
        body.collect().await.map(|body| Ok(body.to_bytes()))
    });
    // The connection only moves while it is polled; the answer ends first.
    tokio::select! {
        biased;
        answer = &mut answer => answer,
        ended = connection => {
            ended?;
            answer.await
        }
    }
}
