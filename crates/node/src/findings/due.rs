//! What is still to be compared, since each server computed it for itself: known on every node, so that the next
//! primary goes on with it, and kept over restarts.

mod checkpoint;

use std::collections::{BTreeMap, BTreeSet};

use quorate_binlog::Recomputed;
use quorate_mysqld::Suspects;
use quorate_types::{Epoch, Gtid, GtidSet, LogIndex, NodeId, NodeView};
use serde::{Deserialize, Serialize};

pub(crate) use self::checkpoint::{Checkpoint, PassPosition};

/// Under this name a primary tells it, among the settings: no variable has it.
pub(crate) const TOLD_AS: &str = "to compare";

/// Values that this node's server computed as it caught up with the log. The others' may have been compared long ago.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Late {
    /// Tells it from an earlier one of this node.
    number: String,
    pub(crate) suspects: Suspects,
}

impl Late {
    /// Reads what a node tells. None if it has none, or is of a version that computes nothing of the kind.
    pub(crate) fn told(node: &NodeView) -> Option<Self> {
        let told = serde_json::from_str(&node.computed_late);
        told.ok()
    }
}

/// What a node knows of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Due {
    /// Found in the log or in proposals, and not yet taken up.
    new: Suspects,
    /// Tables got other names or places since that was asked last.
    moved: bool,
    /// The epoch of proposals, and those that made tables suspect: the primary's server can only tell which
    /// tables they are when it has executed these.
    proposed: (Option<Epoch>, GtidSet),
    /// What some server is not known to have like the primary's.
    open: Suspects,
    /// Those servers.
    nodes: BTreeSet<NodeId>,
    /// Somebody waits for this node's rows.
    pub(crate) wanted: Option<NodeId>,
    /// Everything accepted up to this entry was looked at. None: nobody has begun.
    looked_to: Option<LogIndex>,
    /// This node's own server computed these, while it replicates.
    late: Option<Late>,
    /// It counts from the start of this process.
    late_so_far: u64,
    /// By node, the number of the late values that are known to equal the primary's.
    compared: BTreeMap<NodeId, String>,
    /// Written by the primary's background check, and copied by the other nodes.
    pub(crate) checkpoint: Checkpoint,
}

/// What other nodes hear, and the next start.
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
    /// To be called before a transaction can be accepted: then nothing accepted is missing here.
    pub(crate) fn on_proposal(&mut self, epoch: Epoch, gtid: Gtid, found: &Recomputed) {
        if self.proposed.0 != Some(epoch) {
            // What was proposed before may never have been accepted.
            self.proposed = (Some(epoch), GtidSet::default());
        }
        self.proposed.1.insert(gtid);
        self.note(found);
    }

    pub(crate) fn note(&mut self, found: &Recomputed) {
        let mut known = self.open.clone();
        known.merge(&self.new);
        // Who defines a suspect table anew gives it this time, whatever else that does.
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

    /// The log no longer has what nobody looked at.
    pub(crate) fn suspect_all(&mut self) {
        self.new.schemas.insert(String::new());
    }

    /// What was found since this was called last, if there was anything.
    pub(crate) fn take_new(&mut self) -> Option<Suspects> {
        self.moved = false;
        let new = std::mem::take(&mut self.new);
        // Until it is known which nodes differ.
        self.open.merge(&new);
        (!new.is_empty()).then_some(new)
    }

    /// Whether tables of the last comparison may not have been those that they seemed.
    pub(crate) fn moved(&self) -> bool {
        self.moved
    }

    pub(crate) fn proposed(&self) -> &GtidSet {
        &self.proposed.1
    }

    /// What is open now, and on which nodes.
    pub(crate) fn set_open(&mut self, open: Suspects, nodes: BTreeSet<NodeId>) {
        (self.open, self.nodes) = (open, nodes);
        if self.open.is_empty() && self.new.is_empty() {
            self.proposed.1 = GtidSet::default();
        }
    }

    pub(crate) fn open(&self) -> &Suspects {
        &self.open
    }

    /// Whether the rows of this node may yet turn out to be others than the primary's.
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

    /// What this node's own file has.
    pub(crate) fn load(&mut self, mut kept: Kept) {
        self.late = kept.late.take();
        self.hear(kept, None);
    }

    /// What the primary says to this node. What is new here stays: it may be this node's turn to lead.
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

    /// This node's server is about to compute these values. `start` names the start of this process.
    pub(crate) fn add_late(&mut self, start: &str, suspects: &Suspects) {
        self.late_so_far += 1;
        let late = self.late.get_or_insert_default();
        late.number = format!("{start}-{}", self.late_so_far);
        late.suspects.merge(suspects);
    }

    /// Its data were replaced.
    pub(crate) fn forget_late(&mut self) {
        self.late = None;
    }

    /// Gives what this node tells; it is empty without any.
    pub(crate) fn told_late(&self) -> String {
        let told = self.late.as_ref().map(serde_json::to_string);
        told.map_or_else(String::new, |told| told.expect("text has no surprises"))
    }

    /// A new primary calls this: from now on the others are compared with it.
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
        // As a tool that repeats a log has it.
        due.note(&defined(100, false));
        assert_eq!(due.kept().open.rows_since_s, Some(100));
        due.take_new();
        due.note(&defined(900, false));
        assert_eq!(due.take_new().expect("news").rows_since_s, Some(900));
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
        let text = serde_json::to_string(&due.kept()).expect("text has no surprises");
        let mut next = Due::default();
        next.hear(serde_json::from_str(&text).expect("what was written"), None);
        assert_eq!(next.kept(), due.kept());
        assert_eq!(next.looked_to(), Some(LogIndex(17)));
        // Of a later version.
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
        let first = told(&replica).expect("late values");
        assert_eq!(first.suspects, suspects);

        // A restart of its server while the first ones are compared, and one of its process.
        replica.add_late("a-1", &suspects);
        primary.set_compared([(node, first)].into());
        replica.hear(primary.kept(), Some(node));
        let second = told(&replica).expect("they were computed again");
        assert!(!primary.is_compared(node, &second));
        let mut restarted = Due::default();
        restarted.load(replica.kept());
        assert_eq!(told(&restarted), Some(second.clone()));

        primary.set_compared([(node, second)].into());
        restarted.hear(primary.kept(), Some(node));
        assert_eq!(told(&restarted), None);

        // If it becomes primary instead, all others may differ from it.
        replica.begin_epoch();
        assert_eq!((told(&replica), replica.open()), (None, &suspects));
    }
}
