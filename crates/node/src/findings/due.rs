//! Tracks the tables that still need a consistency check because each server computed their values
//! independently, for example in `ALTER TABLE ... ADD id INT AUTO_INCREMENT` (protocol 4.11).
//!
//! Every node has a copy of this state and persists it, so the checks continue after a failover or
//! a restart.

mod checkpoint;

use std::collections::{BTreeMap, BTreeSet};

use quorate_binlog::Recomputed;
use quorate_mysqld::Suspects;
use quorate_types::{Epoch, Gtid, GtidSet, LogIndex, NodeId, NodeView};
use serde::{Deserialize, Serialize};

pub(crate) use self::checkpoint::{Checkpoint, PassPosition};

/// The key under which the primary publishes its pending checks in the settings map. No MySQL
/// variable has this name. Other nodes and older releases look it up, so it must not change.
pub(crate) const TOLD_AS: &str = "to compare";

/// Tables whose values this node's server recomputed while catching up with the log. The other
/// servers may have passed their consistency check for the same statements long ago.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Late {
    /// A unique id that distinguishes this recomputation from earlier ones on the same node.
    number: String,
    pub(crate) suspects: Suspects,
}

impl Late {
    /// Parses the recomputation that `node` reports. Returns `None` if it has none, or runs a
    /// version that does not track them.
    pub(crate) fn told(node: &NodeView) -> Option<Self> {
        let told = serde_json::from_str(&node.computed_late);
        told.ok()
    }
}

/// One node's record of the consistency checks that are still pending.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Due {
    /// Suspect tables found in the log or in proposals, which the checker has not picked up yet.
    new: Suspects,
    /// Whether tables were renamed or moved to another schema since the last `take_new`.
    moved: bool,
    /// The epoch of the latest proposal, and the proposed transactions that made tables suspect.
    /// The primary's mysqld can list those tables only after it has executed these transactions.
    proposed: (Option<Epoch>, GtidSet),
    /// Suspect tables that are not yet known to match the primary on every server.
    open: Suspects,
    /// The nodes on which the unresolved tables are not yet known to match.
    nodes: BTreeSet<NodeId>,
    /// The node to check first, because a switchover to it is waiting for the result.
    pub(crate) wanted: Option<NodeId>,
    /// The log index up to which accepted transactions were scanned for suspect tables. `None`
    /// before the first scan.
    looked_to: Option<LogIndex>,
    /// The tables that this node's server recomputes while it catches up as a replica.
    late: Option<Late>,
    /// The number of late recomputations since this process started, used to make their ids unique.
    late_so_far: u64,
    /// For each node, the id of its late recomputation that is known to match the primary.
    compared: BTreeMap<NodeId, String>,
    /// Written by the primary's background check, and copied by the other nodes.
    pub(crate) checkpoint: Checkpoint,
}

/// The serialized form of the pending checks, which is sent to other nodes and persisted across
/// restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Kept {
    pub(crate) open: Suspects,
    looked_to: Option<u64>,
    pub(crate) late: Option<Late>,
    compared: BTreeMap<u64, String>,
    pub(crate) checkpoint: Checkpoint,
}

impl Due {
    /// Records the suspect tables of a proposed transaction. Must be called before the transaction
    /// can be accepted, so that no accepted transaction is missed.
    pub(crate) fn on_proposal(&mut self, epoch: Epoch, gtid: Gtid, found: &Recomputed) {
        if self.proposed.0 != Some(epoch) {
            // Proposals of earlier epochs may never have been accepted.
            self.proposed = (Some(epoch), GtidSet::default());
        }
        self.proposed.1.insert(gtid);
        self.note(found);
    }

    pub(crate) fn note(&mut self, found: &Recomputed) {
        let mut known = self.open.clone();
        known.merge(&self.new);
        // DDL on a table that is already suspect gives the table this statement's timestamp, so it
        // must stay suspect even if the statement itself recomputes no rows.
        let rows = found.rows || known.rows_since_s.is_some();
        let mut new = Suspects {
            rows_since_s: found.defined_s.filter(|_| rows),
            definitions_since_s: found.defined_s,
            schemas: found.written.clone(),
        };
        let has = |schema: &String| known.schemas.contains(schema) || schema.is_empty();
        let followed = !known.schemas.is_empty() && found.moved.iter().any(has);
        if followed || found.exchanged && known.rows_since_s.is_some() {
            new.schemas.extend(found.moved.iter().cloned());
        }
        self.new.merge(&new);
        self.moved |= !found.moved.is_empty();
    }

