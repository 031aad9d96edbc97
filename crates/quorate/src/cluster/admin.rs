//! Connects to a node's gRPC services and converts their failures into readable errors.

use std::error::Error as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Error, anyhow, bail};
use hyper_util::rt::TokioIo;
use quorate_net::{Net, Tls, TokioNet};
use quorate_wire::v1::OrderedBy;
use quorate_wire::v1::admin_client::AdminClient;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Response, Status};

use crate::cluster::address::Address;
use crate::cluster::stranger;
use crate::machine::parts::host_name;

const CONNECT_WAIT: Duration = Duration::from_secs(5);

pub(crate) async fn connect(at: &Address) -> anyhow::Result<AdminClient<Channel>> {
    channel(at).await.map(AdminClient::new)
}

/// Opens a gRPC channel to a node, usable for any of its services.
pub(crate) async fn channel(at: &Address) -> anyhow::Result<Channel> {
    let tls = at.certs.as_deref().map(tls).transpose()?;
    let to = at.addr.clone();
    let open = tower::service_fn(move |_: Uri| {
        let (to, tls) = (to.clone(), tls.clone());
        async move {
            let io = TokioNet.connect(&to).await?;
            let io = match tls {
                Some(tls) => tls.connect_as_command(io, &host(&to)).await?,
                None => io,
            };
            Ok::<_, std::io::Error>(TokioIo::new(io))
        }
    });
    let endpoint = Endpoint::from_static("http://quorate").connect_timeout(CONNECT_WAIT);
    match endpoint.connect_with_connector(open).await {
        Ok(channel) => Ok(channel),
        Err(error) => Err(match explain(at).await {
            Some(why) => anyhow!(
                "failed to connect to {}: {why}",
                at.addr
            ),
            None => Error::new(error).context(format!(
                "failed to connect to {} (check that this is a node's gRPC address and that the \
                 node is running)",
                at.addr
            )),
        }),
    }
}

/// Returns the local `user@host`, which the cluster's timeline records for an admin request. Under
/// sudo, this is the invoking user.
pub(crate) fn ordered_by() -> OrderedBy {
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
pub(crate) async fn ask<T>(
    at: &Address,
    call: impl AsyncFnOnce(&mut AdminClient<Channel>) -> Result<Response<T>, Status>,
) -> anyhow::Result<T> {
    let mut client = connect(at).await?;
    answer(at, call(&mut client).await).await
}

/// Returns the body of a gRPC response, or an error that explains why the request failed.
pub(crate) async fn answer<T>(
    at: &Address,
    answer: Result<Response<T>, Status>,
) -> anyhow::Result<T> {
    let status = match answer {
        Ok(answer) => return Ok(answer.into_inner()),
        Err(status) => status,
    };
    // Only transport errors have a source. A status sent by the node needs no diagnosis.
    if status.source().is_some()
        && let Some(why) = explain(at).await
    {
        bail!("request to {} failed: {why}", at.addr);
    }
    Err(refusal(at, &status))
}

/// Converts the gRPC status of a failed request or stream into an error that names the node.
pub(crate) fn refusal(at: &Address, status: &Status) -> Error {
    anyhow!(
        "request to {} failed with status {:?}: {}",
        at.addr,
        status.code(),
        status.message()
    )
}

/// Converts the gRPC status of an aborted stream into an error, distinguishing a lost connection
/// from an error sent by the node.
pub(crate) fn broken(at: &Address, status: &tonic::Status) -> anyhow::Error {
    match status.source() {
        // A status without a source was sent by the node.
        None => refusal(at, status),
        Some(_) => anyhow!("lost the connection to {}: the node stopped or the network failed", at.addr),
    }
}

/// Probes the address to find out why a gRPC connection failed. Returns the cause and remedy, if
/// they can be determined.
async fn explain(at: &Address) -> Option<&'static str> {
    let tls = at.certs.as_deref().and_then(|folder| tls(folder).ok());
    let io = timeout(CONNECT_WAIT, TokioNet.connect(&at.addr))
        .await
        .ok()?;
    stranger::explain(io.ok()?, &host(&at.addr), tls.as_ref()).await
}

/// Returns the host name that the node's certificate must be valid for.
fn host(at: &quorate_net::Endpoint) -> String {
    at.host().unwrap_or_default().to_owned()
}

/// Loads the CA certificate and a client certificate from the `--certs` directory.
fn tls(folder: &Path) -> anyhow::Result<Tls> {
    let files = folder.read_dir();
    let files = files.with_context(|| format!("failed to read certificate directory {}", folder.display()))?;
    let named = files.flatten().filter_map(|file| {
        let name = file.file_name().into_string().ok()?;
        name.strip_suffix("-key.pem").map(str::to_owned)
    });
    let named = named.filter(|name| name != "ca");
    // Prefer the first node certificate, which authorizes every request. Otherwise use any other
    // one, which may be read-only.
    let name = named.min_by_key(|name| (!name.starts_with("node-"), name.clone()));
    let name = name.with_context(|| format!("no client key found in {}: expected a file such as \
         node-N-key.pem or admin-key.pem", folder.display()))?;
    let file = |end| folder.join(name.clone() + end);
    Ok(Tls::load(
        &folder.join("ca.pem"),
        &file(".pem"),
        &file("-key.pem"),
    )?)
}
