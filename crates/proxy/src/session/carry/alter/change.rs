//! The proxy's side of an online schema change: the requests that it sends to the primary's node.
//!
//! Every request can be repeated on a new primary, so a change survives a failover.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_mysql_wire::ServerError;
use quorate_types::Alteration;
use tokio::time::{Instant, sleep};

use crate::way::port::RETRY;
use crate::{AlterAnswer, AlterStep, TableChanges};

/// How long to retry while no primary responds. A new primary remembers the result of a change for
/// only one minute.
const SILENCE_MAX: Duration = Duration::from_secs(45);

/// The progress of one online schema change that a client has requested.
#[derive(Debug)]
pub(in crate::session::carry) struct Change {
    alteration: Alteration,
    ticket: String,
    /// The step to request next, or the step whose response is outstanding.
    step: AlterStep,
    /// Whether the client's statement was interrupted with `KILL QUERY`.
    pub(super) is_stopped: bool,
    /// Whether the primary has received the request to stop the change.
    was_told_to_stop: bool,
    /// Whether a primary has reported that the change is running.
    has_run: bool,
    /// The time since which the proxy has been waiting for a response that could report the end of
    /// the change.
    asked: Option<Instant>,
}

impl Change {
    pub(super) fn new(changes: &dyn TableChanges, alteration: Alteration) -> Self {
        Self {
            alteration,
            ticket: changes.new_ticket(),
            step: AlterStep::Look,
            is_stopped: false,
            was_told_to_stop: false,
            has_run: false,
            asked: None,
        }
    }

    /// Asks the primary's node once, without retrying, whether the table is large enough for an
    /// online schema change.
    pub(super) async fn look(&self, changes: &dyn TableChanges) -> Option<AlterAnswer> {
        changes
            .ask(AlterStep::Look, &self.ticket, &self.alteration)
            .await
    }

    /// Records that the server has checked the client's privileges. Until then the change does not
    /// advance beyond the size check.
    pub(super) fn is_allowed(&mut self) {
        self.step = AlterStep::Try;
    }

    /// Sends requests to the primary's node until there is a result for the client. The future may
    /// be dropped, and the method called again.
    pub(super) async fn go_on(
        &mut self,
        changes: &dyn TableChanges,
        stops: &AtomicBool,
    ) -> AlterAnswer {
        loop {
            let is_ordered = !matches!(self.step, AlterStep::Look | AlterStep::Try);
            if stops.load(Ordering::Relaxed) && !self.was_told_to_stop {
                if !is_ordered {
                    return interrupted();
                }
                self.step = AlterStep::Stop;
            }
            // Checked before every request, in case this process was suspended: a ticket that the
            // primary has forgotten would start the change again.
            if self.asked.get_or_insert_with(Instant::now).elapsed() > SILENCE_MAX {
                let why = "Quorate: failed to alter the table: the primary's node is not \
                     responding. The table was not changed.";
                return match is_ordered {
                    true => AlterAnswer::Unknown,
                    false => AlterAnswer::Failed(ServerError::new(
                        ServerError::UNKNOWN_ERROR,
                        "HY000",
                        why,
                    )),
                };
            }
            let Some(answer) = changes.ask(self.step, &self.ticket, &self.alteration).await else {
                sleep(RETRY).await;
                continue;
            };
            self.asked.take_if(|_| self.step != AlterStep::Stop);
            match (self.step, answer) {
                // The change may have finished before the stop request arrived, so wait for its
                // actual result.
                (AlterStep::Stop, _) => {
                    (self.step, self.was_told_to_stop) = (AlterStep::Wait, true)
                }
                (_, AlterAnswer::Later) => {}
                (AlterStep::Try, AlterAnswer::NextStep) => self.step = AlterStep::Start,
                (_, AlterAnswer::Runs(ticket)) => {
                    (self.step, self.ticket, self.has_run) = (AlterStep::Wait, ticket, true);
                }
                (AlterStep::Wait, AlterAnswer::Unknown) if !self.has_run => return interrupted(),
                (_, answer) => return answer,
            }
        }
    }

