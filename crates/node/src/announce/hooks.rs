//! Runs the configured command and calls the configured webhook when this node becomes the primary.

use std::error::Error;
use std::future::ready;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode, Uri};
use http_body_util::Full;
use quorate_config::HooksConfig;
use quorate_net::{Endpoint, Net};
use quorate_proxy::RoleWatch;
use quorate_types::{Epoch, NodeId};
use rustix::process::{Pid, Signal, kill_process_group};
use serde::Serialize;
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::core::context::NodeContext;
use crate::core::shared_state::warnings::{RaisedWarnings, WarningKind};
use crate::http::send_request;
use crate::tasks::BackgroundTasks;

/// The maximum number of events queued behind a slow hook. Further events are dropped with a
/// warning.
const EVENT_QUEUE_CAPACITY: usize = 64;

/// The event that hooks receive when this node becomes the primary. It is also the JSON body of the
/// webhook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct PrimaryChangeEvent {
    event: &'static str,
    /// The cluster name from the configuration file.
    cluster: String,
    /// The previous primary, or `None` if this process has seen no other node as the primary.
    old_primary: Option<u64>,
    new_primary: u64,
    /// The new primary's epoch, formatted as in the status (`TERM-INDEX`).
    epoch: String,
}

pub(super) fn start<N: Net>(context: &Arc<NodeContext>, net: &N, tasks: &mut BackgroundTasks) {
    let hooks = context.config.hooks.clone();
    if hooks.on_primary_change.is_none() && hooks.webhook.is_none() {
        return;
    }
    let (sender, changes) = mpsc::channel(EVENT_QUEUE_CAPACITY);
    tasks.spawn(watch_primary(context.clone(), sender));
    tasks.spawn(deliver_events(
        hooks,
        net.clone(),
        changes,
        context.shared.warnings.clone(),
    ));
}

/// Queues an event each time this node becomes the primary. Never waits for a hook, so that it
/// misses no change.
async fn watch_primary(context: Arc<NodeContext>, changes: mpsc::Sender<PrimaryChangeEvent>) {
    let mut set_primary = context.raft.last_set_primary();
    let mut opened = context.serving.opened_epoch();
    let mut tracker = PrimaryTracker::new(context.node());
    loop {
        if let Some(primary) = context.applied_state().primary {
            tracker.record_primary(primary);
        }
        let epoch = tokio::select! {
            biased;
            Ok(()) = set_primary.changed() => None,
            Ok(()) = opened.changed() => *opened.borrow(),
            else => return,
        };
        let Some((epoch, old)) = epoch.and_then(|epoch| tracker.on_gate_opened(epoch)) else {
            continue;
        };
        let change = PrimaryChangeEvent {
            event: "primary_changed",
            cluster: context.config.cluster_name.clone().unwrap_or_default(),
            old_primary: old.map(|node| node.0),
            new_primary: context.node().0,
            epoch: epoch.to_string(),
        };
        if let Err(error) = changes.try_send(change) {
            tracing::warn!(%error, "hook is too slow, dropping a primary change event");
        }
    }
}

/// Tracks the previous primary, to decide whether a promotion of this node is a change that hooks
/// must receive.
#[derive(Debug)]
struct PrimaryTracker {
    own_id: NodeId,
    /// The last other node that was the primary since the previous event.
    previous: Option<NodeId>,
    /// True if this process has sent no event yet, or another node has been the primary since the
    /// last one.
    must_notify: bool,
}

impl PrimaryTracker {
    fn new(own_id: NodeId) -> Self {
        Self {
            own_id,
            previous: None,
            must_notify: true,
        }
    }

    /// Records the primary that the Raft log currently names.
    fn record_primary(&mut self, primary: NodeId) {
        if primary != self.own_id {
            self.previous = Some(primary);
            self.must_notify = true;
        }
    }

    /// Records that this node started serving as the primary in `epoch`. Returns the epoch and the
    /// previous primary if hooks must be notified.
    fn on_gate_opened(&mut self, epoch: Epoch) -> Option<(Epoch, Option<NodeId>)> {
        let must_notify = std::mem::replace(&mut self.must_notify, false);
        must_notify.then(|| (epoch, self.previous.take()))
    }
}

