//! The result of `quorate drill`, as text and as JSON.

use std::fmt::Write as _;
use std::time::Duration;

use serde::Serialize;

use super::FaultKind;
use crate::machine::heartbeat::HeartbeatSummary;

/// The injected failure and its impact.
#[derive(Serialize)]
pub(super) struct FailoverDrillReport {
    pub(super) node: u64,
    /// The node's role before the failure.
    pub(super) role: String,
    pub(super) fault: FaultKind,
    pub(super) fault_duration_ms: u64,
    /// Whether something other than the drill, such as a service manager, restarted the node.
    pub(super) restarted_externally: bool,
    #[serde(flatten)]
    pub(super) heartbeats: HeartbeatSummary,
    /// Time from the end of the failure until the node was healthy. `None` if it did not recover.
    pub(super) recovery_ms: Option<u64>,
}

impl FailoverDrillReport {
    pub(super) fn format(&self) -> String {
        let seconds = |ms| Duration::from_millis(ms).as_secs_f64();
        let Self {
            node,
            role,
            heartbeats,
            ..
        } = self;
        let verb = self.fault.past_participle();
        let duration = match self.restarted_externally {
            true => "and restarted by its service manager".to_owned(),
            false => format!("for {:.1} s", seconds(self.fault_duration_ms)),
        };
        let last_error = match &heartbeats.last_client_error {
            Some(error) => format!(", last error: {error}"),
            None => String::new(),
        };
        let mut text = format!(
            "Node {node}, a {role}, was {verb} {duration}.\n\
             Longest write outage  {:.2} s\n\
             Client errors         {}{last_error}\n\
             Commits acknowledged  {}, lost {}\n",
            seconds(heartbeats.longest_write_outage_ms),
            heartbeats.client_errors,
            heartbeats.commits_acknowledged,
            heartbeats.commits_lost
        );
        if let Some(ms) = self.recovery_ms {
            let _ = writeln!(text, "Time until healthy    {:.1} s", seconds(ms));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn report_as_text_and_json() {
        let report = FailoverDrillReport {
            node: 1,
            role: "primary".to_owned(),
            fault: FaultKind::Hang,
            fault_duration_ms: 10_020,
            restarted_externally: false,
            heartbeats: HeartbeatSummary {
                longest_write_outage_ms: 730,
                client_errors: 1,
                last_client_error: Some("gone".to_owned()),
                commits_acknowledged: 512,
                commits_lost: 0,
            },
            recovery_ms: Some(4200),
        };
        let expected = "Node 1, a primary, was frozen for 10.0 s.\n\
             Longest write outage  0.73 s\n\
             Client errors         1, last error: gone\n\
             Commits acknowledged  512, lost 0\n\
             Time until healthy    4.2 s\n";
        assert_eq!(report.format(), expected);
        let expected = json!({
            "node": 1, "role": "primary", "fault": "hang", "fault_duration_ms": 10_020,
            "restarted_externally": false, "longest_write_outage_ms": 730,
            "client_errors": 1, "last_client_error": "gone",
            "commits_acknowledged": 512, "commits_lost": 0, "recovery_ms": 4200,
        });
        assert_eq!(json!(report), expected);
    }
}
