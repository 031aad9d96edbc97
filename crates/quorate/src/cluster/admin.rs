//! The way to a node's admin service.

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

/// A connection for any of a node's services.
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
                "{} is no node's gRPC address as it was asked: {why}",
                at.addr
            ),
            None => Error::new(error).context(format!(
                "connect to {}: is it a node's gRPC address, and does the node run?",
                at.addr
            )),
        }),
    }
}

/// The user of this machine, for the timeline: with sudo, who called it.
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

/// Makes one call of a node's admin service, on a connection of its own.
pub(crate) async fn ask<T>(
    at: &Address,
    call: impl AsyncFnOnce(&mut AdminClient<Channel>) -> Result<Response<T>, Status>,
) -> anyhow::Result<T> {
    let mut client = connect(at).await?;
    answer(at, call(&mut client).await).await
}

/// What a node answered, or why it did not.
pub(crate) async fn answer<T>(
    at: &Address,
    answer: Result<Response<T>, Status>,
) -> anyhow::Result<T> {
    let status = match answer {
        Ok(answer) => return Ok(answer.into_inner()),
        Err(status) => status,
    };
    // A node's own refusal has no cause on this side.
    if status.source().is_some()
        && let Some(why) = explain(at).await
    {
        bail!("{} did not answer: {why}", at.addr);
    }
    Err(refusal(at, &status))
}

/// What a node said instead of an answer, or in the middle of one.
pub(crate) fn refusal(at: &Address, status: &Status) -> Error {
    anyhow!(
        "{} answered {:?}: {}",
        at.addr,
        status.code(),
        status.message()
    )
}

/// Why a node's stream ended too early.
pub(crate) fn broken(at: &Address, status: &tonic::Status) -> anyhow::Error {
    match status.source() {
        // The node said so itself.
        None => refusal(at, status),
        Some(_) => anyhow!("{} is gone: its node ended, or the network failed", at.addr),
    }
}

async fn explain(at: &Address) -> Option<&'static str> {
    let tls = at.certs.as_deref().and_then(|folder| tls(folder).ok());
    let io = timeout(CONNECT_WAIT, TokioNet.connect(&at.addr))
        .await
        .ok()?;
    stranger::explain(io.ok()?, &host(&at.addr), tls.as_ref()).await
}

/// A node's certificate is for it.
fn host(at: &quorate_net::Endpoint) -> String {
    at.host().unwrap_or_default().to_owned()
}

fn tls(folder: &Path) -> anyhow::Result<Tls> {
    let files = folder.read_dir();
    let files = files.with_context(|| format!("read the folder {}", folder.display()))?;
    let named = files.flatten().filter_map(|file| {
        let name = file.file_name().into_string().ok()?;
        name.strip_suffix("-key.pem").map(str::to_owned)
    });
    let named = named.filter(|name| name != "ca");
    // The first node's: any member of the cluster may ask. Else somebody else's, who may look.
    let name = named.min_by_key(|name| (!name.starts_with("node-"), name.clone()));
    let name = name.with_context(|| format!("{} has no node-N-key.pem", folder.display()))?;
    let file = |end| folder.join(name.clone() + end);
    Ok(Tls::load(
        &folder.join("ca.pem"),
        &file(".pem"),
        &file("-key.pem"),
    )?)
}
