//! Keeps a node whose Raft log is corrupt visible in the status, until the cluster can take it back as a new member.

use std::error::Error;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_config::Config;
use quorate_net::{ClusterTls, Net};
use quorate_types::{Incarnation, Role};
use quorate_wire::{NodeStatusReport, RaftRole};

use crate::core::peers::clients::{admin_client, fetch_report};
use crate::core::peers::handshakes::load_tls;
use crate::core::runtimes::NodeRuntimes;
use crate::core::start::cluster_id::POLL_TIMEOUT;
use crate::core::start::error::StartError;
use crate::start::listeners::bind;
use crate::start::waiting::UnjoinedNodeService;

/// Returns the description of the damage if a corrupt Raft log is the cause of `error`.
#[must_use]
pub fn find_log_corruption(error: &(dyn Error + 'static)) -> Option<String> {
    if let Some(corrupt @ quorate_storage::Error::Corrupt { .. }) = error.downcast_ref() {
        return Some(corrupt.to_string());
    }
    // The `source` of an I/O error skips the error that it wraps.
    let wrapped = error
        .downcast_ref::<std::io::Error>()
        .and_then(std::io::Error::get_ref);
    match wrapped {
        Some(wrapped) => find_log_corruption(wrapped),
        None => find_log_corruption(error.source()?),
    }
}

/// Serves a status that names `corruption`, until the other nodes have a primary without this one.
///
/// That primary has every accepted transaction, so the caller may then replace the Raft directory with an empty one
/// (protocol 3.7). Until then the directory may hold the only copy of some.
///
/// # Errors
/// Fails if the certificates cannot be loaded, or a port cannot be bound.
pub async fn wait_for_primary_elsewhere<N: Net>(
    config: &Config,
    net: &N,
    corruption: &str,
) -> Result<(), StartError> {
    let tls = load_tls(config)?;
    let mut listeners = bind(net, &NodeRuntimes::current(), config, 0).await?;
    // Clients must fail at once, and try another node.
    let applications = &mut listeners.applications;
    applications.proxies = None;
    let ports = [
        &mut applications.read_write,
        &mut applications.read_only,
        &mut listeners.gate,
        &mut listeners.feed,
    ];
    for port in ports.into_iter().chain(&mut applications.split) {
        port.incoming = Box::pin(futures_util::stream::empty());
    }
    let mut service = UnjoinedNodeService::new(config, Incarnation::default());
    service.has_orphaned_data = true;
    service.set_message(format!(
        "{corruption}; this node will rejoin with a new log once the others have a primary"
    ));
    let wait = async {
        // A leader's lease may still rest on this node's last response before its restart.
        tokio::time::sleep(config.timing.election_max.max(Duration::from_secs(1))).await;
        while !has_primary(config, net, tls.as_ref()).await {
            tokio::time::sleep(POLL_TIMEOUT).await;
        }
    };
    service
        .serve_until(&mut listeners, tls.as_ref(), wait)
        .await;
    Ok(())
}

async fn has_primary<N: Net>(config: &Config, net: &N, tls: Option<&ClusterTls>) -> bool {
    let reports = config.peers.iter().map(|(node, peer)| {
        fetch_report(
            admin_client(net, tls, *node, peer.dial_grpc()),
            POLL_TIMEOUT,
        )
    });
    let is_primary = |report: &NodeStatusReport| {
        let (view, commits) = (&report.view, report.view.service.commit_problem.is_empty());
        report.raft == RaftRole::Leader && view.role == Role::Primary && view.healthy && commits
    };
    join_all(reports).await.iter().flatten().any(is_primary)
}

#[cfg(test)]
mod tests {
    use quorate_consensus::RaftStartError;

    use super::*;

    #[test]
    fn finds_corruption_behind_an_io_error_but_not_other_failures() {
        let dir = std::path::PathBuf::from("raft");
        let wrap = |error| StartError::from(RaftStartError::Log(std::io::Error::other(error)));
        let corrupt = quorate_storage::Error::Corrupt {
            dir: dir.clone(),
            what: "bad checksum".to_owned(),
        };
        let expected = corrupt.to_string();
        assert_eq!(find_log_corruption(&wrap(corrupt)), Some(expected));
        assert_eq!(
            find_log_corruption(&wrap(quorate_storage::Error::Full { dir })),
            None
        );
    }
}
