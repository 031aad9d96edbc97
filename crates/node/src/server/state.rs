//! The node's mysqld as the jobs find it: its process, its sessions, and capture.

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{Host, Identity, Session, Settings, SharedSettings, Signal};
use quorate_net::Net;
use quorate_replication::Capture;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::server::logins::{LOGIN_MAX, Logins, ServerError};

/// How long a start may usually take: the server recovers first, and a large redo log takes its time.
pub(crate) const START_MAX: Duration = Duration::from_secs(600);
pub(crate) const START_LOOK: Duration = Duration::from_millis(20);

/// What is known to run, for those who watch it.
#[derive(Clone)]
pub(crate) struct Running<H: Host> {
    pub(crate) process: Arc<H::Process>,
    pub(crate) identity: Option<Identity>,
    /// Its shared settings when it was checked: only this node could change them until then.
    pub(crate) began_with: Arc<SharedSettings>,
    /// A job ends it: that it exits is no news.
    pub(crate) doomed: bool,
}

/// Whether what was known of a server's process still holds: a restarted one has other sessions.
pub(crate) fn is_same_process<P>(before: Option<&Arc<P>>, now: Option<&Arc<P>>) -> bool {
    matches!((before, now), (Some(before), Some(now)) if Arc::ptr_eq(before, now))
}

/// The server as jobs leave it to each other. One job at a time works on it.
pub(crate) struct ServerState<N, H: Host> {
    pub(crate) net: N,
    pub(crate) host: H,
    pub(crate) settings: Settings,
    pub(crate) logins: Logins,
    /// None when no process of ours is known.
    pub(crate) running: watch::Sender<Option<Running<H>>>,
    /// Opened before the port that needs them opens: account statements that wait for their ACK
    /// block every login (A21).
    pub(crate) control: Option<Session>,
    pub(crate) spare: Option<Session>,
    pub(crate) capture: Option<Capture>,
    /// Whether the running job is a forced recovery.
    pub(crate) is_forced: bool,
}

impl<N: Net, H: Host> ServerState<N, H> {
    pub(crate) fn process(&self) -> Option<Arc<H::Process>> {
        self.running
            .borrow()
            .as_ref()
            .map(|running| running.process.clone())
    }

    /// A session that works: the one at hand, the spare one, or a new one.
    pub(crate) async fn session(&mut self) -> Result<&mut Session, ServerError> {
        if let Some(session) = &mut self.control {
            // A session that a dropped job interrupted refuses everything at once.
            let probe = timeout(LOGIN_MAX, session.probe()).await;
            if !matches!(probe, Ok(Ok(()))) {
                self.control = self.spare.take();
            }
        }
        if self.control.is_none() {
            self.control = Some(self.logins.control(&self.net).await?);
        }
        Ok(self.control.as_mut().expect("it was just put there"))
    }

    /// Starts mysqld and waits until it answers on its socket, however long its recovery takes: one that is ended
    /// for being slow begins it anew, for ever.
    pub(crate) async fn start(&mut self) -> Result<(), ServerError> {
        let process = Arc::new(self.host.start(&self.settings).await?);
        self.running.send_replace(Some(Running {
            process: process.clone(),
            identity: None,
            began_with: Arc::default(),
            doomed: false,
        }));
        let host = self.host.clone();
        let answers = async {
            let mut next_message = Instant::now() + START_MAX;
            while self.net.connect(&self.logins.socket).await.is_err() {
                if Instant::now() >= next_message {
                    next_message += START_MAX;
                    tracing::warn!(
                        "mysqld takes long to start: its own log says how far its recovery is"
                    );
                }
                tokio::time::sleep(START_LOOK).await;
            }
        };
        tokio::select! {
            biased;
            () = host.exited(&process) => Err(ServerError::Ended),
            () = answers => Ok(()),
        }
    }

    /// SIGKILL, and everything of the old process is gone when this returns.
    pub(crate) async fn kill(&mut self) -> Result<(), ServerError> {
        self.forget_sessions();
        if let Some(process) = self.process() {
            self.running.send_if_modified(|running| {
                if let Some(running) = running {
                    running.doomed = true;
                }
                false
            });
            self.host.signal(&process, Signal::Kill)?;
            self.host.exited(&process).await;
            self.running.send_replace(None);
        }
        Ok(())
    }

    pub(crate) fn forget_sessions(&mut self) {
        self.capture = None;
        self.control = None;
        self.spare = None;
    }
}
