//! Polls the external source for its `gtid_executed` to measure replication lag. Only the local
//! clock is used, so clock skew between machines does not matter.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_mysqld::{Session, SourceAddress};
use quorate_net::Net;
use quorate_types::{GtidSet, SourceLogin, chain};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::context::Context;

const LOOK: Duration = Duration::from_millis(250);
/// Delay before reconnecting to the source, which counts failed logins against the client.
const AGAIN: Duration = Duration::from_secs(1);
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// Maximum number of stored samples. At the limit every second sample is dropped, so a long lag is
/// measured less precisely.
const ANSWERS_MAX: usize = 512;

/// The results of polling the external source: its recent `gtid_executed` values and whether it is
/// reachable.
#[derive(Clone, Debug)]
pub(super) struct Heard {
    /// The address of the source that responded most recently.
    pub(super) address: Option<SourceAddress>,
    /// The error from the most recent poll, or an empty string if it succeeded.
    pub(super) trouble: String,
    began: Instant,
    /// Timestamped samples of the source's `gtid_executed`, oldest first. The most recent sample is
    /// always kept.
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

    /// Returns the time since the source last responded, or since polling began if it never has.
    pub(super) fn silent(&self) -> Duration {
        let last = self.answers.back().map_or(self.began, |(at, _)| *at);
        last.elapsed()
    }

    /// Returns the replication lag: the age of the oldest sample that contains a transaction which
    /// the cluster has not accepted.
    pub(super) fn lag(&self, accepted: &GtidSet) -> Duration {
        let mut answers = self.answers.iter();
        let first = answers.find(|(_, executed)| !accepted.contains_set(executed));
        first.map(|(at, _)| at.elapsed()).unwrap_or_default()
    }

    fn note(&mut self, mut executed: GtidSet, accepted: &GtidSet) {
        // Another address of the source may lag behind the one that was polled before.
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

/// Polls the source and publishes the results in `heard`, reconnecting after errors. Runs until the
/// future is dropped.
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
        // Rotate the addresses, so that the next attempt starts with a different one.
        if !login.addresses.is_empty() {
            login.addresses.rotate_left(1);
        }
        sleep(AGAIN).await;
    }
}

/// Polls the source on one session until a query fails or times out, and returns the error message.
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
            Err(_) => return format!("source {address} is not responding"),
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
