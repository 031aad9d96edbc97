//! Follows the statements of one session and their results, to find its critical points.

use std::collections::BTreeMap;

use quorate_sql::{SqlTokenizer, StatementKind};

use super::CriticalPoint;
use crate::demo::packet::{
    COM_QUERY, COM_STMT_CLOSE, COM_STMT_EXECUTE, COM_STMT_PREPARE, RawPacket,
};

/// The meaning of the server's next packet.
#[derive(Clone, Copy, Default)]
enum ExpectedPacket {
    #[default]
    Irrelevant,
    PreparedId(StatementKind),
    Result(StatementKind),
    /// A part of a result set, which ends with this many further EOF packets.
    Rows(StatementKind, u8),
}

#[derive(Default)]
pub(super) struct CommitTracker {
    expected: ExpectedPacket,
    prepared: BTreeMap<u32, StatementKind>,
    has_uncommitted_rows: bool,
}

fn classify(query: &[u8]) -> StatementKind {
    let tokens = || SqlTokenizer::new(query, true);
    match StatementKind::of(tokens()) {
        StatementKind::Rollback if tokens().take(3).any(|token| token.is_word("TO")) => {
            StatementKind::Savepoint
        }
        kind => kind,
    }
}

impl CommitTracker {
    pub(super) fn is_running_statement(&self) -> bool {
        matches!(self.expected, ExpectedPacket::Result(_))
    }

    /// Returns the point that the session has reached, if the packet executes a statement.
    pub(super) fn on_request(&mut self, packet: &RawPacket) -> Option<CriticalPoint> {
        let kind = match packet.command()? {
            COM_QUERY => classify(packet.query()),
            COM_STMT_EXECUTE => {
                let prepared = self.prepared.get(&packet.statement_id()?);
                prepared.copied().unwrap_or_default()
            }
            COM_STMT_PREPARE => {
                self.expected = ExpectedPacket::PreparedId(classify(packet.query()));
                return None;
            }
            COM_STMT_CLOSE => {
                self.prepared.remove(&packet.statement_id()?);
                return None;
            }
            _ => {
                self.expected = ExpectedPacket::Irrelevant;
                return None;
            }
        };
        self.expected = ExpectedPacket::Result(kind);
        self.has_uncommitted_rows &= kind != StatementKind::Rollback;
        Some(match kind {
            _ if !self.has_uncommitted_rows => CriticalPoint::Statement,
            StatementKind::Commit => CriticalPoint::BeforeCommit,
            _ => CriticalPoint::InTransaction,
        })
    }

    /// Returns whether the packet confirms a commit. `omits_eof` is whether no EOF packet follows the column definitions.
    pub(super) fn on_response(&mut self, packet: &RawPacket, omits_eof: bool) -> bool {
        use ExpectedPacket::{Irrelevant, PreparedId, Result, Rows};
        let next_result = |kind, has_more| if has_more { Result(kind) } else { Irrelevant };
        let (mut is_commit, expected) = (false, self.expected);
        self.expected = match expected {
            _ if packet.error().is_some() => Irrelevant,
            Irrelevant => Irrelevant,
            PreparedId(kind) => {
                let id = packet.statement_id();
                self.prepared.extend(id.map(|id| (id, kind)));
                Irrelevant
            }
            Result(_) if packet.requests_file() => expected,
            Result(kind) => match packet.ok() {
                None => Rows(kind, if omits_eof { 1 } else { 2 }),
                Some(ok) => {
                    // A procedure reports only the rows of its last statement.
                    let has_rows = ok.has_changed_rows
                        || self.has_uncommitted_rows
                        || kind == StatementKind::Call;
                    self.has_uncommitted_rows = has_rows && ok.is_in_transaction;
                    is_commit = has_rows && !ok.is_in_transaction;
                    next_result(kind, ok.has_more_results)
                }
            },
            Rows(kind, eofs) => match packet.eof_announces_results(omits_eof) {
                None => expected,
                Some(_) if eofs > 1 => Rows(kind, eofs - 1),
                Some(has_more) => next_result(kind, has_more),
            },
        };
        is_commit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packet(payload: &[u8]) -> RawPacket {
        RawPacket::from_bytes([&[0; 4], payload].concat()).unwrap()
    }

    /// Returns the positions of the responses that confirm a commit.
    fn commits(tracker: &mut CommitTracker, request: &[u8], responses: &[&[u8]]) -> Vec<usize> {
        tracker.on_request(&packet(request));
        let positions = 0..responses.len();
        positions
            .filter(|at| tracker.on_response(&packet(responses[*at]), false))
            .collect()
    }

    #[test]
    fn finds_the_commit_after_the_result_set_of_a_prepared_call() {
        let tracker = &mut CommitTracker::default();
        assert!(commits(tracker, b"\x16CALL p()", &[&[0, 7, 0, 0, 0]]).is_empty());
        // A row of a prepared statement begins like an OK packet.
        let (eof, ok): (&[u8], &[u8]) = (&[0xfe, 0, 0, 10, 0], &[0, 0, 0, 2, 0]);
        let responses = [&[1], &b"\x03def"[..], eof, ok, eof, ok];
        assert_eq!(commits(tracker, &[0x17, 7, 0, 0, 0], &responses), [5]);
    }

    #[test]
    fn only_a_complete_rollback_discards_the_rows() {
        for (rollback, expected) in [(&b"\x03ROLLBACK TO s"[..], 1), (b"\x03ROLLBACK", 0)] {
            let tracker = &mut CommitTracker::default();
            commits(tracker, b"\x03UPDATE t SET a = 1", &[&[0, 1, 0, 1, 0]]);
            commits(tracker, rollback, &[&[0, 0, 0, 1, 0]]);
            let found = commits(tracker, b"\x03COMMIT", &[&[0, 0, 0, 0, 0]]);
            assert_eq!(found.len(), expected);
        }
    }
}
