//! The proxy's side of an online schema change: the requests that it sends to the primary's node.
//!
//! Every request can be repeated on a new primary, so a change survives a failover.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_mysql_wire::ServerError;
use quorate_types::SchemaChangeSpec;
use tokio::time::{Instant, sleep, timeout};

use crate::backend::port_kind::RECONNECT_DELAY;
use crate::packets::response::error_code;
use crate::session::error::Interrupt;
use crate::session::relay::SessionRelay;
use crate::session::server::BackendSession;
use crate::session_directory::SessionIdentity;
use crate::{OnlineAlterStep, OnlineAlterStepResult, OnlineSchemaChanges};

/// How long to retry while no primary responds. A new primary remembers the result of a change for
/// only one minute.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(45);
/// Delay before the wait query is sent again after an error.
const WAIT_RETRY_DELAY: Duration = Duration::from_millis(250);

/// The progress of one online schema change that a client has requested.
#[derive(Debug)]
pub(super) struct PendingSchemaChange {
    pub(super) alteration: SchemaChangeSpec,
    pub(super) ticket: String,
    /// The step to request next, or the step whose response is outstanding.
    step: OnlineAlterStep,
    /// Whether the client's statement was interrupted with `KILL QUERY`.
    is_cancelled: bool,
    /// Whether the primary has received the request to stop the change.
    stop_sent: bool,
    /// Whether a primary has reported that the change is running.
    has_started: bool,
    /// The time since which the proxy has been waiting for a response that could report the end of
    /// the change.
    waiting_since: Option<Instant>,
    requested_at: Instant,
}

impl PendingSchemaChange {
    pub(super) fn new(changes: &dyn OnlineSchemaChanges, alteration: SchemaChangeSpec) -> Self {
        Self {
            alteration,
            ticket: changes.new_ticket(),
            step: OnlineAlterStep::CheckSize,
            is_cancelled: false,
            stop_sent: false,
            has_started: false,
            waiting_since: None,
            requested_at: Instant::now(),
        }
    }

    /// Asks the primary's node once, without retrying, whether the table is large enough for an
    /// online schema change.
    pub(super) async fn check_size(
        &self,
        changes: &dyn OnlineSchemaChanges,
    ) -> Option<OnlineAlterStepResult> {
        changes
            .run_step(OnlineAlterStep::CheckSize, &self.ticket, &self.alteration)
            .await
    }

    /// Records that the server has checked the client's privileges. Until then the change does not
    /// advance beyond the size check.
    pub(super) fn mark_authorized(&mut self) {
        self.step = OnlineAlterStep::DryRun;
    }

    /// Drives the change until there is a result for the client, running the wait query in the
    /// meantime. If the server is lost, the method may be called again with the next server.
    pub(super) async fn wait(
        &mut self,
        changes: &dyn OnlineSchemaChanges,
        relay: &mut SessionRelay<'_>,
    ) -> Result<OnlineAlterStepResult, Interrupt> {
        // A `KILL` that arrives between two wait queries interrupts neither.
        let identity = relay.tracker.identity.clone();
        let is_marked = || identity.command.cancellation().is_some();
        self.is_cancelled |= is_marked();
        let (is_killed, is_done) = (AtomicBool::new(self.is_cancelled), AtomicBool::new(false));
        let table = format!("{}.{}", self.alteration.schema, self.alteration.table);
        identity.notes.lock().schema_change = Some((table.clone(), self.requested_at));
        // Mark the session idle, because a switchover need not wait for the change.
        relay.tracker.pause.set_busy(false);
        let (lost, server) = (relay.server_lost(), &mut relay.server);
        let drive = async {
            let response = self.drive(changes, &is_killed, &identity).await;
            is_done.store(true, Ordering::Relaxed);
            io::Result::Ok(response)
        };
        let run_wait_query = async {
            while !is_done.load(Ordering::Relaxed) {
                let was_killed = wait_for_kill(server, &table).await?;
                is_killed.fetch_or(was_killed || is_marked(), Ordering::Relaxed);
            }
            io::Result::Ok(())
        };
        // The last wait query runs to its end, so that the connection remains usable.
        let both = async { tokio::try_join!(drive, run_wait_query) };
        let result = relay.client.wait_for(lost, both).await;
        identity.notes.lock().schema_change = None;
        self.is_cancelled = is_killed.load(Ordering::Relaxed);
        relay.tracker.update_activity();
        Ok(match result?.0 {
            // The statement was cancelled, so it must not start again as a plain `ALTER TABLE`.
            OnlineAlterStepResult::PassThrough(_) | OnlineAlterStepResult::Quick(_)
                if self.is_cancelled =>
            {
                interrupted()
            }
            response => response,
        })
    }

