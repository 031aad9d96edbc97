//! Reports applications that connect to mysqld's own socket or port instead of an application port.
//!
//! Such a session works until the primary changes, and can read stale rows on a deposed primary.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_role::MysqldLifecycleState;
use tokio::time::Instant;

use crate::core::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};
use crate::core::shared_state::warnings::WarningKind;

/// An application that connects for each request is not seen in every run.
const REPORT_DURATION: Duration = Duration::from_secs(60);
const LISTED_USERS_MAX: usize = 5;

#[derive(Default)]
pub(super) struct DirectSessionCheck {
    /// The bytes that each user had sent to the socket at the previous run.
    socket_traffic: Option<BTreeMap<String, u64>>,
    last_seen: BTreeMap<String, Instant>,
}

impl<N: Net, H: Host> PeriodicCheck<N, H> for DirectSessionCheck {
    const NAME: &'static str = "direct sessions";
    const INTERVAL: Duration = Duration::from_secs(3);
    const TIMEOUT: Option<Duration> = Some(Duration::from_secs(10));

    fn runs_in(phase: &MysqldLifecycleState) -> bool {
        use MysqldLifecycleState::{Primary, Replica};
        matches!(phase, Primary { .. } | Replica)
    }

    async fn run(&mut self, mut run: CheckRun<'_, N, H>) -> CheckResult {
        let (context, server, now) = (run.context, run.server, Instant::now());
        let (session, clients) = (run.session().await?, &server.client_sessions);
        let earlier = clients.gate_sessions.lock().clone();
        let sessions = session.idle_application_users().await?;
        let traffic = session.socket_traffic().await?;
        let mut own = clients.gate_sessions.lock();
        own.retain(|id, _| sessions.contains_key(id) || !earlier.contains_key(id));
        let direct = sessions.into_iter().filter(|(id, _)| !own.contains_key(id));
        let users = direct.filter_map(|(_, user)| user);
        self.last_seen.extend(users.map(|user| (user, now)));
        drop(own);
        if let Some(before) = self.socket_traffic.replace(traffic.clone()) {
            let has_sent = |(user, bytes): &(String, u64)| bytes > before.get(user).unwrap_or(&0);
            let users = traffic.into_iter().filter(has_sent);
            self.last_seen.extend(users.map(|(user, _)| (user, now)));
        }
        self.last_seen.retain(|_, at| now - *at < REPORT_DURATION);
        let users = self.last_seen.keys().take(LISTED_USERS_MAX);
        let users: Vec<_> = users.map(|user| format!("{user:?}")).collect();
        let text = (!users.is_empty()).then(|| {
            format!(
                "applications connect directly to mysqld's own socket or port, as {}, and will not follow a failover; \
                 point them at a read-write port or a proxy",
                users.join(" and ")
            )
        });
        let warnings = &context.shared.warnings;
        warnings.set(WarningKind::DirectSessions, text);
        Ok(())
    }
}