    /// Marks all tables as suspect. Used when log entries were purged before they were scanned.
    pub(crate) fn suspect_all(&mut self) {
        self.new.schemas.insert(String::new());
    }

    /// Returns the suspect tables found since the last call, if any.
    pub(crate) fn take_new(&mut self) -> Option<Suspects> {
        self.moved = false;
        let new = std::mem::take(&mut self.new);
        // Keep the new suspects as unresolved until a check shows which nodes differ.
        self.open.merge(&new);
        (!new.is_empty()).then_some(new)
    }

    /// Returns whether tables were renamed or moved since the last `take_new`, in which case a
    /// check by table name may have compared the wrong tables.
    pub(crate) fn moved(&self) -> bool {
        self.moved
    }

    pub(crate) fn proposed(&self) -> &GtidSet {
        &self.proposed.1
    }

    /// Replaces the unresolved tables and the nodes on which they may differ.
    pub(crate) fn set_open(&mut self, open: Suspects, nodes: BTreeSet<NodeId>) {
        (self.open, self.nodes) = (open, nodes);
        if self.open.is_empty() && self.new.is_empty() {
            self.proposed.1 = GtidSet::default();
        }
    }

    pub(crate) fn open(&self) -> &Suspects {
        &self.open
    }

    /// Returns whether a pending check may still find that the rows on `node` differ from the
    /// primary's.
    pub(crate) fn concerns(&self, node: NodeId) -> bool {
        !self.new.is_empty() || self.nodes.contains(&node)
    }

    pub(crate) fn looked_to(&self) -> Option<LogIndex> {
        self.looked_to
    }

    pub(crate) fn set_looked_to(&mut self, index: LogIndex) {
        self.looked_to = self.looked_to.max(Some(index));
    }

    pub(crate) fn kept(&self) -> Kept {
        let mut open = self.open.clone();
        open.merge(&self.new);
        Kept {
            open,
            looked_to: self.looked_to.map(|index| index.0),
            late: self.late.clone(),
            compared: self
                .compared
                .iter()
                .map(|(node, number)| (node.0, number.clone()))
                .collect(),
            checkpoint: self.checkpoint.clone(),
        }
    }

    /// Restores the state from this node's state file.
    pub(crate) fn load(&mut self, mut kept: Kept) {
        self.late = kept.late.take();
        self.hear(kept, None);
    }

    /// Adopts the state that the primary published. `own` is this node's id. Newly found suspects
    /// are kept, because this node may become the next primary.
    pub(crate) fn hear(&mut self, kept: Kept, own: Option<NodeId>) {
        self.open = kept.open;
        self.checkpoint = kept.checkpoint;
        self.looked_to = kept.looked_to.map(LogIndex);
        let compared = own.and_then(|own| kept.compared.get(&own.0));
        if let Some(late) = &self.late
            && compared == Some(&late.number)
        {
            self.late = None;
        }
    }

    /// Records that this node's server is about to recompute `suspects`. `start` uniquely
    /// identifies this run of the process.
    pub(crate) fn add_late(&mut self, start: &str, suspects: &Suspects) {
        self.late_so_far += 1;
        let late = self.late.get_or_insert_default();
        late.number = format!("{start}-{}", self.late_so_far);
        late.suspects.merge(suspects);
    }

    /// Clears the late recomputation, because the server's data was replaced by a clone.
    pub(crate) fn forget_late(&mut self) {
        self.late = None;
    }

    /// Returns the late recomputation as JSON for this node's status report, or an empty string if
    /// there is none.
    pub(crate) fn told_late(&self) -> String {
        let told = self.late.as_ref().map(serde_json::to_string);
        told.map_or_else(String::new, |told| told.expect("`LateRecomputation` is serializable as JSON"))
    }

    /// Resets the results when this node becomes the primary. From now on the other servers are
    /// compared with this one.
    pub(crate) fn begin_epoch(&mut self) {
        self.compared.clear();
        if let Some(late) = self.late.take() {
            self.open.merge(&late.suspects);
        }
    }

    pub(crate) fn is_compared(&self, node: NodeId, late: &Late) -> bool {
        self.compared.get(&node) == Some(&late.number)
    }

