//! Connects to a node's gRPC services and converts their failures into readable errors.

use std::error::Error as _;
use std::time::Duration;

use anyhow::{Error, anyhow, bail};
use hyper_util::rt::TokioIo;
use quorate_net::{Net, TokioNet};
use quorate_wire::v1::OrderedBy;
use quorate_wire::v1::admin_client::AdminClient;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Response, Status};

use crate::cluster::address::NodeAddressArgs;
use crate::cluster::credentials::ClientCredentials;
use crate::cluster::protocol_probe;
use crate::local_host::host_name;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The HTTP/2 window of a connection. h2 closes a connection whose unread small frames, at 256 bytes
/// each, exceed half of it. A binlog stream can fill its own window of 2 MiB with such frames.
const CONNECTION_WINDOW_BYTES: u32 = 128 << 20;

pub async fn connect(address: &NodeAddressArgs) -> anyhow::Result<AdminClient<Channel>> {
    open_channel(address).await.map(AdminClient::new)
}

/// Opens a gRPC channel to a node, usable for any of its services.
pub async fn open_channel(address: &NodeAddressArgs) -> anyhow::Result<Channel> {
    let credentials = address
        .certs
        .as_deref()
        .map(ClientCredentials::load)
        .transpose()?;
    let target = address.addr.clone();
    let connector = tower::service_fn(move |_: Uri| {
        let (target, credentials) = (target.clone(), credentials.clone());
        async move {
            let io = TokioNet.connect(&target).await?;
            let io = match credentials {
                Some(credentials) => {
                    let name = credentials.server_name(&target);
                    credentials.tls.connect_as_cli(io, &name).await?
                }
                None => io,
            };
            Ok::<_, std::io::Error>(TokioIo::new(io))
        }
    });
    let endpoint = Endpoint::from_static("http://quorate")
        .connect_timeout(CONNECT_TIMEOUT)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    match endpoint.connect_with_connector(connector).await {
        Ok(connected) => Ok(connected),
        Err(error) => Err(match diagnose_connection(address).await {
            Some(reason) => anyhow!("failed to connect to {}: {reason}", address.addr),
            None => Error::new(error).context(format!(
                "failed to connect to {} (check that this is a node's gRPC address and that the \
                 node is running)",
                address.addr
            )),
        }),
    }
}

/// Returns the local `user@host`, which the cluster's timeline records for an admin request. Under
/// sudo, this is the invoking user.
pub fn requester() -> OrderedBy {
    let names = ["SUDO_USER", "USER", "LOGNAME"];
    let user = names
        .iter()
        .find_map(|name| std::env::var(name).ok().filter(|user| !user.is_empty()));
    let user = user.unwrap_or_else(|| format!("uid {}", rustix::process::getuid().as_raw()));
    OrderedBy {
        user: format!("{user}@{}", host_name()),
        ..OrderedBy::default()
    }
}

/// Opens a new connection and makes one call to the node's admin service.
pub async fn call<T>(
    address: &NodeAddressArgs,
    rpc: impl AsyncFnOnce(&mut AdminClient<Channel>) -> Result<Response<T>, Status>,
) -> anyhow::Result<T> {
    let mut client = connect(address).await?;
    check_response(address, rpc(&mut client).await).await
}

/// Returns the body of a gRPC response, or an error that explains why the request failed.
pub async fn check_response<T>(
    address: &NodeAddressArgs,
    response: Result<Response<T>, Status>,
) -> anyhow::Result<T> {
    let status = match response {
        Ok(response) => return Ok(response.into_inner()),
        Err(status) => status,
    };
    // Only transport errors have a source. A status sent by the node needs no diagnosis.
    if status.source().is_some()
        && let Some(reason) = diagnose_connection(address).await
    {
        bail!("request to {} failed: {reason}", address.addr);
    }
    Err(status_error(address, &status))
}

/// Converts the gRPC status of a failed request or stream into an error that names the node.
pub fn status_error(address: &NodeAddressArgs, status: &Status) -> Error {
    if status.code() == tonic::Code::Unimplemented && status.message().is_empty() {
        return anyhow!(
            "the node at {} is too old for this command; upgrade it first",
            address.addr
        );
    }
    if matches!(
        status.code(),
        tonic::Code::InvalidArgument | tonic::Code::FailedPrecondition
    ) {
        return anyhow!("{} refused: {}", address.addr, status.message());
    }
    anyhow!(
        "request to {} failed with status {:?}: {}",
        address.addr,
        status.code(),
        status.message()
    )
}

/// Converts the gRPC status of an aborted stream into an error, distinguishing a lost connection
/// from an error sent by the node.
pub fn stream_error(address: &NodeAddressArgs, status: &tonic::Status) -> anyhow::Error {
    match status.source() {
        // A status without a source was sent by the node.
        None => status_error(address, status),
        Some(_) => anyhow!(
            "lost the connection to {}: the node stopped or the network failed",
            address.addr
        ),
    }
}

/// Probes the address to find out why a gRPC connection failed. Returns the cause and remedy, if
/// they can be determined.
async fn diagnose_connection(address: &NodeAddressArgs) -> Option<&'static str> {
    let certs = address.certs.as_deref();
    let credentials = certs.and_then(|certs| ClientCredentials::load(certs).ok());
    let name = credentials
        .as_ref()
        .map(|credentials| credentials.server_name(&address.addr));
    let tls = credentials.map(|credentials| credentials.tls);
    let name = name.unwrap_or_default();
    let connect = || async {
        timeout(CONNECT_TIMEOUT, TokioNet.connect(&address.addr))
            .await
            .ok()?
            .ok()
    };
    let reason = protocol_probe::diagnose_port(connect().await?, &name, tls.as_ref()).await?;
    match reason == protocol_probe::NO_TLS {
        // The port may not be a gRPC port at all.
        true => protocol_probe::diagnose_port(connect().await?, &name, None)
            .await
            .or(Some(reason)),
        false => Some(reason),
    }
}
