//! The steps of a client's change, as its port asks the primary's node for them. Any primary may answer.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_mysql_wire::ServerError;
use quorate_types::Alteration;
use tokio::time::{Instant, sleep};

use crate::way::port::RETRY;
use crate::{AlterAnswer, AlterStep, TableChanges};

/// So long no primary may answer. The next one knows how a change ended for a minute.
const SILENCE_MAX: Duration = Duration::from_secs(45);

#[derive(Debug)]
pub(in crate::session::carry) struct Change {
    alteration: Alteration,
    ticket: String,
    /// The one that comes next, or whose answer is missing.
    step: AlterStep,
    /// Somebody wants it stopped.
    pub(super) is_stopped: bool,
    /// The primary was told so.
    was_told_to_stop: bool,
    /// A primary said that it is under way.
    has_run: bool,
    /// Since when a question has been open whose answer may be an ending.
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

    /// The first step, asked once.
    pub(super) async fn look(&self, changes: &dyn TableChanges) -> Option<AlterAnswer> {
        changes
            .ask(AlterStep::Look, &self.ticket, &self.alteration)
            .await
    }

    /// The client's server has nothing against the change. Before that it gets no further than the first step.
    pub(super) fn is_allowed(&mut self) {
        self.step = AlterStep::Try;
    }

    /// Asks until there is an answer for the client. It may be cancelled, and called again.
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
            // Also after this process stood still: a ticket that is forgotten would start its change again.
            if self.asked.get_or_insert_with(Instant::now).elapsed() > SILENCE_MAX {
                let why = "Quorate: the table stays as it was: the primary's node does not answer";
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
                // It may have ended in any way before that.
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

    /// What became of the table, for a client whose session ends.
    pub(super) fn in_words(&self, answer: Option<&AlterAnswer>) -> String {
        let Alteration { schema, table, .. } = &self.alteration;
        match answer {
            Some(AlterAnswer::Changed) => format!("{schema}.{table} was changed."),
            Some(AlterAnswer::Failed(_)) => format!("{schema}.{table} stays as it was."),
            _ => format!(
                "The change of {schema}.{table} may go on or be done: see `quorate status` and the table."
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

    /// Expects these steps with these tickets, and gives these answers. Behind them nobody answers.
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
