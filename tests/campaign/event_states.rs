//! Checks that scheduled events stay enabled or disabled through the faults of a round.
//!
//! The schema snapshots cannot show this, because replicas disable all events and the random events expire.

use quorate_tests::{Cluster, SqlClient, SqlError, messages};

/// Two events that never run. One is enabled and one is disabled, and they swap in each round.
pub(crate) struct DormantEvents {
    enabled: &'static str,
    disabled: &'static str,
    promotions_without_record: usize,
}

impl DormantEvents {
    pub(crate) fn for_round(round: u64, cluster: &Cluster) -> Self {
        let (enabled, disabled) = match round % 2 {
            0 => ("even", "odd"),
            _ => ("odd", "even"),
        };
        Self {
            enabled,
            disabled,
            promotions_without_record: count_promotions_without_record(cluster),
        }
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
    pub(crate) async fn check(
        &self,
        root: &mut SqlClient,
        cluster: &Cluster,
    ) -> Result<(), SqlError> {
        let list = "SELECT event_name FROM information_schema.events \
                    WHERE event_schema = 'dormant' AND status = 'ENABLED'";
        let enabled = root.rows(list).await?.concat();
        // A primary that has no record of the states enables all events, and reports that.
        let may_enable_all =
            count_promotions_without_record(cluster) > self.promotions_without_record;
        match enabled == [self.enabled] || may_enable_all && enabled.len() == 2 {
            true => Ok(()),
            false => Err(SqlError::Unknown(format!(
                "only the event dormant.{} must be enabled, but these are: {enabled:?}",
                self.enabled
            ))),
        }
    }
}

fn count_promotions_without_record(cluster: &Cluster) -> usize {
    let counts = cluster.nodes.values().map(|node| {
        let log = std::fs::read(node.log()).expect("failed to read the node's log file");
        String::from_utf8_lossy(&log)
            .matches(messages::NO_EVENT_RECORD)
            .count()
    });
    counts.sum()
}
