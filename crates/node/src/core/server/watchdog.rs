//! The watchdog: has mysqld killed and restarted when it stops responding.
//!
//! A kill is useful only if another server can take over. Otherwise it turns a short stall into a crash recovery, and
//! may cost the last usable server, so the watchdog then waits much longer. The exception is a primary that someone else
//! is shutting down, which would acknowledge its waiting commits eight seconds later (protocol 4.5, A2).

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use quorate_config::TimingConfig;
use quorate_mysqld::{AdminSession, Host};
use quorate_net::Net;
use quorate_role::{MysqldHealthEvent, MysqldLifecycleState, RoleInput};
use quorate_types::TakeoverPurpose;
use tokio::time::{Instant, sleep};

use crate::core::context::NodeContext;
use crate::core::server::connector::ServerAccessError;
use crate::core::server::state::is_same_process;
use crate::core::server::{ManagedServer, SERVER_RESPONSE_TIMEOUT, ServerMonitor};
use crate::core::shared_state::set_if_changed;

/// The status message of a server that neither responds to pings nor commits.
pub(crate) const UNRESPONSIVE: &str = "mysqld is not responding";

/// A hung replica blocks no writes, so its ping interval and timeout are this many times longer.
const REPLICA_FACTOR: u32 = 10;
/// The timeout is this many times longer while no other server can take over.
const LAST_SERVER_FACTOR: u32 = 60;
/// The number of refused connections after which mysqld counts as shutting down. The first may be due to a crash that
/// has not been reported yet.
const SHUTDOWN_REFUSALS: u32 = 2;
/// Noticing a shutdown takes up to five intervals, so a longer `timing.probe_interval` must not count here.
const INTERVAL_MAX: Duration = Duration::from_millis(500);
const ER_CON_COUNT_ERROR: u16 = 1040;

/// Records how mysqld has reacted to the watchdog's logins during one ping.
#[derive(Debug, Default)]
struct LoginSigns {
    /// How often nothing listened on the socket.
    refusals: AtomicU32,
    /// Whether mysqld has greeted the current attempt. An account statement blocks the rest of a login until its commit.
    is_greeted: AtomicBool,
}

/// Measures a stall, leaving out the time in which the sidecar itself did not run.
///
/// When the whole machine was frozen, mysqld had no chance to respond either.
#[derive(Debug)]
struct StallTimer {
    elapsed: Duration,
    ticked_at: Instant,
}

impl StallTimer {
    fn new(now: Instant) -> Self {
        Self {
            elapsed: Duration::ZERO,
            ticked_at: now,
        }
    }

    /// Returns the length of the stall. The caller ticks once per `interval`.
    fn tick(&mut self, interval: Duration, now: Instant) -> Duration {
        self.elapsed += now.duration_since(self.ticked_at).min(interval * 2);
        self.ticked_at = now;
        self.elapsed
    }
}

/// Returns the length of a stall after which mysqld is killed.
fn kill_timeout(
    timing: &TimingConfig,
    phase: &MysqldLifecycleState,
    has_successor: bool,
) -> Duration {
    let factor = match phase {
        _ if !has_successor => LAST_SERVER_FACTOR,
        MysqldLifecycleState::Replica => REPLICA_FACTOR,
        _ => 1,
    };
    timing.probe_timeout * factor
}

/// Pings mysqld on a dedicated session, which cannot queue behind a commit that waits for its ACK.
pub(crate) async fn watch<N: Net, H: Host>(
    context: Arc<NodeContext>,
    server: Arc<ManagedServer<N, H>>,
) {
    let interval = context.config.timing.probe_interval.min(INTERVAL_MAX);
    let mut session: Option<AdminSession> = None;
    let mut pinged_at = Instant::now();
    // The session of the last ping, and the boot time before that was sent.
    let mut previous = None;
    loop {
        context.clock.sleep_aligned(interval).await;
        let Some(process) = watched_process(&context, &server) else {
            session = None;
            server.register_session(ServerMonitor::Watchdog, None);
            continue;
        };
        let is_replica = context.phase() == MysqldLifecycleState::Replica;
        if is_replica && pinged_at.elapsed() < interval * (REPLICA_FACTOR - 1) {
            continue;
        }
        pinged_at = Instant::now();
        let (signs, sent_at) = (LoginSigns::default(), context.clock.boot_time());
        session = tokio::select! {
            biased;
            session = ping(&context, &server, session.take(), interval, &signs) => Some(session),
            () = wait_for_hang(&context, &server, &process, &signs) => None,
        };
        let id = session.as_ref().map(AdminSession::id);
        if let Some((previous_id, at)) = previous
            && Some(previous_id) == id
        {
            context.serving.on_ping(at);
        }
        previous = id.map(|id| (id, sent_at));
        set_if_changed(&context.shared.unresponsive, false);
    }
}

/// Returns the mysqld process, unless a job is starting, replacing or stopping it.
fn watched_process<N: Net, H: Host>(
    context: &NodeContext,
    server: &ManagedServer<N, H>,
) -> Option<Arc<H::Process>> {
    match context.phase() {
        MysqldLifecycleState::Repairing { .. }
        | MysqldLifecycleState::MustClone { .. }
        | MysqldLifecycleState::Stopping => None,
        _ => server.ready_process(),
    }
}

