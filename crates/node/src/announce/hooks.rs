//! Runs the configured command and calls the configured webhook when this node becomes the primary.

use std::error::Error;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Uri};
use http_body_util::Full;
use hyper_util::rt::TokioIo;
use quorate_net::{Endpoint, Net};
use quorate_proxy::RoleWatch;
use quorate_types::{Epoch, NodeId};
use rustix::process::{Pid, Signal, kill_process_group};
use serde::Serialize;
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::config::Hooks;
use crate::context::Context;
use crate::tasks::Tasks;

/// The maximum number of events queued behind a slow hook. Further events are dropped with a
/// warning.
const WAITING_MAX: usize = 64;

/// The event that hooks receive when this node becomes the primary. It is also the JSON body of the
/// webhook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Change {
    event: &'static str,
    /// The cluster name from the configuration file.
    cluster: String,
    /// The previous primary, or `None` if this process has seen no other node as the primary.
    old_primary: Option<u64>,
    new_primary: u64,
    /// The new primary's epoch, formatted as in the status (`TERM-INDEX`).
    epoch: String,
}

pub(super) fn start<N: Net>(context: &Arc<Context>, net: &N, tasks: &mut Tasks) {
    let hooks = context.config.hooks.clone();
    if hooks.on_primary_change.is_none() && hooks.webhook.is_none() {
        return;
    }
    let (to_tell, changes) = mpsc::channel(WAITING_MAX);
    tasks.spawn(watch(context.clone(), to_tell));
    tasks.spawn(tell(hooks, net.clone(), changes));
}

/// Queues an event each time this node becomes the primary. Never waits for a hook, so that it
/// misses no change.
async fn watch(context: Arc<Context>, changes: mpsc::Sender<Change>) {
    let mut set_primary = context.consensus.set_primary();
    let mut opened = context.roles.opened();
    let mut history = History::new(context.node());
    loop {
        if let Some(primary) = context.applied_state().primary {
            history.note(primary);
        }
        let epoch = tokio::select! {
            biased;
            Ok(()) = set_primary.changed() => None,
            Ok(()) = opened.changed() => *opened.borrow(),
            else => return,
        };
        let Some((epoch, old)) = epoch.and_then(|epoch| history.open(epoch)) else {
            continue;
        };
        let change = Change {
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
struct History {
    own: NodeId,
    /// The last other node that was the primary since the previous event.
    other: Option<NodeId>,
    /// True if this process has sent no event yet, or another node has been the primary since the
    /// last one.
    is_news: bool,
}

impl History {
    fn new(own: NodeId) -> Self {
        Self {
            own,
            other: None,
            is_news: true,
        }
    }

    /// Records the primary that the Raft log currently names.
    fn note(&mut self, primary: NodeId) {
        if primary != self.own {
            self.other = Some(primary);
            self.is_news = true;
        }
    }

    /// Records that this node started serving as the primary in `epoch`. Returns the epoch and the
    /// previous primary if hooks must be notified.
    fn open(&mut self, epoch: Epoch) -> Option<(Epoch, Option<NodeId>)> {
        let is_news = std::mem::replace(&mut self.is_news, false);
        is_news.then(|| (epoch, self.other.take()))
    }
}

/// Delivers the events in order. The command and the webhook run concurrently for each event.
async fn tell<N: Net>(hooks: Hooks, net: N, mut changes: mpsc::Receiver<Change>) {
    while let Some(change) = changes.recv().await {
        let command = async {
            if let Some(words) = &hooks.on_primary_change {
                say_failure(&words[0], run(words, &change, hooks.timeout).await);
            }
        };
        let webhook = async {
            if let Some(to) = &hooks.webhook {
                let posted = timeout(hooks.timeout, post(&net, to, &change)).await;
                let posted = posted.unwrap_or_else(|_| Err(late(hooks.timeout)));
                say_failure(&to.to_string(), posted);
            }
        };
        tokio::join!(command, webhook);
    }
}

type Told = Result<(), Box<dyn Error + Send + Sync>>;

fn late(after: Duration) -> Box<dyn Error + Send + Sync> {
    format!("timed out after {after:?} (hooks.timeout_s)").into()
}

fn say_failure(hook: &str, told: Told) {
    match told {
        Ok(()) => tracing::info!(hook, "notified hook of the new primary"),
        Err(error) => tracing::warn!(hook, error, "primary change hook failed"),
    }
}

/// Kills the process group of a running hook command when dropped.
struct Group(Option<Pid>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// Runs a hook command in its own process group, and kills the entire group on timeout. The command
/// inherits this process's stdout and stderr.
async fn run(words: &[String], change: &Change, longest: Duration) -> Told {
    let old = change.old_primary.map(|node| node.to_string());
    let mut child = Command::from(quorate_mysqld::child(&words[0]))
        .args(&words[1..])
        .env("QUORATE_CLUSTER", &change.cluster)
        .env("QUORATE_OLD_PRIMARY", old.unwrap_or_default())
        .env("QUORATE_NEW_PRIMARY", change.new_primary.to_string())
        .env("QUORATE_EPOCH", &change.epoch)
        .stdin(std::process::Stdio::null())
        .process_group(0)
        .spawn()?;
    let id = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    let mut group = Group(id);
    let ended = timeout(longest, child.wait()).await;
    let status: ExitStatus = ended.map_err(|_| late(longest))??;
    // The command exited by itself, so any background processes that it started may keep running.
    group.0 = None;
    match status.success() {
        true => Ok(()),
        false => Err(status.to_string().into()),
    }
}

async fn post<N: Net>(net: &N, to: &Uri, change: &Change) -> Told {
    let host = to.host().ok_or("the webhook URL has no host")?;
    let port = to.port_u16().unwrap_or(80);
    let io = net
        .connect(&Endpoint::Tcp(format!("{host}:{port}")))
        .await?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(io)).await?;
    let path = to.path_and_query().map_or("/", |path| path.as_str());
    let authority = to.authority().map_or(host, |authority| authority.as_str());
    let request = Request::post(path)
        .header("host", authority)
        .header("content-type", "application/json")
        .header("connection", "close")
        .body(Full::new(Bytes::from(serde_json::to_vec(change)?)))?;
    let answer = sender.send_request(request);
    tokio::pin!(answer);
    // hyper makes progress on the request only while the connection future is polled.
    let response = tokio::select! {
        biased;
        response = &mut answer => response?,
        ended = connection => {
            ended?;
            answer.await?
        }
    };
    match response.status().is_success() {
        true => Ok(()),
        false => Err(format!("the webhook responded with HTTP status {}", response.status()).into()),
    }
}

#[cfg(test)]
mod tests;
