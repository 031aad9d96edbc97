//! The JSON documents of the `quorate follow` commands.

use quorate_types::GtidSet;
use serde::Serialize;

use super::lag_trend::CatchUpOutcome;
use super::state::GtidAndReplicationStatus;

/// Identifies the source or the follower in a report.
#[derive(Clone, Debug, Serialize)]
pub(super) struct ReplicationEndpointLabel {
    /// The path of the TOML file that describes the side.
    pub(super) file: String,
    /// `server` or `cluster`.
    pub(super) kind: &'static str,
}

/// The result of `quorate follow status`.
#[derive(Debug, Serialize)]
pub(super) struct ReplicationStatusReport {
    pub(super) source: ReplicationEndpointStatus,
    pub(super) follower: ReplicationEndpointStatus,
    pub(super) lag_transactions: u64,
    /// Transactions of the follower that the source does not have.
    pub(super) errant_gtid_set: String,
    /// Whether the follower is receiving transactions.
    pub(super) receiving: bool,
    /// The follower's replication error.
    pub(super) error: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct ReplicationEndpointStatus {
    #[serde(flatten)]
    side: ReplicationEndpointLabel,
    pub(super) accepts_writes: bool,
    pub(super) follows_source: bool,
    gtid_set: String,
}

impl ReplicationStatusReport {
    pub(super) fn new(
        (source, source_state): (ReplicationEndpointLabel, GtidAndReplicationStatus),
        (follower, follower_state): (ReplicationEndpointLabel, GtidAndReplicationStatus),
        errant: &GtidSet,
    ) -> Self {
        let status = |side, state: &GtidAndReplicationStatus| ReplicationEndpointStatus {
            side,
            accepts_writes: state.accepts_writes,
            follows_source: state.replication.is_some(),
            gtid_set: state.executed.to_string(),
        };
        let missing = source_state.executed.difference(&follower_state.executed);
        let replication = follower_state.replication.clone().unwrap_or_default();
        Self {
            source: status(source, &source_state),
            follower: status(follower, &follower_state),
            lag_transactions: missing.count(),
            errant_gtid_set: errant.to_string(),
            receiving: replication.is_receiving,
            error: Some(replication.error).filter(|error| !error.is_empty()),
        }
    }
}

/// The result of `quorate follow start`.
#[derive(Debug, Serialize)]
pub(super) struct StartReplicationReport {
    pub(super) source: ReplicationEndpointLabel,
    pub(super) follower: ReplicationEndpointLabel,
    pub(super) duration_ms: u64,
}

/// The result of `quorate follow copy`.
#[derive(Debug, Serialize)]
pub(super) struct InitialDataCopyReport {
    #[serde(flatten)]
    pub(super) copied: InitialCopySummary,
    /// Whether the follower is replicating and has caught up. A new cluster is not running yet.
    pub(super) following: bool,
    pub(super) duration_ms: u64,
}

/// The contents of an initial copy.
#[derive(Debug, Serialize)]
pub(super) struct InitialCopySummary {
    pub(super) copied_rows: u64,
    /// The rows that the follower already had from an interrupted copy.
    pub(super) reused_rows: u64,
    /// The total size of the `INSERT` statements.
    pub(super) size_bytes: u64,
    pub(super) gtid_set: String,
    pub(super) notes: Vec<String>,
}

/// The result of `quorate follow skip`.
#[derive(Debug, Serialize)]
pub(super) struct SkippedTransactionReport {
    pub(super) gtid: String,
    /// The replication error that the transaction had caused.
    pub(super) skipped_error: String,
}

/// The result of `quorate follow switch`, once the writes have been switched.
#[derive(Debug, Serialize)]
pub(super) struct WriteSwitchoverReport {
    pub(super) from: ReplicationEndpointLabel,
    pub(super) to: ReplicationEndpointLabel,
    /// `None` if the writes had been switched before the command ran.
    pub(super) pause_ms: Option<u64>,
    /// `None` if the command compared no data.
    pub(super) comparison: Option<DataComparisonReport>,
    pub(super) reverse_replication: ReverseReplicationStatus,
    pub(super) duration_ms: u64,
}

/// The extent of a comparison that found no difference.
#[derive(Debug, Default, Serialize)]
pub(super) struct DataComparisonReport {
    pub(super) tables: usize,
    /// Tables that changed after their comparison, and were too large to compare during the pause.
    pub(super) not_rechecked: Vec<String>,
}

/// The state of replication from the side that now accepts writes to the former source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ReverseReplicationStatus {
    #[default]
    NotRequested,
    NotStarted,
    /// Replication was started, but its lag did not shrink, or the wait for it failed or was
    /// interrupted.
    Started,
    CaughtUp,
}

impl From<CatchUpOutcome> for ReverseReplicationStatus {
    fn from(outcome: CatchUpOutcome) -> Self {
        match outcome {
            CatchUpOutcome::CaughtUp => Self::CaughtUp,
            CatchUpOutcome::Lagging(_) => Self::Started,
        }
    }
}

