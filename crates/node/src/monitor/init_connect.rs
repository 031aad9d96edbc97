//! Reports the logins that `init_connect` aborts. The node's own accounts skip it, so no other check notices them.

use std::time::Duration;

use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_role::MysqldLifecycleState;
use tokio::time::Instant;

use crate::core::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};
use crate::core::shared_state::warnings::WarningKind;

const VARIABLE: &str = "init_connect";
const REPORT_DURATION: Duration = Duration::from_secs(300);
const WARNING: &str = "logins fail because init_connect does; see mysqld.log for the error, and correct it with \
    `quorate settings set init_connect`";

#[derive(Default)]
pub(super) struct InitConnectCheck {
    /// The server's count of aborted logins at the previous run.
    aborted: Option<u64>,
    /// The statements with which a login has failed, and when.
    failure: Option<(String, Instant)>,
}

impl<N: Net, H: Host> PeriodicCheck<N, H> for InitConnectCheck {
    const NAME: &'static str = VARIABLE;
    const INTERVAL: Duration = Duration::from_secs(2);
    const TIMEOUT: Option<Duration> = Some(Duration::from_secs(10));

    fn runs_in(phase: &MysqldLifecycleState) -> bool {
        use MysqldLifecycleState::{Primary, Replica};
        matches!(phase, Primary { .. } | Replica)
    }

    async fn run(&mut self, mut run: CheckRun<'_, N, H>) -> CheckResult {
        let statements = run.server.variables.get(VARIABLE).unwrap_or_default();
        if statements.is_empty() {
            self.aborted.get_or_insert(0);
            run.close_session();
        } else {
            let aborted = run.session().await?.aborted_logins().await?;
            if aborted > self.aborted.replace(aborted).unwrap_or(aborted) {
                self.failure = Some((statements.clone(), Instant::now()));
            }
        }
        self.failure
            .take_if(|(failed, at)| *failed != statements || at.elapsed() > REPORT_DURATION);
        let text = self.failure.as_ref().map(|_| WARNING.to_owned());
        let warnings = &run.context.shared.warnings;
        warnings.set_about(WarningKind::LoginsRefused, VARIABLE, text);
        Ok(())
    }
}
