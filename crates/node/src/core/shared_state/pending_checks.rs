//! Tracks the tables that still need a consistency check because each server computed their values
//! independently, for example in `ALTER TABLE ... ADD id INT AUTO_INCREMENT` (protocol 4.11).
//!
//! Every node has a copy of this state and persists it, so the checks continue after a failover or
//! a restart.

mod checkpoint;

use std::collections::{BTreeMap, BTreeSet};

use quorate_binlog::NondeterministicChanges;
use quorate_mysqld::PossiblyDivergedTables;
use quorate_types::{Epoch, Gtid, GtidSet, LogIndex, NodeId};
use serde::{Deserialize, Serialize};

pub(crate) use self::checkpoint::{ConsistencyCheckCheckpoint, ConsistencyCheckCursor};

/// Tables whose values this node's server recomputed while catching up with the log. The other
/// servers may have passed their consistency check for the same statements long ago.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TablesToVerifyAfterCatchUp {
    /// A unique id that distinguishes this recomputation from earlier ones on the same node.
    pub(crate) number: String,
    pub(crate) suspects: PossiblyDivergedTables,
}

/// One node's record of the consistency checks that are still pending.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PendingConsistencyChecks {
    /// Suspect tables found in the log or in proposals, which the checker has not picked up yet.
    new_suspects: PossiblyDivergedTables,
    /// Whether tables were renamed or moved to another schema since the last `take_new`.
    tables_moved: bool,
    /// The epoch of the latest proposal, and the proposed transactions that made tables suspect.
    /// The primary's mysqld can list those tables only after it has executed these transactions.
    proposed: (Option<Epoch>, GtidSet),
    /// Suspect tables that are not yet known to match the primary on every server.
    unresolved: PossiblyDivergedTables,
    /// The nodes on which the unresolved tables are not yet known to match.
    unresolved_nodes: BTreeSet<NodeId>,
    /// The node to check first, because a switchover to it is waiting for the result.
    pub(crate) priority_node: Option<NodeId>,
    /// Whether a switchover to any node is waiting.
    pub(crate) is_switchover_waiting: bool,
    /// The time since which this primary may have had writes without the binlog, in Unix seconds. `None` once the
    /// checkpoint has their tables.
    pub(crate) unlogged_since_s: Option<u64>,
    /// Whether the node has also stopped a writer, or found new GTIDs, since those comparisons began.
    pub(crate) is_unlogged_write_likely: bool,
    /// Whether a replica is marked. A mark names a table, whose rows a rename can move to another name.
    pub(crate) has_marks: bool,
    /// The log index up to which accepted transactions were scanned for suspect tables. `None`
    /// before the first scan.
    scanned_to: Option<LogIndex>,
    /// The tables that this node's server recomputes while it catches up as a replica.
    pub(crate) late: Option<TablesToVerifyAfterCatchUp>,
    /// The number of late recomputations since this process started, used to make their ids unique.
    late_sequence: u64,
    /// For each node, the id of its late recomputation that is known to match the primary.
    compared: BTreeMap<u64, String>,
    /// Written by the primary's background check, and copied by the other nodes.
    pub(crate) checkpoint: ConsistencyCheckCheckpoint,
}

/// The part of the pending checks that is sent to other nodes and persisted across restarts. The
/// field names are those of the state file, and of the JSON that older nodes read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ConsistencyChecksSnapshot {
    pub(crate) open: PossiblyDivergedTables,
    pub(crate) looked_to: Option<u64>,
    pub(crate) late: Option<TablesToVerifyAfterCatchUp>,
    pub(crate) compared: BTreeMap<u64, String>,
    pub(crate) checkpoint: ConsistencyCheckCheckpoint,
}

impl PendingConsistencyChecks {
    /// Records the suspect tables of a proposed transaction. Must be called before the transaction
    /// can be accepted, so that no accepted transaction is missed.
    pub(crate) fn on_proposal(
        &mut self,
        epoch: Epoch,
        gtid: Gtid,
        recomputed: &NondeterministicChanges,
    ) {
        if self.proposed.0 != Some(epoch) {
            // Proposals of earlier epochs may never have been accepted.
            self.proposed = (Some(epoch), GtidSet::default());
        }
        self.proposed.1.insert(gtid);
        self.record(recomputed);
    }

    pub(crate) fn record(&mut self, recomputed: &NondeterministicChanges) {
        let mut known = self.unresolved.clone();
        known.merge(&self.new_suspects);
        // DDL on a table that is already suspect gives the table this statement's timestamp, so it
        // must stay suspect even if the statement itself recomputes no rows.
        let rows = recomputed.rows_may_differ || known.rows_since_s.is_some();
        let mut new = PossiblyDivergedTables {
            rows_since_s: recomputed.ddl_time_s.filter(|_| rows),
            definitions_since_s: recomputed.ddl_time_s,
            schemas: recomputed.written_schemas.clone(),
            ..PossiblyDivergedTables::default()
        };
        let is_suspect = |schema: &String| known.schemas.contains(schema) || schema.is_empty();
        let suspect_moved = self.has_marks
            || !known.tables.is_empty()
            || !known.schemas.is_empty() && recomputed.moved_schemas.iter().any(is_suspect);
        if suspect_moved || recomputed.partition_exchanged && known.rows_since_s.is_some() {
            new.schemas.extend(recomputed.moved_schemas.iter().cloned());
        }
        self.new_suspects.merge(&new);
        self.tables_moved |= !recomputed.moved_schemas.is_empty();
    }

