//! Checks that scheduled events stay enabled or disabled through the faults of a round.
//!
//! The schema snapshots cannot show this, because replicas disable all events and the random events expire.

use quorate_tests::{SqlClient, SqlError};

/// Two events that never run. One is enabled and one is disabled, and they swap in each round.
pub(crate) struct DormantEvents {
    enabled: &'static str,
    disabled: &'static str,
}

impl DormantEvents {
    pub(crate) fn for_round(round: u64) -> Self {
        let (enabled, disabled) = match round % 2 {
            0 => ("even", "odd"),
            _ => ("odd", "even"),
        };
        Self { enabled, disabled }
    }

    pub(crate) async fn set_states(&self, root: &mut SqlClient) -> Result<(), SqlError> {
        root.run("CREATE DATABASE IF NOT EXISTS dormant").await?;
        for (name, state) in [(self.enabled, "ENABLE"), (self.disabled, "DISABLE")] {
            let schedule = "EVERY 1 DAY STARTS '2037-01-01 00:00:00'";
            root.run(&format!(
                "CREATE EVENT IF NOT EXISTS dormant.{name} ON SCHEDULE {schedule} DO DO 0"
            ))
            .await?;
            root.run(&format!("ALTER EVENT dormant.{name} {state}"))
                .await?;
        }
        Ok(())
    }

    /// Fails unless the primary has the expected states. A new primary may need a moment to restore them.
    pub(crate) async fn check(&self, root: &mut SqlClient) -> Result<(), SqlError> {
        let list = "SELECT event_name FROM information_schema.events \
                    WHERE event_schema = 'dormant' AND status = 'ENABLED'";
        let enabled = root.rows(list).await?.concat();
        match enabled == [self.enabled] {
            true => Ok(()),
            false => Err(SqlError::Unknown(format!(
                "only the event dormant.{} must be enabled, but these are: {enabled:?}",
                self.enabled
            ))),
        }
    }
}