    /// Stops the change, and describes its outcome for the client.
    pub(super) async fn cancel(
        &mut self,
        changes: &dyn OnlineSchemaChanges,
        max_wait: Duration,
    ) -> String {
        let cancel = AtomicBool::new(true);
        let response = timeout(
            max_wait,
            self.drive(changes, &cancel, &SessionIdentity::default()),
        )
        .await;
        self.describe_outcome(response.ok().as_ref())
    }

    /// Sends requests to the primary's node until there is a result for the client. The future may
    /// be dropped, and the method called again.
    async fn drive(
        &mut self,
        changes: &dyn OnlineSchemaChanges,
        cancel: &AtomicBool,
        session: &SessionIdentity,
    ) -> OnlineAlterStepResult {
        loop {
            let is_submitted = !matches!(
                self.step,
                OnlineAlterStep::CheckSize | OnlineAlterStep::DryRun
            );
            if cancel.load(Ordering::Relaxed) && !self.stop_sent {
                if !is_submitted {
                    return interrupted();
                }
                self.step = OnlineAlterStep::Stop;
            }
            // Checked before every request, in case this process was suspended: a ticket that the
            // primary has forgotten would start the change again.
            if self
                .waiting_since
                .get_or_insert_with(Instant::now)
                .elapsed()
                > RESPONSE_TIMEOUT
            {
                let message = "Quorate: failed to alter the table: the primary's node is not \
                     responding. The table was not changed.";
                return match is_submitted {
                    true => OnlineAlterStepResult::UnknownTicket,
                    false => OnlineAlterStepResult::Failed(ServerError::new(
                        ServerError::UNKNOWN_ERROR,
                        "HY000",
                        message,
                    )),
                };
            }
            let Some(response) = changes
                .run_step(self.step, &self.ticket, &self.alteration)
                .await
            else {
                sleep(RECONNECT_DELAY).await;
                continue;
            };
            self.waiting_since
                .take_if(|_| self.step != OnlineAlterStep::Stop);
            session.notes.lock().is_queued = response == OnlineAlterStepResult::RetryLater;
            match (self.step, response) {
                // The change may have finished before the stop request arrived, so wait for its
                // actual result.
                (OnlineAlterStep::Stop, _) => {
                    (self.step, self.stop_sent) = (OnlineAlterStep::Wait, true)
                }
                (_, OnlineAlterStepResult::RetryLater) => {}
                (OnlineAlterStep::DryRun, OnlineAlterStepResult::NextStep) => {
                    self.step = OnlineAlterStep::Start
                }
                (OnlineAlterStep::DryRun, quick @ OnlineAlterStepResult::Quick(_)) => {
                    self.step = OnlineAlterStep::Start;
                    return quick;
                }
                (_, OnlineAlterStepResult::Running(ticket)) => {
                    (self.step, self.ticket, self.has_started) =
                        (OnlineAlterStep::Wait, ticket, true);
                }
                (OnlineAlterStep::Wait, OnlineAlterStepResult::UnknownTicket)
                    if !self.has_started =>
                {
                    return interrupted();
                }
                (_, response) => return response,
            }
        }
    }

    /// Describes the outcome of the change for a client whose session is being closed.
    pub(super) fn describe_outcome(&self, response: Option<&OnlineAlterStepResult>) -> String {
        let SchemaChangeSpec { schema, table, .. } = &self.alteration;
        match response {
            Some(OnlineAlterStepResult::Completed) => {
                format!("Table {schema}.{table} was changed.")
            }
            Some(OnlineAlterStepResult::Failed(_) | OnlineAlterStepResult::PassThrough(_)) => {
                format!("Table {schema}.{table} was not changed.")
            }
            _ => format!(
                "The online schema change of {schema}.{table} may still be running or may have \
                 completed: check `quorate status` and the table definition."
            ),
        }
    }
}

