//! Gives a node without a MySQL installation the same release series as its peers.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_mysqld::{
    InstallationSearchOptions, LocalMysqldManager, MysqlInstallation, PackageTreeWriter, Version,
    find_installed, find_or_fetch,
};
use quorate_net::{ClusterTls, TokioNet};
use quorate_node::config::Config;
use quorate_node::{AdminConnection, admin_client, fetch_report};
use quorate_types::{NodeId, Role};
use quorate_wire::NodeStatusReport;
use quorate_wire::v1::CopyInstallationRequest;
use tokio::time::timeout;
use tonic::{Code, Status};

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest wait for the next part of an installation.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);

/// A peer whose server is running.
struct Peer {
    node: NodeId,
    version: Version,
    is_primary: bool,
    client: AdminConnection,
}

/// Returns the installed MySQL, else a copy of a peer's downloaded one, else Debian's.
///
/// # Errors
/// Fails if a node without data would run a downloaded series that none of its peers runs.
pub(super) async fn find_copy_or_fetch(
    config: &Config,
    search: &InstallationSearchOptions,
) -> anyhow::Result<MysqlInstallation> {
    let has_data = config.mysql_dir().exists();
    let is_missing = search.explicit.is_none() && find_installed(search).await?.is_none();
    if is_missing {
        copy_from_any_peer(config, &search.cache).await?;
    }
    let progress = |step: &str| tracing::info!(step = %step, "locating MySQL");
    let installation = find_or_fetch(search, &progress).await?;
    let is_automatic = search.explicit.is_none() && !has_data;
    if let Some(dir) = installation
        .downloaded_dir(&search.cache)
        .filter(|_| is_automatic)
    {
        let (own, peers) = (installation.version, running_peers(config).await);
        if let Some(Peer { node, version, .. }) = peers.first()
            && !peers.iter().any(|peer| peer.version.same_series(own))
        {
            bail!(
                "this node downloaded MySQL {own}, but node {node} runs {version}: install MySQL \
                 {} and set mysqld.binary. If that node downloaded its MySQL too, remove {} \
                 instead, so that this node copies it",
                version.series_name(),
                dir.display()
            );
        }
    }
    Ok(installation)
}

/// Does nothing if no peer offers a suitable installation. Fails if all transfers break off, because
/// falling back to Debian would cache what may be the wrong series.
async fn copy_from_any_peer(config: &Config, cache: &Path) -> anyhow::Result<()> {
    // During an upgrade of MySQL, the peers run different series.
    let data = LocalMysqldManager::without_server(&config.dir).data_version()?;
    let mut peers = running_peers(config).await;
    peers.retain(|peer| data.is_none_or(|data| data.same_series(peer.version)));
    let mut result = Ok(());
    for Peer {
        node,
        version,
        mut client,
        ..
    } in peers
    {
        tracing::info!(peer = %node, %version, "copying MySQL from a peer");
        let Err(error) = copy(&mut client, cache).await else {
            return Ok(());
        };
        match error.downcast_ref().map(Status::code) {
            Some(Code::NotFound | Code::Unimplemented) => {
                tracing::info!(peer = %node, "the peer has no MySQL installation to copy");
            }
            _ => result = Err(error.context(format!("failed to copy MySQL from node {node}"))),
        }
    }
    result
}

/// Returns the peers that report a server version, with the primary last. Returns none without TLS,
/// because a program must not be accepted from an unauthenticated peer.
async fn running_peers(config: &Config) -> Vec<Peer> {
    // The start of the node reports any problem with the certificates.
    let files = config.tls.as_ref();
    let Some(Ok(tls)) = files.map(|files| ClusterTls::load(&files.ca, &files.cert, &files.key))
    else {
        return Vec::new();
    };
    let mut peers = Vec::new();
    for (&node, peer) in &config.peers {
        let client = admin_client(&TokioNet, Some(&tls), node, peer.dial_grpc());
        if let Some(NodeStatusReport { view, .. }) =
            fetch_report(client.clone(), STATUS_TIMEOUT).await
            && let Ok(version) = Version::parse(&view.server_version)
        {
            let is_primary = view.role == Role::Primary;
            peers.push(Peer {
                node,
                version,
                is_primary,
                client,
            });
        }
    }
    peers.sort_by_key(|peer| peer.is_primary);
    peers
}

async fn copy(client: &mut AdminConnection, cache: &Path) -> anyhow::Result<()> {
    let mut writer = PackageTreeWriter::create(cache).await?;
    let architecture = std::env::consts::ARCH.to_owned();
    let request = client.copy_installation(CopyInstallationRequest { architecture });
    let mut parts = timeout(TRANSFER_TIMEOUT, request).await??.into_inner();
    loop {
        let part = timeout(TRANSFER_TIMEOUT, parts.message()).await??;
        let data = part.context("the archive is incomplete")?.data;
        if data.is_empty() {
            return Ok(writer.finish().await?);
        }
        writer.write(&data).await?;
    }
}
