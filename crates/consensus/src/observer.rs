//! Background tasks that watch openraft. They publish its metrics as a `RaftView`, keep the lease's
//! leader and voter sets up to date, and report fatal errors.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::WatchReceiver;
use quorate_types::NodeId;
use tokio::sync::watch;

use crate::fatal::FatalError;
use crate::fatal::WriteError;
use crate::lease::Lease;
use crate::machine::Raft;
use crate::panics::tell;
use crate::types::{RaftMetrics, RaftServerMetrics, TypeConfig};
use crate::view::RaftView;

/// How long the published view may lag behind the log's progress. A busy log advances thousands of
/// times per second, and each update wakes other threads.
const PROGRESS: Duration = Duration::from_millis(25);

type View = watch::Receiver<Arc<RaftView>>;

/// Spawns the tasks that watch openraft and the log writer, and returns the channel of Raft views.
/// If openraft exits without a shutdown request, they report a fatal error.
pub(crate) fn spawn(
    raft: &Raft,
    lease: Arc<Lease>,
    mut failed: watch::Receiver<Option<WriteError>>,
    to_fatal: watch::Sender<Option<FatalError>>,
    asked_to_stop: Arc<AtomicBool>,
) -> View {
    let mut metrics = raft.metrics();
    let mut server = raft.server_metrics();
    let first = observe(&metrics.borrow_watched(), &lease);
    let (to_view, view) = watch::channel(Arc::new(first));
    let log_fatal = to_fatal.clone();
    let log_failed = failed.clone();
    tokio::spawn(async move {
        let failed = failed.wait_for(Option::is_some).await;
        if let Some(error) = failed.ok().and_then(|error| error.clone()) {
            tell(&log_fatal, FatalError::Log(error));
        }
    });
    tokio::spawn(async move {
        while changed(&mut metrics, &mut server).await {
            let metrics = metrics.borrow_watched().clone();
            let view = observe(&metrics, &lease);
            to_view.send_if_modified(|old| {
                let differs = **old != view;
                if differs {
                    *old = Arc::new(view);
                }
                differs
            });
        }
        lease.set_leader(None);
        if asked_to_stop.load(Ordering::Acquire) {
            return;
        }
        // Prefer the log's error as the cause. The writer publishes it before openraft can exit
        // because of it.
        let of_the_log = log_failed.borrow().clone().map(FatalError::Log);
        // Read the final state here, not in the loop: openraft drops the channel right after its
        // last update, so the loop does not see that update as a change.
        let why = || match &metrics.borrow_watched().running_state {
            Err(error) => error.to_string(),
            Ok(()) => "the openraft core task panicked".to_owned(),
        };
        tell(
            &to_fatal,
            of_the_log.unwrap_or_else(|| FatalError::Raft(why())),
        );
    });
    view
}

/// Waits until the next view should be published. Returns `false` once openraft has exited.
///
/// Changes that affect the node's role (openraft's server metrics) return immediately. Log progress
/// is delayed by `PROGRESS`, so that not every entry causes an update.
///
/// openraft updates its server metrics just before its full metrics. A change that is missed
/// because of this gap is picked up with the next update of the full metrics.
async fn changed(
    metrics: &mut WatchReceiverOf<TypeConfig, RaftMetrics>,
    server: &mut WatchReceiverOf<TypeConfig, RaftServerMetrics>,
) -> bool {
    tokio::select! {
        biased;
        alive = server.changed() => alive.is_ok(),
        alive = metrics.changed() => {
            if alive.is_err() {
                return false;
            }
            tokio::select! {
                biased;
                alive = server.changed() => alive.is_ok(),
                () = tokio::time::sleep(PROGRESS) => true,
            }
        }
    }
}

/// Builds a view from openraft's metrics, and updates the lease's voter sets and leader.
fn observe(metrics: &RaftMetrics, lease: &Lease) -> RaftView {
    let view = RaftView::new(metrics);
    let configs = metrics.membership_config.get_joint_config().iter();
    lease.set_voters(
        configs
            .map(|ids| ids.iter().copied().map(NodeId).collect())
            .collect(),
    );
    lease.set_leader(view.leader.filter(|_| view.is_leader));
    view
}