    pub(crate) fn add_suspects(&mut self, suspects: &PossiblyDivergedTables) {
        self.new_suspects.merge(suspects);
    }

    /// Marks all tables as suspect. Used when log entries were purged before they were scanned.
    pub(crate) fn suspect_all(&mut self) {
        self.new_suspects.schemas.insert(String::new());
    }

    /// Returns the suspect tables found since the last call, if any.
    pub(crate) fn take_new(&mut self) -> Option<PossiblyDivergedTables> {
        self.tables_moved = false;
        let new = std::mem::take(&mut self.new_suspects);
        // Keep the new suspects as unresolved until a check shows which nodes differ.
        self.unresolved.merge(&new);
        (!new.is_empty()).then_some(new)
    }

    /// Returns whether tables were renamed or moved since the last `take_new`, in which case a
    /// check by table name may have compared the wrong tables.
    pub(crate) fn tables_moved(&self) -> bool {
        self.tables_moved
    }

    pub(crate) fn proposed(&self) -> &GtidSet {
        &self.proposed.1
    }

    /// Replaces the unresolved tables and the nodes on which they may differ.
    pub(crate) fn set_unresolved(
        &mut self,
        unresolved: PossiblyDivergedTables,
        unresolved_nodes: BTreeSet<NodeId>,
    ) {
        (self.unresolved, self.unresolved_nodes) = (unresolved, unresolved_nodes);
        if self.unresolved.is_empty() && self.new_suspects.is_empty() {
            self.proposed.1 = GtidSet::default();
        }
    }

    pub(crate) fn unresolved(&self) -> &PossiblyDivergedTables {
        &self.unresolved
    }

    /// Returns whether a pending check may still find that the rows on `node` differ from the
    /// primary's.
    pub(crate) fn may_affect(&self, node: NodeId) -> bool {
        !self.new_suspects.is_empty() || self.unresolved_nodes.contains(&node)
    }

    /// Returns whether tables that may have been written without the binlog have yet to be compared.
    pub(crate) fn awaits_unlogged_check(&self) -> bool {
        self.unlogged_since_s.is_some() || !self.checkpoint.unlogged.is_empty()
    }

    pub(crate) fn scanned_to(&self) -> Option<LogIndex> {
        self.scanned_to
    }

    pub(crate) fn set_scanned_to(&mut self, index: LogIndex) {
        self.scanned_to = self.scanned_to.max(Some(index));
    }

    pub(crate) fn snapshot(&self) -> ConsistencyChecksSnapshot {
        let mut unresolved = self.unresolved.clone();
        unresolved.merge(&self.new_suspects);
        ConsistencyChecksSnapshot {
            open: unresolved,
            looked_to: self.scanned_to.map(|index| index.0),
            late: self.late.clone(),
            compared: self.compared.clone(),
            checkpoint: self.checkpoint.clone(),
        }
    }

    /// Restores the state from this node's state file.
    pub(crate) fn load(&mut self, mut snapshot: ConsistencyChecksSnapshot) {
        self.late = snapshot.late.take();
        self.apply_snapshot(snapshot, None);
    }

    /// Adopts the state that the primary published. `local_node` is this node's id. Newly found suspects
    /// are kept, because this node may become the next primary.
    pub(crate) fn apply_snapshot(
        &mut self,
        snapshot: ConsistencyChecksSnapshot,
        local_node: Option<NodeId>,
    ) {
        self.unresolved = snapshot.open;
        self.checkpoint = snapshot.checkpoint;
        self.scanned_to = snapshot.looked_to.map(LogIndex);
        let compared = local_node.and_then(|local_node| snapshot.compared.get(&local_node.0));
        if let Some(late) = &self.late
            && compared == Some(&late.number)
        {
            self.late = None;
        }
    }

    /// Records that this node's server is about to recompute `suspects`. `run_id` uniquely
    /// identifies this run of the process.
    pub(crate) fn add_late(&mut self, run_id: &str, suspects: &PossiblyDivergedTables) {
        self.late_sequence += 1;
        let late = self.late.get_or_insert_default();
        late.number = format!("{run_id}-{}", self.late_sequence);
        late.suspects.merge(suspects);
    }

    /// Resets the results when this node becomes the primary. From now on the other servers are
    /// compared with this one.
    pub(crate) fn begin_epoch(&mut self) {
        self.compared.clear();
        if let Some(late) = self.late.take() {
            self.unresolved.merge(&late.suspects);
        }
    }

    pub(crate) fn is_compared(&self, node: NodeId, late: &TablesToVerifyAfterCatchUp) -> bool {
        self.compared.get(&node.0) == Some(&late.number)
    }

