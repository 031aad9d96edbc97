//! Gives a node a MySQL installation of the series that its data or its peers have.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::join_all;
use quorate_config::Config;
use quorate_mysqld::{
    InstallationSearchOptions, MysqlInstallation, MysqlSearch, PackageTreeWriter, Version,
    VersionRequirement, datadir_version,
};
use quorate_net::{ClusterTls, TokioNet};
use quorate_node::{AdminConnection, admin_client, fetch_report};
use quorate_types::{NodeId, Role};
use quorate_wire::NodeStatusReport;
use quorate_wire::v1::{CopyInstallationReply, CopyInstallationRequest};
use tokio::time::timeout;
use tonic::{Code, Status, Streaming};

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

/// Returns the versions that a node can run: those of its data's series, or else of its peers'.
pub(crate) async fn requirement(
    config: &Config,
    options: &InstallationSearchOptions,
) -> VersionRequirement {
    if options.explicit.is_some() {
        return VersionRequirement::Any;
    }
    if let Some(data) = datadir_version(&config.mysql_dir()) {
        return VersionRequirement::Data(data);
    }
    // During an upgrade of MySQL, the peers run different series.
    let peers = running_peers(config).await;
    let mut versions: Vec<_> = peers.iter().map(|peer| peer.version).collect();
    let initial = config.mysqld.initial_version.as_deref();
    let initial = initial.filter(|_| versions.is_empty());
    versions.extend(initial.and_then(|version| Version::parse(version).ok()));
    match versions.is_empty() {
        true => VersionRequirement::Any,
        false => VersionRequirement::Cluster(versions),
    }
}

/// Returns a suitable installed MySQL, else a copy of a peer's downloaded one, else a download.
pub(super) async fn find_copy_or_fetch(
    config: &Config,
    options: &InstallationSearchOptions,
) -> anyhow::Result<MysqlInstallation> {
    let requirement = requirement(config, options).await;
    let search = MysqlSearch::new(options, requirement.clone());
    if let Some(installation) = search.find().await? {
        return Ok(installation);
    }
    if let Err(error) = copy_from_any_peer(config, &requirement, &options.cache).await {
        tracing::warn!(
            error = format!("{error:#}"),
            "will try to download MySQL instead"
        );
    }
    let progress = |step: &str| tracing::info!(step = %step, "locating MySQL");
    match search.find_or_fetch(&progress).await {
        Ok(installation) => Ok(installation),
        Err(error) => Ok(installed_fallback(options, &requirement)
            .await
            .ok_or(error)?),
    }
}

/// Returns the MySQL that the operator has installed on a joining node, whatever its series. The
/// node may not need a clone, or its peers may be upgraded next.
pub(crate) async fn installed_fallback(
    options: &InstallationSearchOptions,
    requirement: &VersionRequirement,
) -> Option<MysqlInstallation> {
    let found = MysqlSearch::new(options, VersionRequirement::Any)
        .find()
        .await
        .ok()??;
    let is_installed = !found.mysqld_path().starts_with(&options.cache);
    (is_installed && matches!(requirement, VersionRequirement::Cluster(_))).then_some(found)
}

/// Returns a peer from which the node could copy a suitable installation, and its version.
pub(crate) async fn find_donor(
    config: &Config,
    requirement: &VersionRequirement,
) -> Option<(NodeId, Version)> {
    for mut peer in running_peers(config).await {
        if requirement.accepts(peer.version) && request_copy(&mut peer.client).await.is_ok() {
            return Some((peer.node, peer.version));
        }
    }
    None
}

/// Does nothing if no peer offers a suitable installation. Fails if all transfers break off.
async fn copy_from_any_peer(
    config: &Config,
    requirement: &VersionRequirement,
    cache: &Path,
) -> anyhow::Result<()> {
    let mut peers = running_peers(config).await;
    peers.retain(|peer| requirement.accepts(peer.version));
    let mut result = Ok(());
    for Peer {
        node,
        version,
        mut client,
        ..
    } in peers
    {
        tracing::info!(peer = %node, %version, "copying MySQL from a peer");
        let Err(error) = copy(&mut client, version, cache).await else {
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
    let peers = config.peers.iter().map(async |(&node, peer)| {
        let client = admin_client(&TokioNet, Some(&tls), node, peer.dial_grpc());
        let NodeStatusReport { view, .. } = fetch_report(client.clone(), STATUS_TIMEOUT).await?;
        Some(Peer {
            node,
            version: Version::parse(&view.server_version).ok()?,
            is_primary: view.role == Role::Primary,
            client,
        })
    });
    let mut peers: Vec<_> = join_all(peers).await.into_iter().flatten().collect();
    peers.sort_by_key(|peer| peer.is_primary);
    peers
}

async fn request_copy(
    client: &mut AdminConnection,
) -> anyhow::Result<Streaming<CopyInstallationReply>> {
    let architecture = std::env::consts::ARCH.to_owned();
    let request = client.copy_installation(CopyInstallationRequest { architecture });
    Ok(timeout(TRANSFER_TIMEOUT, request).await??.into_inner())
}

async fn copy(client: &mut AdminConnection, version: Version, cache: &Path) -> anyhow::Result<()> {
    let mut writer = PackageTreeWriter::create(cache, version).await?;
    let mut parts = request_copy(client).await?;
    loop {
        let part = timeout(TRANSFER_TIMEOUT, parts.message()).await??;
        let data = part.context("the archive is incomplete")?.data;
        if data.is_empty() {
            return Ok(writer.finish().await?);
        }
        writer.write(&data).await?;
    }
}