/// Delivers the events in order. The command and the webhook run concurrently for each event.
async fn deliver_events<N: Net>(
    hooks: HooksConfig,
    net: N,
    mut changes: mpsc::Receiver<PrimaryChangeEvent>,
    warnings: RaisedWarnings,
) {
    // The status names the config key, because a hook's arguments and URL may be secret.
    let report = |key: &'static str, hook: &str, result: HookResult| {
        let text = result
            .as_ref()
            .err()
            .map(|error| format!("{key} failed for this primary, and is not retried: {error}"));
        warnings.set_about(WarningKind::TakeoverIncomplete, key, text);
        log_result(hook, result);
    };
    while let Some(change) = changes.recv().await {
        let command = async {
            if let Some(args) = &hooks.on_primary_change {
                report(
                    "hooks.on_primary_change",
                    &args[0],
                    run_command(args, &change, hooks.timeout).await,
                );
            }
        };
        let webhook = async {
            if let Some(url) = &hooks.webhook {
                let posted = timeout(hooks.timeout, post_webhook(&net, url, &change)).await;
                let posted = posted.unwrap_or(Err(HookError::Timeout(hooks.timeout)));
                report("hooks.webhook", &url.to_string(), posted);
            }
        };
        tokio::join!(command, webhook);
    }
}

/// The reason why a hook command or a webhook request failed.
#[derive(Debug, thiserror::Error)]
enum HookError {
    #[error("timed out after {0:?} (hooks.timeout_s)")]
    Timeout(Duration),
    #[error("{0}")]
    CommandFailed(ExitStatus),
    #[error("the webhook URL has no host")]
    NoHost,
    #[error("the webhook responded with HTTP status {0}")]
    WebhookStatus(StatusCode),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    EncodeBody(#[from] serde_json::Error),
    #[error(transparent)]
    BuildRequest(#[from] http::Error),
    #[error(transparent)]
    Http(#[from] hyper::Error),
}

type HookResult = Result<(), HookError>;

fn log_result(hook: &str, result: HookResult) {
    match result {
        Ok(()) => tracing::info!(hook, "notified hook of the new primary"),
        Err(error) => {
            let error: &(dyn Error + 'static) = &error;
            tracing::warn!(hook, error, "primary change hook failed");
        }
    }
}

/// Kills the process group of a running hook command when dropped.
struct ProcessGroupGuard(Option<Pid>);

impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// Runs a hook command in its own process group, and kills the entire group on timeout. The command
/// inherits this process's stdout and stderr.
async fn run_command(
    args: &[String],
    change: &PrimaryChangeEvent,
    time_limit: Duration,
) -> HookResult {
    let old = change.old_primary.map(|node| node.to_string());
    let mut child = Command::from(quorate_mysqld::child_command(&args[0]))
        .args(&args[1..])
        .env("QUORATE_CLUSTER", &change.cluster)
        .env("QUORATE_OLD_PRIMARY", old.unwrap_or_default())
        .env("QUORATE_NEW_PRIMARY", change.new_primary.to_string())
        .env("QUORATE_EPOCH", &change.epoch)
        .stdin(std::process::Stdio::null())
        .process_group(0)
        .spawn()?;
    let id = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    let mut group = ProcessGroupGuard(id);
    let result = timeout(time_limit, child.wait()).await;
    let status: ExitStatus = result.map_err(|_| HookError::Timeout(time_limit))??;
    // The command exited by itself, so any background processes that it started may keep running.
    group.0 = None;
    match status.success() {
        true => Ok(()),
        false => Err(HookError::CommandFailed(status)),
    }
}

async fn post_webhook<N: Net>(net: &N, url: &Uri, change: &PrimaryChangeEvent) -> HookResult {
    let host = url.host().ok_or(HookError::NoHost)?;
    let port = url.port_u16().unwrap_or(80);
    let io = net
        .connect(&Endpoint::Tcp(format!("{host}:{port}")))
        .await?;
    let path = url.path_and_query().map_or("/", |path| path.as_str());
    let authority = url.authority().map_or(host, |authority| authority.as_str());
    let request = Request::post(path)
        .header("host", authority)
        .header("content-type", "application/json")
        .header("connection", "close")
        .body(Full::new(Bytes::from(serde_json::to_vec(change)?)))?;
    let status = send_request(io, request, |response| ready(response.status())).await?;
    match status.is_success() {
        true => Ok(()),
        false => Err(HookError::WebhookStatus(status)),
    }
}

#[cfg(test)]
mod tests;
