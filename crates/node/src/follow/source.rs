//! Asks the source how far it is. No clock of another machine is believed.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_mysqld::{Session, SourceAddress};
use quorate_net::Net;
use quorate_types::{GtidSet, SourceLogin, chain};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::context::Context;

const LOOK: Duration = Duration::from_millis(250);
/// A source counts a client's failed logins against it.
const AGAIN: Duration = Duration::from_secs(1);
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// With more, every second one is forgotten: a long lag is known less exactly.
const ANSWERS_MAX: usize = 512;

/// What the source said.
#[derive(Clone, Debug)]
pub(super) struct Heard {
    /// The address that answered last.
    pub(super) address: Option<SourceAddress>,
    /// Why it does not answer now; empty if it does.
    pub(super) trouble: String,
    began: Instant,
    /// What it had executed, oldest first. The last answer is always among them.
    answers: VecDeque<(Instant, GtidSet)>,
}

impl Heard {
    pub(super) fn new() -> Self {
        Self {
            address: None,
            trouble: String::new(),
            began: Instant::now(),
            answers: VecDeque::new(),
        }
    }

    pub(super) fn executed(&self) -> Option<&GtidSet> {
        self.answers.back().map(|(_, executed)| executed)
    }

    pub(super) fn silent(&self) -> Duration {
        let last = self.answers.back().map_or(self.began, |(at, _)| *at);
        last.elapsed()
    }

    /// Time since the source was first seen to have something that is not accepted.
    pub(super) fn lag(&self, accepted: &GtidSet) -> Duration {
        let mut answers = self.answers.iter();
        let first = answers.find(|(_, executed)| !accepted.contains_set(executed));
        first.map(|(at, _)| at.elapsed()).unwrap_or_default()
    }

    fn note(&mut self, mut executed: GtidSet, accepted: &GtidSet) {
        // Another address of the source may be behind the last one.
        if let Some(before) = self.executed() {
            executed.union(before);
        }
        self.answers
            .retain(|(_, executed)| !accepted.contains_set(executed));
        if self.answers.len() >= ANSWERS_MAX {
            self.answers = self.answers.drain(..).step_by(2).collect();
        }
        self.answers.push_back((Instant::now(), executed));
    }
}

/// Runs until it is dropped.
pub(super) async fn ask(
    context: &Context,
    net: &impl Net,
    mut login: SourceLogin,
    heard: &watch::Sender<Heard>,
) {
    loop {
        let trouble = match Session::of_source(net, &login).await {
            Ok((session, address)) => keep_asking(context, session, address, heard).await,
            Err(error) => chain(&error),
        };
        heard.send_modify(|heard| heard.trouble = trouble);
        // The address that failed is tried last.
        if !login.addresses.is_empty() {
            login.addresses.rotate_left(1);
        }
        sleep(AGAIN).await;
    }
}

/// Gives why it ended.
async fn keep_asking(
    context: &Context,
    mut session: Session,
    address: SourceAddress,
    heard: &watch::Sender<Heard>,
) -> String {
    loop {
        let executed = match timeout(ANSWER_MAX, session.gtid_executed()).await {
            Ok(Ok(executed)) => executed,
            Ok(Err(error)) => return chain(&error),
            Err(_) => return format!("{address} does not answer"),
        };
        heard.send_modify(|heard| {
            heard.note(executed, &context.accepted());
            heard.address = Some(address.clone());
            heard.trouble.clear();
        });
        sleep(LOOK).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::up_to;

    #[tokio::test(start_paused = true)]
    async fn the_lag_is_the_age_of_the_first_answer_that_is_not_accepted() {
        let mut heard = Heard::new();
        let many = 3 * ANSWERS_MAX as u64;
        for last in 1..=many {
            heard.note(up_to(last), &up_to(1));
            tokio::time::advance(LOOK).await;
        }
        assert!(heard.answers.len() <= ANSWERS_MAX);
        assert_eq!(heard.lag(&up_to(1)), LOOK * (many as u32 - 1));
        assert_eq!(heard.lag(&up_to(many - 1)), LOOK);
        assert_eq!(heard.lag(&up_to(many)), Duration::ZERO);
        assert_eq!(heard.executed(), Some(&up_to(many)));
        assert_eq!(heard.silent(), LOOK);
    }
}