    pub(crate) fn set_compared(&mut self, node: NodeId, late: TablesToVerifyAfterCatchUp) {
        self.compared.insert(node.0, late.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(change: impl FnOnce(&mut NondeterministicChanges)) -> NondeterministicChanges {
        let mut found = NondeterministicChanges::default();
        change(&mut found);
        found
    }

    fn defined(second: u32, rows: bool) -> NondeterministicChanges {
        found(|found| (found.ddl_time_s, found.rows_may_differ) = (Some(second), rows))
    }

    fn names(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn redefined_table_stays_suspect_with_any_timestamp() {
        let mut checks = PendingConsistencyChecks::default();
        checks.record(&defined(500, false));
        assert_eq!(checks.snapshot().open.rows_since_s, None);
        checks.record(&defined(600, true));
        // An older timestamp, as set by a tool that replays a binlog.
        checks.record(&defined(100, false));
        assert_eq!(checks.snapshot().open.rows_since_s, Some(100));
        checks.take_new();
        checks.record(&defined(900, false));
        assert_eq!(
            checks.take_new().expect("new suspects").rows_since_s,
            Some(900)
        );
    }

    #[test]
    fn tracks_only_written_tables_across_schema_moves() {
        let moved = |names_: &[&str]| found(|found| found.moved_schemas = names(names_));
        let mut checks = PendingConsistencyChecks::default();
        checks.record(&moved(&["a", "b"]));
        assert!(checks.snapshot().open.is_empty() && checks.tables_moved());
        checks.record(&found(|found| found.written_schemas = names(&["a"])));
        checks.record(&moved(&["x", "y"]));
        assert_eq!(checks.snapshot().open.schemas, names(&["a"]));
        checks.take_new();
        checks.record(&moved(&["a", "b"]));
        assert_eq!(checks.snapshot().open.schemas, names(&["a", "b"]));
    }

    #[test]
    fn tracks_rows_exchanged_into_older_table() {
        let exchange = found(|found| {
            (found.moved_schemas, found.partition_exchanged) = (names(&["app"]), true);
        });
        let mut checks = PendingConsistencyChecks::default();
        checks.record(&exchange);
        assert!(checks.snapshot().open.is_empty());
        checks.record(&defined(5, true));
        checks.record(&exchange);
        assert_eq!(checks.snapshot().open.schemas, names(&["app"]));
    }

    #[test]
    fn snapshot_survives_failover_and_restart() {
        let mut checks = PendingConsistencyChecks::default();
        checks.record(&defined(5, true));
        checks.set_scanned_to(LogIndex(17));
        checks.checkpoint.position = Some(ConsistencyCheckCursor {
            after: vec!["37".to_owned()],
            ..ConsistencyCheckCursor::default()
        });
        let json = serde_json::to_string(&checks.snapshot())
            .expect("the snapshot is serializable as JSON");
        let mut next = PendingConsistencyChecks::default();
        next.apply_snapshot(
            serde_json::from_str(&json).expect("the snapshot round-trips"),
            None,
        );
        assert_eq!(next.snapshot(), checks.snapshot());
        assert_eq!(next.scanned_to(), Some(LogIndex(17)));
        // Unknown fields from a newer version are ignored.
        let more = r#"{"open": {"rows_since_s": 5, "other": 1}, "more": []}"#;
        assert!(serde_json::from_str::<ConsistencyChecksSnapshot>(more).is_ok());
    }

    #[test]
    fn late_recomputation_is_pending_until_same_id_is_checked() {
        let node = NodeId(3);
        let suspects = PossiblyDivergedTables {
            rows_since_s: Some(5),
            ..PossiblyDivergedTables::default()
        };
        let (mut replica, mut primary) = (
            PendingConsistencyChecks::default(),
            PendingConsistencyChecks::default(),
        );
        let reported = |replica: &PendingConsistencyChecks| replica.late.clone();
        assert_eq!(reported(&replica), None);
        replica.add_late("a-1", &suspects);
        let first = reported(&replica).expect("a late recomputation is reported");
        assert_eq!(first.suspects, suspects);

        // mysqld restarts while the first recomputation is being checked, and then the node
        // restarts.
        replica.add_late("a-1", &suspects);
        primary.set_compared(node, first);
        replica.apply_snapshot(primary.snapshot(), Some(node));
        let second = reported(&replica).expect("the second recomputation is still pending");
        assert!(!primary.is_compared(node, &second));
        let mut restarted = PendingConsistencyChecks::default();
        restarted.load(replica.snapshot());
        assert_eq!(reported(&restarted), Some(second.clone()));

        primary.set_compared(node, second);
        restarted.apply_snapshot(primary.snapshot(), Some(node));
        assert_eq!(reported(&restarted), None);

        // If the replica is promoted instead, all other servers may differ from it.
        replica.begin_epoch();
        assert_eq!(
            (reported(&replica), replica.unresolved()),
            (None, &suspects)
        );
    }
}
