//! Runs the periodic checks of mysqld.
//!
//! Each check has a task and a session of its own, so a slow check delays no other. The session is
//! opened only if the check asks for it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use quorate_mysqld::{AdminSession, Host};
use quorate_net::Net;
use quorate_role::MysqldLifecycleState;
use quorate_types::error_chain;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::core::context::NodeContext;
use crate::core::server::ManagedServer;
use crate::core::server::connector::ServerAccessError;
use crate::core::shared_state::warnings::WarningKind;
use crate::tasks::BackgroundTasks;

/// A check that has failed for this long, although mysqld runs, raises a warning.
const FAILURE_GRACE_PERIOD: Duration = Duration::from_secs(60);

/// The result of one run. After an error, the runner closes the session of the check.
pub(crate) type CheckResult = Result<(), ServerAccessError>;

/// A check that is repeated for the lifetime of the node.
pub(crate) trait PeriodicCheck<N: Net, H: Host>: Send + 'static {
    /// The name of the check in the log.
    const NAME: &'static str;
    /// The approximate pause before each run.
    const INTERVAL: Duration;
    /// The time after which a run is cancelled and counts as failed. It includes the login.
    const TIMEOUT: Option<Duration> = None;
    /// Whether the check also runs at once when the node starts and when the mysqld process changes.
    const RUNS_ON_PROCESS_CHANGE: bool = false;

    /// Returns whether the check runs in `phase`. In other phases it has no session.
    fn runs_in(_phase: &MysqldLifecycleState) -> bool {
        true
    }

    /// Returns the signal with which other components make the check run at once.
    fn requests(_context: &NodeContext) -> Option<&Notify> {
        None
    }

    /// Called instead of [`Self::run`] in the phases in which the check does not run.
    fn reset(&mut self) {}

    /// Runs the check once. The phase may change meanwhile, and mysqld may not be running.
    fn run(&mut self, run: CheckRun<'_, N, H>) -> impl Future<Output = CheckResult> + Send;
}

/// The handles for one run of a check.
pub(crate) struct CheckRun<'a, N, H: Host> {
    pub(crate) context: &'a NodeContext,
    pub(crate) server: &'a ManagedServer<N, H>,
    session: &'a mut Option<AdminSession>,
}

impl<N: Net, H: Host> CheckRun<'_, N, H> {
    /// Returns the session of the check, which stays open between runs. Logs in if there is none.
    pub(crate) async fn session(&mut self) -> Result<&mut AdminSession, ServerAccessError> {
        let session = self.server.reuse_or_connect(self.session.take()).await?;
        Ok(self.session.insert(session))
    }

    pub(crate) fn has_session(&self) -> bool {
        self.session.is_some()
    }

    pub(crate) fn close_session(&mut self) {
        *self.session = None;
    }
}

/// Starts periodic checks as background tasks of the node.
pub(crate) struct CheckRunner<'a, N, H: Host> {
    pub(crate) context: &'a Arc<NodeContext>,
    pub(crate) server: &'a Arc<ManagedServer<N, H>>,
    pub(crate) tasks: &'a mut BackgroundTasks,
}

impl<N: Net, H: Host> CheckRunner<'_, N, H> {
    pub(crate) fn spawn(&mut self, check: impl PeriodicCheck<N, H>) {
        let (context, server) = (self.context.clone(), self.server.clone());
        self.tasks.spawn(repeat(check, context, server));
    }
}

async fn repeat<N: Net, H: Host, C: PeriodicCheck<N, H>>(
    mut check: C,
    context: Arc<NodeContext>,
    server: Arc<ManagedServer<N, H>>,
) {
    let mut session = None;
    let mut running = server.running.subscribe();
    running.mark_changed();
    let mut failing_since = None;
    let mut report = |error: Option<String>| {
        let error = error.filter(|_| server.ready_process().is_some());
        failing_since = error
            .as_ref()
            .map(|_| failing_since.unwrap_or_else(Instant::now));
        let is_lasting = failing_since.is_some_and(|since| since.elapsed() >= FAILURE_GRACE_PERIOD);
        let text = error
            .filter(|_| is_lasting)
            .map(|error| format!("the check of {} keeps failing: {error}", C::NAME));
        context
            .shared
            .warnings
            .set_about(WarningKind::CheckFailing, C::NAME, text);
    };
    loop {
        let due = context.clock.timers.round(Instant::now(), C::INTERVAL);
        match C::requests(&context) {
            Some(requests) => drop(timeout_at(due, requests.notified()).await),
            None if C::RUNS_ON_PROCESS_CHANGE => drop(timeout_at(due, running.changed()).await),
            None => sleep_until(due).await,
        }
        if !C::runs_in(&context.phase()) {
            session = None;
            check.reset();
            report(None);
            continue;
        }
        let run = CheckRun {
            context: &context,
            server: &server,
            session: &mut session,
        };
        let run = check.run(run).boxed();
        let result = match C::TIMEOUT {
            Some(limit) => match timeout(limit, run).await {
                Ok(result) => result,
                Err(_) => Err(ServerAccessError::Timeout("the check", limit)),
            },
            None => run.await,
        };
        let error = result.err().map(|error| error_chain(&error));
        if let Some(error) = &error {
            tracing::debug!(check = C::NAME, error, "periodic check of mysqld failed");
            session = None;
        }
        report(error);
    }
}