/// Runs the wait query once, and returns whether it was killed. The query makes the wait for `table` visible in the process
/// list, and lets `KILL QUERY` cancel the change.
pub(super) async fn wait_for_kill(server: &mut BackendSession, table: &str) -> io::Result<bool> {
    // No name may end the comment, in any character set.
    let table = table.replace(
        |c: char| !c.is_ascii_alphanumeric() && !"_$.- ".contains(c),
        "?",
    );
    let query = format!(
        "SELECT /*+ MAX_EXECUTION_TIME(60000) */ /* waits until Quorate has changed {table} */ \
         CAST(SLEEP(0.25) AS BINARY) LIMIT 1"
    );
    let was_killed = match server.query_row(&query).await? {
        Ok(row) => row == [Some(b"1".to_vec())],
        Err(error) if error_code(&error) == Some(ServerError::INTERRUPTED) => true,
        // The account may have exceeded its query limit.
        Err(_) => {
            sleep(WAIT_RETRY_DELAY).await;
            false
        }
    };
    Ok(was_killed)
}

pub(super) fn interruption_error() -> ServerError {
    ServerError::new(
        ServerError::INTERRUPTED,
        "70100",
        "Query execution was interrupted",
    )
}

fn interrupted() -> OnlineAlterStepResult {
    OnlineAlterStepResult::Failed(interruption_error())
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use OnlineAlterStep::{CheckSize, DryRun, Start, Stop, Wait};
    use OnlineAlterStepResult::{Completed, NextStep, RetryLater, Running, UnknownTicket};
    use futures_util::FutureExt;
    use futures_util::future::{BoxFuture, ready};
    use parking_lot::Mutex;

    use super::*;

    /// A mock primary that expects a scripted sequence of steps and tickets, and returns the
    /// scripted responses. It stops responding when the script is exhausted.
    struct MockPrimary(
        Mutex<VecDeque<(OnlineAlterStep, &'static str, Option<OnlineAlterStepResult>)>>,
    );

    impl OnlineSchemaChanges for MockPrimary {
        fn relevant_settings(&self) -> &'static [&'static str] {
            &[]
        }

        fn allows_plain_alter(&self) -> bool {
            false
        }

        fn new_ticket(&self) -> String {
            "own".to_owned()
        }

        fn run_step(
            &self,
            step: OnlineAlterStep,
            ticket: &str,
            _: &SchemaChangeSpec,
        ) -> BoxFuture<'_, Option<OnlineAlterStepResult>> {
            let next = self.0.lock().pop_front();
            let response = next.and_then(|(expected, expected_ticket, response)| {
                assert_eq!((step, ticket), (expected, expected_ticket));
                response
            });
            ready(response).boxed()
        }
    }

    async fn run_script<const N: usize>(
        (step, cancel): (OnlineAlterStep, bool),
        script: [(OnlineAlterStep, &'static str, Option<OnlineAlterStepResult>); N],
    ) -> OnlineAlterStepResult {
        let primary = MockPrimary(Mutex::new(script.into()));
        let mut change = PendingSchemaChange::new(&primary, SchemaChangeSpec::default());
        change.step = step;
        let response = change
            .drive(
                &primary,
                &AtomicBool::new(cancel),
                &SessionIdentity::default(),
            )
            .await;
        assert_eq!(primary.0.into_inner(), []);
        response
    }

    #[tokio::test(start_paused = true)]
    async fn starts_with_one_ticket_and_never_restarts() {
        let script = [
            (DryRun, "own", Some(NextStep)),
            (Start, "own", Some(RetryLater)),
            (Start, "own", None),
            (Start, "own", Some(Running("earlier".to_owned()))),
            (Wait, "earlier", None),
            (Wait, "earlier", Some(Completed)),
        ];
        assert_eq!(run_script((DryRun, false), script).await, Completed);
        let forgotten = [
            (Start, "own", Some(Running("own".to_owned()))),
            (Wait, "own", Some(UnknownTicket)),
        ];
        assert_eq!(run_script((Start, false), forgotten).await, UnknownTicket);
        assert_eq!(run_script((Start, false), []).await, UnknownTicket);
    }

    #[tokio::test(start_paused = true)]
    async fn stays_at_size_check_until_authorized() {
        let script = [
            (CheckSize, "own", Some(RetryLater)),
            (CheckSize, "own", Some(NextStep)),
        ];
        assert_eq!(run_script((CheckSize, false), script).await, NextStep);
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_change_reports_actual_outcome() {
        assert_eq!(run_script((DryRun, true), []).await, interrupted());
        let too_late = [
            (Stop, "own", None),
            (Stop, "own", Some(RetryLater)),
            (Wait, "own", Some(Completed)),
        ];
        assert_eq!(run_script((Wait, true), too_late).await, Completed);
        let never_started = [
            (Stop, "own", Some(RetryLater)),
            (Wait, "own", Some(UnknownTicket)),
        ];
        assert_eq!(
            run_script((Start, true), never_started).await,
            interrupted()
        );
    }
}