/// The result of `quorate follow take-over`.
#[derive(Debug, Default, Serialize)]
pub(super) struct ForcedPromotionReport {
    pub(super) promoted: bool,
    /// `None` if the follower had been promoted before the command ran.
    pub(super) possible_loss: Option<ForcedPromotionDataLoss>,
    /// Whether the command made the former source read-only.
    pub(super) source_stopped: bool,
    pub(super) reverse_replication: ReverseReplicationStatus,
}

/// The transactions that a take-over keeps and loses.
#[derive(Debug, Serialize)]
pub(super) struct ForcedPromotionDataLoss {
    pub(super) executed_gtid_set: String,
    /// Transactions that the source is known to have committed, and that the follower is missing.
    pub(super) missing_gtid_set: String,
    pub(super) missing_transactions: u64,
    /// Explains whether the source may have committed further, unknown transactions.
    pub(super) warning: String,
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::follow::state::ReplicationStatus;
    use crate::follow::testing::set;

    fn side(kind: &'static str) -> ReplicationEndpointLabel {
        let file = format!("{kind}.toml");
        ReplicationEndpointLabel { file, kind }
    }

    fn side_json(kind: &str) -> Value {
        json!({"file": format!("{kind}.toml"), "kind": kind})
    }

    #[test]
    fn status_json_fields_are_stable() {
        let source = GtidAndReplicationStatus {
            executed: set("1-9"),
            accepts_writes: true,
            replication: None,
        };
        let follower = GtidAndReplicationStatus {
            executed: set("1-5"),
            accepts_writes: false,
            replication: Some(ReplicationStatus {
                is_receiving: true,
                ..ReplicationStatus::default()
            }),
        };
        let report = ReplicationStatusReport::new(
            (side("server"), source),
            (side("cluster"), follower),
            &GtidSet::new(),
        );
        let expected = json!({
            "source": {
                "file": "server.toml",
                "kind": "server",
                "accepts_writes": true,
                "follows_source": false,
                "gtid_set": set("1-9").to_string(),
            },
            "follower": {
                "file": "cluster.toml",
                "kind": "cluster",
                "accepts_writes": false,
                "follows_source": true,
                "gtid_set": set("1-5").to_string(),
            },
            "lag_transactions": 4,
            "errant_gtid_set": "",
            "receiving": true,
            "error": null,
        });
        assert_eq!(json!(report), expected);
    }

    #[test]
    fn start_copy_and_skip_json_fields_are_stable() {
        let start = StartReplicationReport {
            source: side("server"),
            follower: side("cluster"),
            duration_ms: 7,
        };
        let expected = json!({
            "source": side_json("server"),
            "follower": side_json("cluster"),
            "duration_ms": 7,
        });
        assert_eq!(json!(start), expected);

        let copy = InitialDataCopyReport {
            copied: InitialCopySummary {
                copied_rows: 10,
                reused_rows: 3,
                size_bytes: 200,
                gtid_set: "u:1-5".to_owned(),
                notes: vec!["a note".to_owned()],
            },
            following: false,
            duration_ms: 7,
        };
        let expected = json!({
            "copied_rows": 10,
            "reused_rows": 3,
            "size_bytes": 200,
            "gtid_set": "u:1-5",
            "notes": ["a note"],
            "following": false,
            "duration_ms": 7,
        });
        assert_eq!(json!(copy), expected);

        let skip = SkippedTransactionReport {
            gtid: "u:6".to_owned(),
            skipped_error: "syntax error".to_owned(),
        };
        let expected = json!({"gtid": "u:6", "skipped_error": "syntax error"});
        assert_eq!(json!(skip), expected);
    }

    #[test]
    fn switch_and_take_over_json_fields_are_stable() {
        use ReverseReplicationStatus::{CaughtUp, NotRequested, NotStarted, Started};
        assert_eq!(
            json!([NotRequested, NotStarted, Started, CaughtUp]),
            json!(["not_requested", "not_started", "started", "caught_up"])
        );
        let switch = WriteSwitchoverReport {
            from: side("server"),
            to: side("cluster"),
            pause_ms: Some(300),
            comparison: Some(DataComparisonReport {
                tables: 2,
                not_rechecked: vec!["app.t".to_owned()],
            }),
            reverse_replication: CaughtUp,
            duration_ms: 900,
        };
        let expected = json!({
            "from": side_json("server"),
            "to": side_json("cluster"),
            "pause_ms": 300,
            "comparison": {"tables": 2, "not_rechecked": ["app.t"]},
            "reverse_replication": "caught_up",
            "duration_ms": 900,
        });
        assert_eq!(json!(switch), expected);

        let take_over = ForcedPromotionReport {
            possible_loss: Some(ForcedPromotionDataLoss {
                executed_gtid_set: "u:1-5".to_owned(),
                missing_gtid_set: "u:6-7".to_owned(),
                missing_transactions: 2,
                warning: "a warning".to_owned(),
            }),
            ..ForcedPromotionReport::default()
        };
        let expected = json!({
            "promoted": false,
            "possible_loss": {
                "executed_gtid_set": "u:1-5",
                "missing_gtid_set": "u:6-7",
                "missing_transactions": 2,
                "warning": "a warning",
            },
            "source_stopped": false,
            "reverse_replication": "not_requested",
        });
        assert_eq!(json!(take_over), expected);
    }
}
