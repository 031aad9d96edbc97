//! Sends this node's downloaded MySQL installation to a new node.

use std::path::Path;

use futures_util::stream::{self, BoxStream, StreamExt};
use quorate_mysqld::PackageTreeReader;
use quorate_wire::v1::{CopyInstallationReply, CopyInstallationRequest};
use tonic::Status;

use crate::rpc::unavailable;

pub(crate) type InstallationStream = BoxStream<'static, Result<CopyInstallationReply, Status>>;

pub(super) fn send(
    downloaded: Option<&Path>,
    request: &CopyInstallationRequest,
) -> Result<InstallationStream, Status> {
    let root = downloaded.filter(|_| request.architecture == std::env::consts::ARCH);
    let root = root.ok_or_else(|| {
        Status::not_found("this node does not run a downloaded MySQL for that architecture")
    })?;
    let reader = PackageTreeReader::open(root).map_err(unavailable)?;
    let parts = stream::try_unfold(Some(reader), |reader| async move {
        let Some(mut reader) = reader else {
            return Ok(None);
        };
        // This runs on the Raft thread, and must not delay heartbeats.
        tokio::task::yield_now().await;
        let data = reader
            .read()
            .await
            .map_err(unavailable)?
            .unwrap_or_default();
        let reader = (!data.is_empty()).then_some(reader);
        Ok(Some((CopyInstallationReply { data }, reader)))
    });
    Ok(parts.boxed())
}