/// Returns the session once mysqld has responded to a ping. Reconnects after errors.
async fn ping<N: Net, H: Host>(
    context: &NodeContext,
    server: &ManagedServer<N, H>,
    mut cached: Option<AdminSession>,
    retry_interval: Duration,
    signs: &LoginSigns,
) -> AdminSession {
    loop {
        let connected_at = context.clock.boot_time();
        let on_greeting = || {
            signs.is_greeted.store(true, Ordering::Relaxed);
            // A shutdown closes the socket before it kills any session.
            context.serving.on_ping(connected_at);
        };
        let login = match cached.take() {
            Some(session) => Ok(session),
            None => {
                server
                    .connector
                    .control_session_observed(&server.net, on_greeting)
                    .await
            }
        };
        // Blocked logins use up the connections, and mysqld then sends an error instead of its greeting.
        let is_full = matches!(&login, Err(ServerAccessError::Control(error)) if error.has_code(&[ER_CON_COUNT_ERROR]));
        signs.is_greeted.store(is_full, Ordering::Relaxed);
        match login {
            Ok(mut session) => {
                server.register_session(ServerMonitor::Watchdog, Some(&session));
                if session.probe().await.is_ok() {
                    return session;
                }
            }
            Err(ServerAccessError::Connect(source))
                if matches!(
                    source.kind(),
                    ErrorKind::NotFound | ErrorKind::ConnectionRefused
                ) =>
            {
                signs.refusals.fetch_add(1, Ordering::Relaxed);
            }
            // A pause between blocked logins would count as a stall.
            Err(ServerAccessError::Timeout(..)) => continue,
            Err(_) => {}
        }
        sleep(retry_interval).await;
    }
}

/// Runs while a ping is outstanding. Returns after reporting the hang, or when `process` is no longer watched.
async fn wait_for_hang<N: Net, H: Host>(
    context: &NodeContext,
    server: &ManagedServer<N, H>,
    process: &Arc<H::Process>,
    signs: &LoginSigns,
) {
    let timing = &context.config.timing;
    let interval = timing.probe_interval.min(INTERVAL_MAX);
    let mut timer = StallTimer::new(Instant::now());
    let mut accepted = context.accepted();
    let mut has_warned = false;
    // A server that does nothing but greet is of no use, so greetings count only for a while after its last response.
    let mut responded_at = Instant::now();
    loop {
        sleep(interval).await;
        if !is_same_process(Some(process), watched_process(context, server).as_ref()) {
            return;
        }
        let phase = context.phase();
        if signs.refusals.load(Ordering::Relaxed) >= SHUTDOWN_REFUSALS
            && phase != MysqldLifecycleState::Replica
        {
            tracing::warn!(
                "{UNRESPONSIVE}, and has closed its socket; killing it, because a shutdown would \
                 acknowledge the waiting commits"
            );
            break;
        }
        let before = std::mem::replace(&mut accepted, context.accepted());
        if matches!(
            phase,
            MysqldLifecycleState::Primary { .. } | MysqldLifecycleState::Draining { .. }
        ) && before != accepted
        {
            // A primary that commits is overloaded, not hung.
            timer = StallTimer::new(Instant::now());
        }
        if context.serving.take_client_response() {
            responded_at = Instant::now();
        }
        if signs.is_greeted.load(Ordering::Relaxed)
            && responded_at.elapsed() < timing.probe_timeout * LAST_SERVER_FACTOR
        {
            timer = StallTimer::new(Instant::now());
        }
        let stall = timer.tick(interval, Instant::now());
        set_if_changed(
            &context.shared.unresponsive,
            stall >= SERVER_RESPONSE_TIMEOUT,
        );
        let has_successor = context
            .cluster_view()
            .has_successor(context.node(), TakeoverPurpose::Emergency);
        // On an overloaded machine, mysqld gets as much extra time as the Raft leader.
        let backoff = context.consensus().election_backoff();
        let timeout = kill_timeout(timing, &phase, has_successor) + backoff;
        if stall >= timeout {
            tracing::warn!(?timeout, "{UNRESPONSIVE}");
            break;
        }
        if stall >= kill_timeout(timing, &phase, true) + backoff && !has_warned {
            has_warned = true;
            tracing::warn!(
                ?timeout,
                "mysqld is not responding, but no other server can take over; delaying its restart"
            );
        }
    }
    context
        .notify_control(RoleInput::Server(MysqldHealthEvent::Unresponsive))
        .await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::epoch;

    #[test]
    fn timer_leaves_out_time_in_which_the_sidecar_was_frozen() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let mut timer = StallTimer::new(start);
        let stalls = [100, 210, 30_000, 30_100].map(|at| timer.tick(ms(100), start + ms(at)));
        assert_eq!(stalls, [100, 210, 410, 510].map(ms));
    }

    #[test]
    fn last_server_gets_the_longest_timeout_in_every_phase() {
        let epoch = epoch(1, 1, 1);
        let advanced_at = Duration::ZERO;
        for (phase, usual_s) in [
            (MysqldLifecycleState::Primary { epoch }, 1),
            (MysqldLifecycleState::Promoting { epoch, advanced_at }, 1),
            (MysqldLifecycleState::Demoting { epoch }, 1),
            (MysqldLifecycleState::Replica, 10),
        ] {
            let timeout = |successor| kill_timeout(&TimingConfig::default(), &phase, successor);
            let timeouts_s = [true, false].map(|successor| timeout(successor).as_secs());
            assert_eq!(timeouts_s, [usual_s, 60], "{phase:?}");
        }
    }
}