    pub(crate) fn set_compared(&mut self, late: BTreeMap<NodeId, Late>) {
        let numbers = late.into_iter().map(|(node, late)| (node, late.number));
        self.compared.extend(numbers);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(change: impl FnOnce(&mut Recomputed)) -> Recomputed {
        let mut found = Recomputed::default();
        change(&mut found);
        found
    }

    fn defined(second: u32, rows: bool) -> Recomputed {
        found(|found| (found.defined_s, found.rows) = (Some(second), rows))
    }

    fn names(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn a_suspect_table_that_is_defined_anew_stays_suspect_whatever_time_a_session_has() {
        let mut due = Due::default();
        due.note(&defined(500, false));
        assert_eq!(due.kept().open.rows_since_s, None);
        due.note(&defined(600, true));
        // An older timestamp, as set by a tool that replays a binlog.
        due.note(&defined(100, false));
        assert_eq!(due.kept().open.rows_since_s, Some(100));
        due.take_new();
        due.note(&defined(900, false));
        assert_eq!(due.take_new().expect("new suspects").rows_since_s, Some(900));
    }

    #[test]
    fn written_tables_are_followed_to_other_schemas_and_others_are_not() {
        let moved = |names_: &[&str]| found(|found| found.moved = names(names_));
        let mut due = Due::default();
        due.note(&moved(&["a", "b"]));
        assert!(due.kept().open.is_empty() && due.moved());
        due.note(&found(|found| found.written = names(&["a"])));
        due.note(&moved(&["x", "y"]));
        assert_eq!(due.kept().open.schemas, names(&["a"]));
        due.take_new();
        due.note(&moved(&["a", "b"]));
        assert_eq!(due.kept().open.schemas, names(&["a", "b"]));
    }

    #[test]
    fn rows_are_followed_into_an_older_table() {
        let exchange = found(|found| {
            (found.moved, found.exchanged) = (names(&["app"]), true);
        });
        let mut due = Due::default();
        due.note(&exchange);
        assert!(due.kept().open.is_empty());
        due.note(&defined(5, true));
        due.note(&exchange);
        assert_eq!(due.kept().open.schemas, names(&["app"]));
    }

    #[test]
    fn the_next_primary_and_the_next_start_go_on_with_it() {
        let mut due = Due::default();
        due.note(&defined(5, true));
        due.set_looked_to(LogIndex(17));
        due.checkpoint.position = Some(PassPosition {
            after: vec!["37".to_owned()],
            ..PassPosition::default()
        });
        let text = serde_json::to_string(&due.kept()).expect("the snapshot is serializable as JSON");
        let mut next = Due::default();
        next.hear(serde_json::from_str(&text).expect("the snapshot round-trips"), None);
        assert_eq!(next.kept(), due.kept());
        assert_eq!(next.looked_to(), Some(LogIndex(17)));
        // Unknown fields from a newer version are ignored.
        let more = r#"{"open": {"rows_since_s": 5, "other": 1}, "more": []}"#;
        assert!(serde_json::from_str::<Kept>(more).is_ok());
    }

    #[test]
    fn what_a_server_computed_late_is_open_until_the_primary_compared_just_that() {
        let node = NodeId(3);
        let suspects = Suspects {
            rows_since_s: Some(5),
            ..Suspects::default()
        };
        let (mut replica, mut primary) = (Due::default(), Due::default());
        let told = |replica: &Due| {
            Late::told(&NodeView {
                computed_late: replica.told_late(),
                ..NodeView::default()
            })
        };
        assert_eq!(told(&replica), None);
        replica.add_late("a-1", &suspects);
        let first = told(&replica).expect("a late recomputation is reported");
        assert_eq!(first.suspects, suspects);

        // mysqld restarts while the first recomputation is being checked, and then the node
        // restarts.
        replica.add_late("a-1", &suspects);
        primary.set_compared([(node, first)].into());
        replica.hear(primary.kept(), Some(node));
        let second = told(&replica).expect("the second recomputation is still pending");
        assert!(!primary.is_compared(node, &second));
        let mut restarted = Due::default();
        restarted.load(replica.kept());
        assert_eq!(told(&restarted), Some(second.clone()));

        primary.set_compared([(node, second)].into());
        restarted.hear(primary.kept(), Some(node));
        assert_eq!(told(&restarted), None);

        // If the replica is promoted instead, all other servers may differ from it.
        replica.begin_epoch();
        assert_eq!((told(&replica), replica.open()), (None, &suspects));
    }
}
