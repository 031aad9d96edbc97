//! Returns a server to service once an operator has had its errant transactions accepted (protocol
//! 4.10).

use std::time::Duration;

use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_role::{MysqldLifecycleState, RoleInput};

use crate::core::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};
use crate::core::server::errant::{INSPECT_TIMEOUT, LocalErrantGtidHandler};

impl<N: Net, H: Host> PeriodicCheck<N, H> for LocalErrantGtidHandler {
    const NAME: &'static str = "accepted errant transactions";
    const INTERVAL: Duration = Duration::from_millis(500);
    const TIMEOUT: Option<Duration> = Some(INSPECT_TIMEOUT);

    fn runs_in(phase: &MysqldLifecycleState) -> bool {
        matches!(phase, MysqldLifecycleState::MustClone { .. })
    }

    async fn run(&mut self, run: CheckRun<'_, N, H>) -> CheckResult {
        if self.ineligible_reason().is_some() {
            return Ok(());
        }
        let executed = run.server.session().await?.gtid_executed().await?;
        let accepted = run.context.accepted();
        // Check again, because a clone may have started meanwhile, which makes `executed`
        // irrelevant.
        if self.ineligible_reason().is_none() && accepted.contains_set(&executed) {
            run.context.notify_control(RoleInput::ErrantAccepted).await;
        }
        Ok(())
    }
}
