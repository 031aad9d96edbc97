//! The results of a restore that `quorate restore` and `quorate backup verify` report.

use chrono::{DateTime, Utc};
use quorate_mysqld::TIME_ZONE_KEY;
use serde::Serialize;

use super::compare::ChecksumComparison;
use super::plan::RestorePlan;
use super::server::RestoreResult;

/// A description of the data that a restore produced.
#[derive(Debug, Serialize)]
pub(crate) struct RestoredDataSummary {
    gtid_set: String,
    /// Number of transactions applied from the archive, excluding those already in the backup.
    applied_transactions: u64,
    last_transaction: Option<LastRestoredTransaction>,
    pub(crate) tables: ChecksumComparison,
    /// Startup options that the servers of the new cluster need, as `name=value`.
    pub(crate) mysqld_options: Vec<String>,
    /// The scheduled events that stay disabled because their status is unknown.
    pub(crate) unknown_events: Vec<String>,
    #[serde(skip)]
    pub(super) system_time_zone: Option<String>,
}

/// The last transaction that a restore took from the archive.
#[derive(Debug, Serialize)]
struct LastRestoredTransaction {
    gtid: String,
    committed_at: DateTime<Utc>,
}

impl RestoredDataSummary {
    pub(super) fn new(plan: &RestorePlan, result: RestoreResult) -> Self {
        let last = plan.last_transaction;
        Self {
            system_time_zone: result.settings.get(TIME_ZONE_KEY).cloned(),
            gtid_set: result.executed.to_string(),
            applied_transactions: result.transactions,
            last_transaction: last.map(|(gtid, committed_at)| LastRestoredTransaction {
                gtid: gtid.to_string(),
                committed_at,
            }),
            tables: result.comparison,
            mysqld_options: result.options,
            unknown_events: result.unknown_events,
        }
    }

    #[cfg(test)]
    pub(crate) fn example() -> Self {
        use crate::store::testing::{gtid, set};
        Self {
            gtid_set: set("1-8").to_string(),
            applied_transactions: 3,
            system_time_zone: None,
            last_transaction: Some(LastRestoredTransaction {
                gtid: gtid(8).to_string(),
                committed_at: DateTime::UNIX_EPOCH,
            }),
            tables: ChecksumComparison {
                matching: 4,
                mismatches: vec![super::compare::TableMismatch {
                    table: "app.t".to_owned(),
                    expected: "2 rows".to_owned(),
                    actual: None,
                }],
                inconclusive: 1,
            },
            mysqld_options: vec!["ngram_token_size=3".to_owned()],
            unknown_events: vec!["`app`.`e`".to_owned()],
        }
    }
}

/// The error of a restore whose backup or archive files are missing or corrupt.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot restore because files are missing or corrupt; nothing was written:\n  {}{}",
    .problems.join("\n  "),
    .advice.as_ref().map(|advice| format!("\n{advice}")).unwrap_or_default()
)]
pub(crate) struct DamagedFilesError {
    /// One message for each missing or corrupt file.
    pub(crate) problems: Vec<String>,
    /// Advice that names the latest restore target which avoids the first bad file.
    pub(crate) advice: Option<String>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn json_fields_are_stable() {
        let expected = json!({
            "gtid_set": "30b06607-e52b-11f1-b1db-02fc00000001:1-8",
            "applied_transactions": 3,
            "last_transaction": {
                "gtid": "30b06607-e52b-11f1-b1db-02fc00000001:8",
                "committed_at": "1970-01-01T00:00:00Z",
            },
            "tables": {
                "matching": 4,
                "mismatches": [{"table": "app.t", "expected": "2 rows", "actual": null}],
                "inconclusive": 1,
            },
            "mysqld_options": ["ngram_token_size=3"],
            "unknown_events": ["`app`.`e`"],
        });
        assert_eq!(json!(RestoredDataSummary::example()), expected);
    }
}
