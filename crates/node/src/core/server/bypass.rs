//! Detects commits on the primary that bypass the Raft log (protocol 4.2).
//!
//! A privileged account can turn semi-sync off, give it a timeout, or attach another semi-sync
//! replica. Commits are then acknowledged to clients before a quorum has stored them.

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{AdminSession, Host};
use quorate_net::Net;
use quorate_role::{MysqldLifecycleState, RoleInput};
use quorate_types::Epoch;
use tokio::time::timeout;

use crate::core::context::NodeContext;
use crate::core::server::state::is_same_process;
use crate::core::server::{ManagedServer, SERVER_RESPONSE_TIMEOUT, ServerMonitor};
use crate::core::shared_state::NodeRoleStatus;
use crate::tasks::BackgroundTasks;

/// A manual change is noticed within about these polling intervals, plus the time of one query.
const VARIABLES_POLL_INTERVAL: Duration = Duration::from_millis(50);
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The source that a bypass detector polls. Each has its own session, because reading a variable
/// can block for as long as mysqld takes to turn semi-sync off.
#[derive(Clone, Copy, Debug)]
enum SemiSyncPollTarget {
    Variables,
    Status,
}

pub(crate) fn start<N: Net, H: Host>(
    context: &Arc<NodeContext>,
    server: &Arc<ManagedServer<N, H>>,
    tasks: &mut BackgroundTasks,
) {
    for kind in [SemiSyncPollTarget::Variables, SemiSyncPollTarget::Status] {
        tasks.spawn(watch(context.clone(), server.clone(), kind));
    }
}

/// Polls the primary, and notifies role control when commits no longer wait for the log (protocol
/// 4.2).
async fn watch<N: Net, H: Host>(
    context: Arc<NodeContext>,
    server: Arc<ManagedServer<N, H>>,
    kind: SemiSyncPollTarget,
) {
    let (interval, monitor) = match kind {
        SemiSyncPollTarget::Variables => {
            (VARIABLES_POLL_INTERVAL, ServerMonitor::SemiSyncVariables)
        }
        SemiSyncPollTarget::Status => (STATUS_POLL_INTERVAL, ServerMonitor::SemiSyncStatus),
    };
    let (mut running, mut control) = (
        server.running.subscribe(),
        context.shared.control.subscribe(),
    );
    let mut session: Option<AdminSession> = None;
    let mut process = None;
    loop {
        // On a replica, once the session is open, there is nothing to poll until the process or the
        // role changes.
        let is_idle = session.is_some() && guarded_epoch(&control.borrow_and_update()).is_none();
        tokio::select! {
            () = context.clock.sleep_aligned(interval), if !is_idle => {}
            Ok(()) = running.changed(), if is_idle => {}
            Ok(()) = control.changed(), if is_idle => {}
            else => return,
        }
        running.mark_unchanged();
        let current = server.ready_process();
        if !is_same_process(process.as_ref(), current.as_ref()) {
            session = None;
        }
        process = current;
        if process.is_none() {
            continue;
        }
        // Open the session long before it is needed: an account statement that waits for its ACK
        // blocks every login.
        if session.is_none() {
            session = server.session().await.ok();
            server.register_session(monitor, session.as_ref());
        }
        let Some(epoch) = guarded_epoch(&control.borrow()) else {
            continue;
        };
        let Some(conn) = &mut session else { continue };
        let check = async {
            match kind {
                SemiSyncPollTarget::Variables => conn.find_bypass().await,
                SemiSyncPollTarget::Status => conn.find_bypass_by_status().await,
            }
        };
        match timeout(SERVER_RESPONSE_TIMEOUT, check).await {
            Ok(Ok(None)) => {}
            Ok(Ok(Some(reason))) => {
                context
                    .notify_control(RoleInput::Bypassed { epoch, reason })
                    .await
            }
            Ok(Err(_)) | Err(_) => session = None,
        }
    }
}

/// Returns the epoch in which this server's commits must wait for the log, if it is the primary.
fn guarded_epoch(control: &NodeRoleStatus) -> Option<Epoch> {
    match control.phase {
        MysqldLifecycleState::Primary { epoch } | MysqldLifecycleState::Draining { epoch } => {
            Some(epoch)
        }
        _ => None,
    }
}
