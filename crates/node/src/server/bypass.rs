//! Detects commits on the primary that bypass the Raft log (protocol 4.2).
//!
//! A privileged account can turn semi-sync off, give it a timeout, or attach another semi-sync
//! replica. Commits are then acknowledged to clients before a quorum has stored them.

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{Host, Session};
use quorate_net::Net;
use quorate_role::{Input, Phase};
use quorate_types::Epoch;
use tokio::time::timeout;

use crate::context::Context;
use crate::findings::Control;
use crate::server::state::is_same_process;
use crate::server::{ANSWER_MAX, Server};
use crate::tasks::Tasks;

/// A manual change is noticed within these polling intervals, plus the time of one query.
const LOOK: Duration = Duration::from_millis(50);
const STATUS_LOOK: Duration = Duration::from_millis(200);

/// The source that a bypass detector polls. Each has its own session, because reading a variable
/// can block for as long as mysqld takes to turn semi-sync off.
#[derive(Clone, Copy, Debug)]
enum Guarded {
    Variables,
    Status,
}

pub(crate) fn start<N: Net, H: Host>(
    context: &Arc<Context>,
    server: &Arc<Server<N, H>>,
    tasks: &mut Tasks,
) {
    for guarded in [Guarded::Variables, Guarded::Status] {
        tasks.spawn(watch(context.clone(), server.clone(), guarded));
    }
}

/// Polls the primary, and notifies role control when commits no longer wait for the log (protocol
/// 4.2).
async fn watch<N: Net, H: Host>(
    context: Arc<Context>,
    server: Arc<Server<N, H>>,
    guarded: Guarded,
) {
    let pause = match guarded {
        Guarded::Variables => LOOK,
        Guarded::Status => STATUS_LOOK,
    };
    let (mut running, mut control) = (
        server.running.subscribe(),
        context.latest.control.subscribe(),
    );
    let mut session: Option<Session> = None;
    let mut process = None;
    loop {
        // On a replica, once the session is open, there is nothing to poll until the process or the
        // role changes.
        let rests = session.is_some() && guarded_epoch(&control.borrow_and_update()).is_none();
        tokio::select! {
            () = tokio::time::sleep(pause), if !rests => {}
            Ok(()) = running.changed(), if rests => {}
            Ok(()) = control.changed(), if rests => {}
            else => return,
        }
        running.mark_unchanged();
        let now = server.ready_process();
        if !is_same_process(process.as_ref(), now.as_ref()) {
            session = None;
        }
        process = now;
        if process.is_none() {
            continue;
        }
        // Open the session long before it is needed: an account statement that waits for its ACK
        // blocks every login.
        if session.is_none() {
            session = server.session().await.ok();
            let id = session.as_ref().map(Session::id);
            server
                .guard_sessions
                .send_modify(|known| known[guarded as usize] = id);
        }
        let Some(epoch) = guarded_epoch(&control.borrow()) else {
            continue;
        };
        let Some(open) = &mut session else { continue };
        let look = async {
            match guarded {
                Guarded::Variables => open.find_bypass().await,
                Guarded::Status => open.find_bypass_by_status().await,
            }
        };
        match timeout(ANSWER_MAX, look).await {
            Ok(Ok(None)) => {}
            Ok(Ok(Some(why))) => context.tell_control(Input::Bypassed { epoch, why }).await,
            Ok(Err(_)) | Err(_) => session = None,
        }
    }
}

/// Returns the epoch in which this server's commits must wait for the log, if it is the primary.
fn guarded_epoch(control: &Control) -> Option<Epoch> {
    match control.phase {
        Phase::Primary { epoch } | Phase::Draining { epoch } => Some(epoch),
        _ => None,
    }
}
