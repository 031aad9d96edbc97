//! Gives a node without a MySQL installation the same release series as its peers.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_mysqld::{
    InstallationSearchOptions, MysqlInstallation, PackageTreeWriter, Version, find_installed,
    find_or_fetch,
};
use quorate_net::{ClusterTls, TokioNet};
use quorate_node::config::Config;
use quorate_node::{AdminConnection, admin_client};
use quorate_types::{NodeId, Role};
use quorate_wire::NodeStatusReport;
use quorate_wire::v1::{CopyInstallationRequest, NodeStatusRequest};
use tokio::time::timeout;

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
        for mut peer in running_peers(config).await {
            tracing::info!(peer = %peer.node, version = %peer.version, "copying MySQL from a peer");
            match copy(&mut peer.client, &search.cache).await {
                Ok(()) => break,
                Err(error) => {
                    tracing::info!(
                        error = format!("{error:#}"),
                        "failed to copy MySQL from a peer"
                    );
                }
            }
        }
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
        let mut client = admin_client(&TokioNet, Some(&tls), node, peer.dial_grpc());
        if let Ok(Ok(reply)) =
            timeout(STATUS_TIMEOUT, client.node_status(NodeStatusRequest {})).await
            && let Ok(NodeStatusReport { view, .. }) = reply.into_inner().try_into()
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
