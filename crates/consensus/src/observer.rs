//! Background tasks that watch openraft. They publish its metrics as a `RaftNodeStatus`, keep the lease's
//! leader and voter sets up to date, and report fatal errors.

use std::sync::Arc;
use std::time::Duration;

use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::WatchReceiver;
use quorate_types::NodeId;
use tokio::sync::watch;

use crate::fatal::FatalRaftError;
use crate::fatal::LogWriteError;
use crate::lease::LeaderLease;
use crate::panics::report_fatal;
use crate::shutdown::ShutdownFlag;
use crate::state_machine::Raft;
use crate::types::{OpenraftTypeConfig, RaftMetrics, RaftServerMetrics};
use crate::view::RaftNodeStatus;

/// How long the published view may lag behind the log's progress. A busy log advances thousands of
/// times per second, and each update wakes other threads.
const PROGRESS_DEBOUNCE: Duration = Duration::from_millis(25);

type ViewReceiver = watch::Receiver<Arc<RaftNodeStatus>>;

/// Spawns the tasks that watch openraft and the log writer, and returns the channel of Raft views.
/// If openraft exits without a shutdown request, they report a fatal error.
pub(crate) fn spawn(
    raft: &Raft,
    lease: Arc<LeaderLease>,
    mut failed: watch::Receiver<Option<LogWriteError>>,
    fatal_tx: watch::Sender<Option<FatalRaftError>>,
    stop_requested: ShutdownFlag,
) -> ViewReceiver {
    let mut metrics = raft.metrics();
    let mut server = raft.server_metrics();
    let first = observe(&metrics.borrow_watched(), &lease);
    let (view_tx, view) = watch::channel(Arc::new(first));
    let log_fatal_tx = fatal_tx.clone();
    let log_failed = failed.clone();
    tokio::spawn(async move {
        let failed = failed.wait_for(Option::is_some).await;
        if let Some(error) = failed.ok().and_then(|error| error.clone()) {
            report_fatal(&log_fatal_tx, FatalRaftError::Log(error));
        }
    });
    tokio::spawn(async move {
        let mut was_published = false;
        while wait_for_change(&mut metrics, &mut server, was_published).await {
            let view = observe(&metrics.borrow_watched(), &lease);
            was_published = view_tx.send_if_modified(|old| {
                let differs = **old != view;
                if differs {
                    *old = Arc::new(view);
                }
                differs
            });
        }
        lease.set_leader(None);
        if stop_requested.is_set() {
            return;
        }
        // Prefer the log's error as the cause. The writer publishes it before openraft can exit
        // because of it.
        let log_error = log_failed.borrow().clone().map(FatalRaftError::Log);
        // Read the final state here, not in the loop: openraft drops the channel right after its
        // last update, so the loop does not see that update as a change.
        let reason = || match &metrics.borrow_watched().running_state {
            Err(error) => error.to_string(),
            Ok(()) => "the openraft core task panicked".to_owned(),
        };
        report_fatal(
            &fatal_tx,
            log_error.unwrap_or_else(|| FatalRaftError::Raft(reason())),
        );
    });
    view
}

/// Waits until the next view should be published. Returns `false` once openraft has exited.
///
/// Changes that affect the node's role (openraft's server metrics) return immediately. Log progress
/// waits for `PROGRESS_DEBOUNCE` if the last view `was_published`, so that not every entry causes an
/// update. Every heartbeat reports unchanged metrics, which must not start that timer.
///
/// openraft updates its server metrics just before its full metrics. A change that is missed
/// because of this gap is picked up with the next update of the full metrics.
async fn wait_for_change(
    metrics: &mut WatchReceiverOf<OpenraftTypeConfig, RaftMetrics>,
    server: &mut WatchReceiverOf<OpenraftTypeConfig, RaftServerMetrics>,
    was_published: bool,
) -> bool {
    tokio::select! {
        biased;
        alive = server.changed() => alive.is_ok(),
        alive = metrics.changed() => {
            if alive.is_err() || !was_published {
                return alive.is_ok();
            }
            tokio::select! {
                biased;
                alive = server.changed() => alive.is_ok(),
                () = tokio::time::sleep(PROGRESS_DEBOUNCE) => true,
            }
        }
    }
}

/// Builds a view from openraft's metrics, and updates the lease's voter sets and leader.
fn observe(metrics: &RaftMetrics, lease: &LeaderLease) -> RaftNodeStatus {
    let view = RaftNodeStatus::new(metrics);
    let configs = metrics.membership_config.get_joint_config().iter();
    lease.set_voters(
        configs
            .map(|ids| ids.iter().copied().map(NodeId).collect())
            .collect(),
    );
    lease.set_leader(view.leader.filter(|_| view.is_leader));
    view
}