    /// Describes the outcome of the change for a client whose session is being closed.
    pub(super) fn in_words(&self, answer: Option<&AlterAnswer>) -> String {
        let Alteration { schema, table, .. } = &self.alteration;
        match answer {
            Some(AlterAnswer::Changed) => format!("Table {schema}.{table} was changed."),
            Some(AlterAnswer::Failed(_)) => format!("Table {schema}.{table} was not changed."),
            _ => format!(
                "The online schema change of {schema}.{table} may still be running or may have \
                 completed: check `quorate status` and the table definition."
            ),
        }
    }
}

fn interrupted() -> AlterAnswer {
    let text = "Query execution was interrupted";
    AlterAnswer::Failed(ServerError::new(ServerError::INTERRUPTED, "70100", text))
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::sync::Mutex;

    use AlterAnswer::{Changed, Later, NextStep, Runs, Unknown};
    use AlterStep::{Look, Start, Stop, Try, Wait};
    use futures_util::FutureExt;
    use futures_util::future::{BoxFuture, ready};

    use super::*;

    /// A mock primary that expects a scripted sequence of steps and tickets, and returns the
    /// scripted responses. It stops responding when the script is exhausted.
    struct Primary(Mutex<VecDeque<(AlterStep, &'static str, Option<AlterAnswer>)>>);

    impl TableChanges for Primary {
        fn settings(&self) -> &'static [&'static str] {
            &[]
        }

        fn new_ticket(&self) -> String {
            "own".to_owned()
        }

        fn ask(
            &self,
            step: AlterStep,
            ticket: &str,
            _: &Alteration,
        ) -> BoxFuture<'_, Option<AlterAnswer>> {
            let next = self.0.lock().unwrap().pop_front();
            let answer = next.and_then(|(expected, its, answer)| {
                assert_eq!((step, ticket), (expected, its));
                answer
            });
            ready(answer).boxed()
        }
    }

    async fn answer<const N: usize>(
        (step, stops): (AlterStep, bool),
        script: [(AlterStep, &'static str, Option<AlterAnswer>); N],
    ) -> AlterAnswer {
        let primary = Primary(Mutex::new(script.into()));
        let mut change = Change::new(&primary, Alteration::default());
        change.step = step;
        let answer = change.go_on(&primary, &AtomicBool::new(stops)).await;
        assert_eq!(primary.0.into_inner().unwrap(), []);
        answer
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_starts_under_one_ticket_and_never_once_it_has_run() {
        let script = [
            (Try, "own", Some(NextStep)),
            (Start, "own", Some(Later)),
            (Start, "own", None),
            (Start, "own", Some(Runs("earlier".to_owned()))),
            (Wait, "earlier", None),
            (Wait, "earlier", Some(Changed)),
        ];
        assert_eq!(answer((Try, false), script).await, Changed);
        let forgotten = [
            (Start, "own", Some(Runs("own".to_owned()))),
            (Wait, "own", Some(Unknown)),
        ];
        assert_eq!(answer((Start, false), forgotten).await, Unknown);
        assert_eq!(answer((Start, false), []).await, Unknown);
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_tried_before_the_server_has_allowed_it() {
        let script = [(Look, "own", Some(Later)), (Look, "own", Some(NextStep))];
        assert_eq!(answer((Look, false), script).await, NextStep);
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_that_is_stopped_has_the_answer_of_its_real_end() {
        assert_eq!(answer((Try, true), []).await, interrupted());
        let too_late = [
            (Stop, "own", None),
            (Stop, "own", Some(Later)),
            (Wait, "own", Some(Changed)),
        ];
        assert_eq!(answer((Wait, true), too_late).await, Changed);
        let never_begun = [(Stop, "own", Some(Later)), (Wait, "own", Some(Unknown))];
        assert_eq!(answer((Start, true), never_begun).await, interrupted());
    }
}
