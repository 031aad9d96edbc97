//! Test values that the tests of capture and the feed share.

use quorate_types::{Epoch, Gtid, LeaderId, LogId, LogIndex, NodeId, Term};

pub(crate) const SERVER_UUID: &str = "30b06607-e52b-11f1-b1db-02fc00000001";

pub(crate) fn gtid(sequence: u64) -> Gtid {
    format!("{SERVER_UUID}:{sequence}").parse().unwrap()
}

pub(crate) fn epoch(term: u64, index: u64) -> Epoch {
    let (term, node, index) = (Term(term), NodeId(1), LogIndex(index));
    let leader = LeaderId { term, node };
    Epoch(LogId { leader, index })
}
