//! The round of gray faults, which slow, freeze and fill disks or drop only large packets.

use quorate_tests::{CommitMonitor, GrayFault};

use crate::checks::Violation;
use crate::clones::{CloneAudit, CloneCauses};
use crate::recovery::check_logs_for_bugs;
use crate::round_plan::pick;
use crate::runner::ChaosTest;

const FAULTS_PER_ROUND: usize = 3;

impl ChaosTest {
    pub(crate) async fn run_gray_round(&mut self) -> Result<(), Violation> {
        let number = self.rounds + 1;
        self.faults.log(&format!("round {number}: Gray faults"));
        self.retry_on_port(async |sql| sql.run(CommitMonitor::CREATE_TABLE).await)
            .await?;
        let audit = CloneAudit::begin(&self.cluster);
        for _ in 0..FAULTS_PER_ROUND {
            let fault = pick(&mut self.faults.random, &GrayFault::ALL);
            self.faults.log(&format!("{fault:?}"));
            let result = fault.check(&self.cluster).await;
            let elapsed = result.map_err(|reason| Violation(format!("{fault:?}: {reason}")))?;
            self.faults
                .log(&format!("fault ended; recovery took {elapsed:.1?}"));
            self.cluster.wait_until_healthy(self.recovery_timeout).await;
        }
        check_logs_for_bugs(&self.cluster)?;
        self.explained_clones += audit.check(&self.cluster, &CloneCauses::default())?;
        self.rounds += 1;
        self.faults.log(&format!("round {number} passed"));
        Ok(())
    }
}
