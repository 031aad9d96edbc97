//! The JSON documents of `quorate binlog inspect` and `quorate binlog export`.

use std::path::PathBuf;

use quorate_binlog::{BinlogTailRepairPlan, BinlogTailTransaction};
use quorate_mysqld::{BinlogFileReport, BinlogInspectionReport};
use quorate_types::GtidSet;
use serde::Serialize;

/// The result of `quorate binlog export`.
#[derive(Debug, Serialize)]
pub(super) struct BinlogExportReport {
    pub(super) path: PathBuf,
    /// The names of the binlog files, in order.
    pub(super) files: Vec<String>,
    pub(super) size_bytes: u64,
    pub(super) duration_ms: u64,
}

/// The result of `quorate binlog inspect`.
#[derive(Debug, Serialize)]
pub(super) struct BinlogInspectReport {
    /// `None` if every complete transaction is treated as accepted.
    accepted_gtid_set: Option<String>,
    files: Vec<BinlogFileSummary>,
    /// Unaccepted transactions that a repair would leave in place, because they change no rows.
    harmless_gtid_set: String,
    repair: RepairAction,
}

#[derive(Debug, Serialize)]
struct BinlogFileSummary {
    name: String,
    read_bytes: u64,
    /// `None` if the file header is damaged, as is `has_checksums`.
    mysql_version: Option<String>,
    has_checksums: Option<bool>,
    transaction_count: u64,
    gtid_set: String,
    damage: Vec<CorruptBinlogOffset>,
}

#[derive(Debug, Serialize)]
struct CorruptBinlogOffset {
    offset_bytes: u64,
    description: String,
}

/// The change that a repair would make before the server starts.
#[derive(Debug, Serialize)]
#[serde(tag = "action", rename_all = "snake_case")]
enum RepairAction {
    None,
    Discard {
        file: String,
        offset_bytes: u64,
        later_files: Vec<String>,
        transactions: Vec<DiscardedTransaction>,
    },
    Clone {
        reason: String,
    },
}

#[derive(Debug, Serialize)]
struct DiscardedTransaction {
    gtid: String,
    file: String,
    offset_bytes: u64,
    size_bytes: u64,
    description: String,
}

impl BinlogInspectReport {
    pub(super) fn new(inspection: &BinlogInspectionReport, accepted: Option<&GtidSet>) -> Self {
        let repair = match &inspection.plan {
            BinlogTailRepairPlan::NoTail => RepairAction::None,
            BinlogTailRepairPlan::Discard(tail) => RepairAction::Discard {
                file: tail.file.clone(),
                offset_bytes: tail.offset,
                later_files: tail.later_files.clone(),
                transactions: tail.transactions.iter().map(Into::into).collect(),
            },
            BinlogTailRepairPlan::Clone { reason } => RepairAction::Clone {
                reason: reason.to_string(),
            },
        };
        Self {
            accepted_gtid_set: accepted.map(GtidSet::to_string),
            files: inspection.files.iter().map(Into::into).collect(),
            harmless_gtid_set: inspection.inert.to_string(),
            repair,
        }
    }
}

impl From<&BinlogFileReport> for BinlogFileSummary {
    fn from(file: &BinlogFileReport) -> Self {
        let has_header = !file.server_version.is_empty();
        let damage = file
            .damage
            .iter()
            .map(|(offset, description)| CorruptBinlogOffset {
                offset_bytes: *offset,
                description: description.clone(),
            });
        Self {
            name: file.name.clone(),
            read_bytes: file.bytes,
            mysql_version: has_header.then(|| file.server_version.clone()),
            has_checksums: has_header.then_some(file.checksums),
            transaction_count: file.transactions,
            gtid_set: file.gtids.to_string(),
            damage: damage.collect(),
        }
    }
}

impl From<&BinlogTailTransaction> for DiscardedTransaction {
    fn from(tail: &BinlogTailTransaction) -> Self {
        let transaction = &tail.transaction;
        Self {
            gtid: transaction.gtid.to_string(),
            file: tail.file.clone(),
            offset_bytes: transaction.start,
            size_bytes: transaction.end - transaction.start,
            description: transaction.class.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_mysqld::LocalBinlogs;
    use serde_json::json;

    use super::*;
    use crate::binlog::AssumedCommittedGtids;
    use crate::store::testing::{binlog_file, gtid, set};

    #[test]
    fn inspect_json_fields_are_stable() {
        let dir = tempfile::tempdir().unwrap();
        let (bytes, ends) = binlog_file(&GtidSet::new(), 1..=3);
        std::fs::write(dir.path().join("a.index"), "./a.000001\n").unwrap();
        std::fs::write(dir.path().join("a.000001"), &bytes[..bytes.len() - 1]).unwrap();
        let binlogs = LocalBinlogs::find(dir.path()).unwrap();
        let inspection =
            quorate_mysqld::inspect(&binlogs, &AssumedCommittedGtids::Set(set("1"))).unwrap();
        let (file, BinlogTailRepairPlan::Discard(tail)) = (&inspection.files[0], &inspection.plan)
        else {
            panic!("{inspection}");
        };
        let expected = json!({
            "accepted_gtid_set": set("1").to_string(),
            "files": [{
                "name": "a.000001",
                "read_bytes": file.bytes,
                "mysql_version": "9.7.4",
                "has_checksums": true,
                "transaction_count": 2,
                "gtid_set": set("1-2").to_string(),
                "damage": [{"offset_bytes": ends[2], "description": file.damage[0].1}],
            }],
            "harmless_gtid_set": "",
            "repair": {
                "action": "discard",
                "file": "a.000001",
                "offset_bytes": ends[1],
                "later_files": [],
                "transactions": [{
                    "gtid": gtid(2).to_string(),
                    "file": "a.000001",
                    "offset_bytes": ends[1],
                    "size_bytes": ends[2] - ends[1],
                    "description": tail.transactions[0].transaction.class.to_string(),
                }],
            },
        });
        let report = BinlogInspectReport::new(&inspection, Some(&set("1")));
        assert_eq!(json!(report), expected);
        assert_eq!(json!(RepairAction::None), json!({"action": "none"}));
        let reason = "differs".to_owned();
        let expected = json!({"action": "clone", "reason": "differs"});
        assert_eq!(json!(RepairAction::Clone { reason }), expected);
    }

    #[test]
    fn export_json_fields_are_stable() {
        let report = BinlogExportReport {
            path: "out".into(),
            files: vec!["binlog.000001".to_owned()],
            size_bytes: 900,
            duration_ms: 20,
        };
        let expected = json!({
            "path": "out",
            "files": ["binlog.000001"],
            "size_bytes": 900,
            "duration_ms": 20,
        });
        assert_eq!(json!(report), expected);
    }
}
