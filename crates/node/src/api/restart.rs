//! A node's side of `quorate restart`: checks that it can start again and may stop, and then asks its process to restart.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quorate_config::Config;
use quorate_mysqld::child_command;
use quorate_net::{Endpoint, Net, TokioNet};
use quorate_types::{ClusterView, NodeId};
use quorate_wire::v1::{RestartReply, RestartRequest};
use serde_json::Value;
use tonic::Status;

use crate::api::audit::describe_requester;
use crate::api::forward::{client_of, reply_from};
use crate::core::context::NodeContext;
use crate::feature_state::FeatureState;
use crate::rpc::unavailable;

const IN_CONTAINER: &str = "its container is configured from outside; use `kubectl rollout restart statefulset/NAME`, or \
    recreate the containers one at a time";

pub(super) async fn handle(
    context: &NodeContext,
    request: RestartRequest,
) -> Result<RestartReply, Status> {
    let node = NodeId(request.node);
    if node != context.node() {
        return reply_from(node, client_of(context, node)?.restart(request).await);
    }
    let features = FeatureState::of(context);
    let mut reply = RestartReply {
        is_restarting: !features.restart_claims.is_closed(),
        start_counter: context.identity.start_counter,
        ..RestartReply::default()
    };
    let Some(source) = &context.config.source else {
        return Err(Status::failed_precondition(IN_CONTAINER));
    };
    let binary = next_binary().map_err(unavailable)?;
    let [running, next] = [Path::new("/proc/self/exe"), &binary]
        .map(|file| file.metadata().map(|file| file.ino()).ok());
    reply.is_pending = running != next || source.pending_edits().await.is_some();
    if request.checks {
        reply.problems = run_check(&binary, source.path())
            .await
            .map_err(|error| Status::internal(format!("failed to run `quorate check`: {error}")))?;
        if let Ok(new) = Config::load(source.path()) {
            reply
                .problems
                .extend(compare_configs(&context.config, &new).await);
        }
    }
    if request.restarts_from == Some(reply.start_counter) && reply.problems.is_empty() {
        // Register this restart before checking the other nodes, so that one of two simultaneous requests sees the conflict.
        let claim = features.restart_claims.subscribe();
        reply.problems.extend(find_other_restart(context).await?);
        context.shared.status_refresh.wait().await;
        reply
            .problems
            .extend(obstacle(&context.cluster_view(), request.allows_downtime));
        if reply.problems.is_empty() {
            context.recent.record_admin_request(
                node,
                &format!("restart node {node}"),
                describe_requester(request.by.as_ref()),
            );
            std::mem::forget(claim);
            features.restart_requested.notify_one();
        }
    }
    Ok(reply)
}

async fn find_other_restart(context: &NodeContext) -> Result<Option<String>, Status> {
    let view = context.cluster_view();
    let is_reporting = |id| {
        view.nodes
            .get(&id)
            .is_some_and(|node| node.placement.is_reporting)
    };
    for peer in context.address_book.nodes() {
        if is_reporting(peer) {
            continue;
        }
        let request = RestartRequest {
            node: peer.0,
            ..RestartRequest::default()
        };
        if reply_from(peer, client_of(context, peer)?.restart(request).await)?.is_restarting {
            return Ok(Some(format!("another command is restarting node {peer}")));
        }
    }
    Ok(None)
}

/// Returns the path with which this process was started, at which an upgrade may have put another binary.
///
/// # Errors
/// If `/proc` is not available.
pub fn next_binary() -> std::io::Result<PathBuf> {
    let invoked = std::env::args_os().next().map(PathBuf::from);
    if let Some(path) = invoked.filter(|path| path.components().count() > 1 && path.is_file()) {
        return Ok(path);
    }
    let running = std::env::current_exe()?;
    let replaced = running
        .to_str()
        .and_then(|path| path.strip_suffix(" (deleted)"))
        .map(PathBuf::from);
    Ok(replaced.unwrap_or(running))
}

/// Returns the errors that the binary of the next start finds.
async fn run_check(binary: &Path, config: &Path) -> std::io::Result<Vec<String>> {
    let mut command = tokio::process::Command::from(child_command(binary));
    let output = command
        .args(["check", "--json", "--config"])
        .arg(config)
        .output()
        .await?;
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let errors = report["findings"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|finding| finding["severity"] == "error");
    let mut problems: Vec<_> = errors
        .map(|error| {
            ["problem", "advice"]
                .map(|key| error[key].as_str().unwrap_or_default())
                .join("; ")
        })
        .collect();
    if problems.is_empty() && !output.status.success() {
        problems.push(format!(
            "the check failed ({}): {}",
            output.status,
            String::from_utf8_lossy(&output.stderr).trim()
        ));
    }
    Ok(problems)
}

/// Finds what the check cannot, because it does not know which directory and ports this process has.
async fn compare_configs(old: &Config, new: &Config) -> Vec<String> {
    let mut problems = Vec::new();
    if (old.node, &old.dir, old.witness) != (new.node, &new.dir, new.witness) {
        problems
            .push("`node`, `dir` or `witness` has changed, which makes it another node".to_owned());
    }
    if old.listen.grpc.port() != new.listen.grpc.port() {
        problems
            .push("the port of `listen.grpc` has changed, so restart this node by hand".to_owned());
    }
    let addresses = |config: &Config| {
        let listeners = config
            .listen
            .addresses()
            .into_iter()
            .map(|(_, address)| address.clone());
        listeners
            .chain([Endpoint::Tcp(format!("127.0.0.1:{}", config.mysqld.port))])
            .collect::<Vec<_>>()
    };
    let bound = addresses(old);
    for address in addresses(new) {
        let is_own_port = bound.iter().any(|own| own.port() == address.port());
        if let Err(error) = TokioNet.listen(&address).await
            && !(is_own_port && error.kind() == std::io::ErrorKind::AddrInUse)
        {
            problems.push(format!("failed to listen ({error})"));
        }
    }
    problems
}

/// Returns the reason why no node may stop now. The command checks this too, but another one may run beside it.
fn obstacle(view: &ClusterView, allows_downtime: bool) -> Option<String> {
    let mut nodes = view.nodes.iter();
    if let Some((id, _)) = nodes.find(|(_, node)| node.is_stopping && !node.placement.is_reporting)
    {
        return Some(format!("node {id} is stopping"));
    }
    let is_safe = view.safety.as_ref().is_some_and(|safety| {
        safety.survives > 0 || (allows_downtime && safety.survives_at_best == 0)
    });
    (!is_safe).then(|| view.safety_line())
}
