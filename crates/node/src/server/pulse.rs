//! Notices a server that hangs.

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{Host, Session};
use quorate_net::Net;
use quorate_role::{Input, Phase, ServerEvent};
use tokio::time::{Instant, timeout};

use crate::config::Timing;
use crate::context::Context;
use crate::server::Server;

/// A hung replica blocks nobody: it gets more time than a primary, and is asked less often.
const REPLICA_PATIENCE: u32 = 10;

/// How often a server is asked for a sign of life, and how long it may owe one.
#[derive(Clone, Copy, Debug)]
struct Patience {
    between: Duration,
    longest: Duration,
}

impl Patience {
    fn new(phase: &Phase, timing: &Timing) -> Self {
        let times = match phase {
            Phase::Replica => REPLICA_PATIENCE,
            _ => 1,
        };
        Self {
            between: timing.probe_interval * (times - 1),
            longest: timing.probe_timeout * times,
        }
    }
}

/// When the server was asked, and whether it still owes the answer.
#[derive(Debug)]
struct Pulse {
    asked: Instant,
    is_owed: bool,
}

impl Pulse {
    /// How long an answer may take from now on; none if it is too early to ask again.
    fn ask(&mut self, patience: Patience, now: Instant) -> Option<Duration> {
        if !self.is_owed {
            if now.duration_since(self.asked) < patience.between {
                return None;
            }
            self.asked = now;
        }
        let waited = now.duration_since(self.asked);
        Some(patience.longest.saturating_sub(waited))
    }

    /// Whether the server hangs. That is said once; then it is asked again.
    fn hangs(&mut self, answered: bool, patience: Patience, now: Instant) -> bool {
        let hangs = !answered && now.duration_since(self.asked) >= patience.longest;
        self.is_owed = !answered && !hangs;
        hangs
    }
}

/// Asks on a session of its own, which cannot queue behind a commit that waits for its ACK.
pub(crate) async fn watch<N: Net, H: Host>(context: Arc<Context>, server: Arc<Server<N, H>>) {
    let timing = &context.config.timing;
    let mut session: Option<Session> = None;
    let mut pulse = Pulse {
        asked: Instant::now(),
        is_owed: false,
    };
    loop {
        tokio::time::sleep(timing.probe_interval).await;
        let phase = context.phase();
        if server.ready_process().is_none() || matches!(phase, Phase::Repairing { .. }) {
            session = None;
            pulse.is_owed = false;
            continue;
        }
        let patience = Patience::new(&phase, timing);
        let Some(left) = pulse.ask(patience, Instant::now()) else {
            continue;
        };
        let ask = async {
            let mut open = server.session_or(session.take()).await.ok()?;
            // Refused or broken off: if the process ended, that is told elsewhere.
            open.probe().await.ok()?;
            Some(open)
        };
        let answered = timeout(left.max(timing.probe_interval), ask).await;
        session = answered.ok().flatten();
        if pulse.hangs(session.is_some(), patience, Instant::now()) {
            tracing::warn!(patience = ?patience.longest, "mysqld does not answer");
            let hung = Input::Server(ServerEvent::Hung);
            context.tell_control(hung).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_hangs_that_owes_an_answer_for_too_long() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let (timing, mut pulse) = (
            Timing::default(),
            Pulse {
                asked: start,
                is_owed: false,
            },
        );
        let primary = Patience::new(&Phase::Stopping, &timing);
        assert_eq!(pulse.ask(primary, at(100)), Some(timing.probe_timeout));
        assert!(!pulse.hangs(false, primary, at(200)));
        // It is asked again at once, and owes the first answer.
        let left = timing.probe_timeout - Duration::from_millis(150);
        assert_eq!(pulse.ask(primary, at(250)), Some(left));
        assert!(pulse.hangs(false, primary, at(1100)));
        assert_eq!(pulse.ask(primary, at(1200)), Some(timing.probe_timeout));
        assert!(!pulse.hangs(true, primary, at(9000)));
    }

    #[test]
    fn a_replica_is_asked_less_often_and_gets_more_time() {
        let start = Instant::now();
        let replica = Patience::new(&Phase::Replica, &Timing::default());
        let mut pulse = Pulse {
            asked: start,
            is_owed: false,
        };
        assert_eq!(pulse.ask(replica, start + Duration::from_millis(800)), None);
        let asked = start + Duration::from_millis(900);
        assert_eq!(pulse.ask(replica, asked), Some(Duration::from_secs(10)));
        assert!(!pulse.hangs(false, replica, asked + Duration::from_secs(9)));
        assert!(pulse.hangs(false, replica, asked + Duration::from_secs(10)));
    }
}
