//! The results of comparing a table on a replica, and the set of differing tables that a node shows
//! in its status.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_role::Phase;
use quorate_types::NodeId;
use quorate_wire::v1::{ChecksumTableReply, VerifyReply};

use super::snapshot::Content;
use crate::context::Context;

/// The maximum number of differing tables that the status lists. Every mismatch is logged
/// regardless.
const SHOWN_MAX: usize = 100;

/// The result of comparing one table on one replica with the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Equal,
    /// The table differs. Holds a description of the mismatch for the user.
    Differs(String),
    /// The table could not be compared. Holds the reason.
    NotCompared(String),
}

/// A comparison result, with the node and the table that it applies to. An empty `table` means all
/// tables of the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub(crate) node: NodeId,
    pub(crate) table: String,
    pub(crate) verdict: Verdict,
}

impl Verdict {
    pub(crate) fn of(primary: &Content, replica: &ChecksumTableReply) -> Self {
        let (own, theirs) = (&primary.stop_words, &replica.stop_words);
        let of_index = !own.is_empty() && !theirs.is_empty() && own != theirs;
        match replica.checksum.as_str() {
            "" if replica.missing => Self::Differs("the table does not exist on the replica".to_owned()),
            "" => Self::NotCompared("the replica returned no checksum".to_owned()),
            other if other != primary.rows => {
                Self::Differs(format!("the replica has {other}; the primary has {}", primary.rows))
            }
            _ if of_index => Self::Differs(format!(
                "the full-text indexes use different stopwords (replica: {theirs}; primary: {own})"
            )),
            _ => Self::Equal,
        }
    }

    pub(crate) fn is_compared(&self) -> bool {
        !matches!(self, Self::NotCompared(_))
    }
}

impl From<Outcome> for VerifyReply {
    fn from(outcome: Outcome) -> Self {
        Self {
            node: outcome.node.0,
            table: outcome.table,
            compared: outcome.verdict.is_compared(),
            wrong: match outcome.verdict {
                Verdict::Equal => String::new(),
                Verdict::Differs(how) => how,
                Verdict::NotCompared(why) => format!("not compared: {why}"),
            },
        }
    }
}

/// Adds a table to the set of differing tables, or removes it. Returns whether the set changed.
pub(crate) fn keep(known: &mut BTreeSet<String>, table: &str, differs: bool) -> bool {
    match differs {
        false => known.remove(table),
        true => known.len() < SHOWN_MAX && known.insert(table.to_owned()),
    }
}

/// Clears this node's set of differing tables whenever it becomes obsolete: after a clone has
/// replaced the data, and when the node is the primary, whose rows are then the reference.
pub(crate) async fn forget_replaced(context: Arc<Context>) {
    let mut control = context.latest.control.subscribe();
    let mut was_to_be_cloned = false;
    loop {
        let phase = control.borrow_and_update().phase.clone();
        let is_to_be_cloned = matches!(phase, Phase::MustClone { .. });
        if was_to_be_cloned && !is_to_be_cloned || matches!(phase, Phase::Primary { .. }) {
            let differs = &context.latest.differs;
            differs.send_if_modified(|known| !std::mem::take(known).is_empty());
        }
        was_to_be_cloned = is_to_be_cloned;
        if control.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(checksum: &str, missing: bool) -> ChecksumTableReply {
        ChecksumTableReply {
            checksum: checksum.to_owned(),
            missing,
            ..ChecksumTableReply::default()
        }
    }

    fn content(rows: &str, stop_words: &str) -> Content {
        Content {
            rows: rows.to_owned(),
            stop_words: stop_words.to_owned(),
        }
    }

    #[test]
    fn indexes_with_other_stop_words_differ_if_both_servers_say_which() {
        let of = |own: &str, theirs: &str| {
            let reply = ChecksumTableReply {
                stop_words: theirs.to_owned(),
                ..reply("17", false)
            };
            Verdict::of(&content("17", own), &reply)
        };
        assert!(matches!(of("app/words", "built in"), Verdict::Differs(_)));
        for (own, theirs) in [
            ("app/words", "app/words"),
            ("app/words", ""),
            ("", "built in"),
        ] {
            assert_eq!(of(own, theirs), Verdict::Equal);
        }
    }

    #[test]
    fn only_two_checksums_that_are_there_are_compared() {
        let own = content("17", "");
        assert_eq!(Verdict::of(&own, &reply("17", false)), Verdict::Equal);
        let of = |checksum, missing| Verdict::of(&own, &reply(checksum, missing));
        assert!(matches!(of("18", false), Verdict::Differs(_)));
        assert!(matches!(of("", true), Verdict::Differs(_)));
        assert!(!of("", false).is_compared());
        // Two missing checksums do not count as equal.
        assert!(!Verdict::of(&content("", ""), &reply("", false)).is_compared());
    }

    #[test]
    fn what_was_not_compared_is_neither_equal_nor_different() {
        let verdicts = [
            Verdict::Equal,
            Verdict::Differs("so".to_owned()),
            Verdict::NotCompared("it lags".to_owned()),
        ];
        let outcome = |verdict: &Verdict| Outcome {
            node: NodeId(2),
            table: "app.t".to_owned(),
            verdict: verdict.clone(),
        };
        let said = verdicts.iter().map(|verdict| {
            let reply = VerifyReply::from(outcome(verdict));
            (reply.compared, reply.wrong)
        });
        let expected = [(true, ""), (true, "so"), (false, "not compared: it lags")];
        assert!(said.eq(expected.map(|(compared, wrong)| (compared, wrong.to_owned()))));
    }

    #[test]
    fn a_table_stays_named_until_it_is_equal_and_their_number_is_bounded() {
        let mut known = BTreeSet::new();
        assert!(keep(&mut known, "app.t", true));
        assert!(!keep(&mut known, "app.t", true));
        assert!(!keep(&mut known, "app.other", false));
        assert!(keep(&mut known, "app.t", false));
        assert!(known.is_empty());
        for table in 0..2 * SHOWN_MAX {
            keep(&mut known, &table.to_string(), true);
        }
        assert_eq!(known.len(), SHOWN_MAX);
    }
}
