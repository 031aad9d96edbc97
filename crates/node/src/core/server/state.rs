//! The state that jobs work on: the mysqld process, the node's sessions to it, and capture.

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{
    AdminSession, Host, MysqldIdentity, MysqldSettings, SharedSettings, Signal,
    startup_poll_interval,
};
use quorate_net::Net;
use quorate_replication::Capture;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::core::server::connector::{LOGIN_TIMEOUT, ServerAccessError, ServerConnector};

/// The longest that a start of mysqld normally takes. Crash recovery of a large redo log can be
/// slow.
const MAX_STARTUP_TIME: Duration = Duration::from_secs(600);

/// The running mysqld process, as published to the monitoring tasks.
#[derive(Clone)]
pub(crate) struct RunningMysqldProcess<H: Host> {
    pub(crate) process: Arc<H::Process>,
    /// `None` until a job has validated the server.
    pub(crate) identity: Option<MysqldIdentity>,
    /// The server's global variables when it was validated. Until then, only this node could change
    /// them.
    pub(crate) initial_settings: Arc<SharedSettings>,
    /// Set when a job is killing the process, so that its exit is not reported as a failure.
    pub(crate) is_being_killed: bool,
}

/// Returns whether both values refer to the same mysqld process. After a restart, sessions and
/// cached state are invalid.
pub(crate) fn is_same_process<P>(before: Option<&Arc<P>>, now: Option<&Arc<P>>) -> bool {
    matches!((before, now), (Some(before), Some(now)) if Arc::ptr_eq(before, now))
}

/// The mysqld process and the sessions that each job passes on to the next. Only one job uses it at
/// a time.
pub(crate) struct MysqldProcessAndSessions<N, H: Host> {
    pub(crate) net: N,
    pub(crate) host: H,
    pub(crate) settings: MysqldSettings,
    pub(crate) connector: ServerConnector,
    /// `None` if no mysqld process of this node is known to be running.
    pub(crate) running: watch::Sender<Option<RunningMysqldProcess<H>>>,
    /// The control session. It is opened before the gate opens, because a client's account
    /// statement that waits for its ACK blocks every login (A21).
    pub(crate) control: Option<AdminSession>,
    pub(crate) spare: Option<AdminSession>,
    pub(crate) capture: Option<Capture>,
    /// Whether the running job is a forced recovery.
    pub(crate) is_forced: bool,
}

impl<N: Net, H: Host> MysqldProcessAndSessions<N, H> {
    pub(crate) fn process(&self) -> Option<Arc<H::Process>> {
        self.running
            .borrow()
            .as_ref()
            .map(|running| running.process.clone())
    }

    /// Returns a working control session: the current one, the spare one, or a new one.
    pub(crate) async fn session(&mut self) -> Result<&mut AdminSession, ServerAccessError> {
        while let Some(session) = &mut self.control {
            // A session whose query was interrupted by a cancelled job fails this probe
            // immediately.
            let probe = timeout(LOGIN_TIMEOUT, session.probe()).await;
            if matches!(probe, Ok(Ok(()))) {
                break;
            }
            // The spare session is probed too, because a tool that kills idle sessions gets both.
            self.control = self.spare.take();
        }
        if self.control.is_none() {
            self.control = Some(self.connector.control_session(&self.net).await?);
        }
        Ok(self
            .control
            .as_mut()
            .expect("the control session was just opened"))
    }

    /// Starts mysqld, and waits without a timeout until its socket accepts connections. Killing a
    /// slow crash recovery would only restart it, so it might never finish.
    pub(crate) async fn start(&mut self) -> Result<(), ServerAccessError> {
        let process = Arc::new(self.host.start(&self.settings).await?);
        self.running.send_replace(Some(RunningMysqldProcess {
            process: process.clone(),
            identity: None,
            initial_settings: Arc::default(),
            is_being_killed: false,
        }));
        let host = self.host.clone();
        let socket_ready = async {
            let started_at = Instant::now();
            let mut next_message = started_at + MAX_STARTUP_TIME;
            while self.net.connect(&self.connector.socket).await.is_err() {
                if Instant::now() >= next_message {
                    next_message += MAX_STARTUP_TIME;
                    tracing::warn!(
                        "mysqld is taking a long time to start; see its error log for the progress \
                         of crash recovery"
                    );
                }
                tokio::time::sleep(startup_poll_interval(started_at.elapsed())).await;
            }
        };
        tokio::select! {
            biased;
            () = host.wait_for_exit(&process) => Err(ServerAccessError::ExitedDuringStart),
            () = socket_ready => Ok(()),
        }
    }

    /// Kills mysqld with SIGKILL, and waits until the process has exited.
    pub(crate) async fn kill(&mut self) -> Result<(), ServerAccessError> {
        self.drop_sessions();
        if let Some(process) = self.process() {
            self.running.send_if_modified(|running| {
                if let Some(running) = running {
                    running.is_being_killed = true;
                }
                false
            });
            self.host.signal(&process, Signal::Kill)?;
            self.host.wait_for_exit(&process).await;
            self.running.send_replace(None);
        }
        Ok(())
    }

    pub(crate) fn drop_sessions(&mut self) {
        self.capture = None;
        self.control = None;
        self.spare = None;
    }
}
