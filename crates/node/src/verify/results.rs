//! The results of comparing a table or a definition on a replica.

use quorate_types::NodeId;
use quorate_wire::v1::{ChecksumTableReply, VerifyReply};

use super::snapshot::TableDigest;
use crate::core::shared_state::data_marks::MarkKind;

/// The result of comparing one table on one replica with the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TableComparisonResult {
    Equal,
    /// The table differs. Holds a description of the mismatch for the user.
    Differs(String),
    /// The table could not be compared. Holds the reason.
    NotCompared(String),
}

/// A comparison result, with the node and the table or definition that it applies to. An empty `table`
/// means all of that kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TableComparison {
    pub(crate) node: NodeId,
    pub(crate) kind: MarkKind,
    pub(crate) table: String,
    pub(crate) result: TableComparisonResult,
}

/// Words a digest for users. The digest itself cannot change, because nodes of different versions compare it.
fn label_checksum(digest: &str) -> String {
    match digest.split_once(" rows, ") {
        Some(("1", checksum)) => format!("1 row with checksum {checksum}"),
        Some((rows, checksum)) => format!("{rows} rows with checksum {checksum}"),
        None => digest.to_owned(),
    }
}

impl TableComparisonResult {
    pub(crate) fn compare(primary: &TableDigest, replica: &ChecksumTableReply) -> Self {
        let (own, theirs) = (&primary.stop_words, &replica.stop_words);
        let stopwords_differ = !own.is_empty() && !theirs.is_empty() && own != theirs;
        match replica.checksum.as_str() {
            "" if replica.missing => {
                Self::Differs("the table does not exist on the replica".to_owned())
            }
            "" => Self::NotCompared("the replica returned no checksum".to_owned()),
            other if other != primary.rows => Self::Differs(format!(
                "the replica has {}; the primary has {}",
                label_checksum(other),
                label_checksum(&primary.rows)
            )),
            _ if stopwords_differ => Self::Differs(format!(
                "the full-text indexes use different stopwords (replica: {theirs}; primary: {own})"
            )),
            _ => Self::Equal,
        }
    }

    pub(crate) fn difference(&self) -> Option<&str> {
        match self {
            Self::Differs(difference) => Some(difference),
            Self::Equal | Self::NotCompared(_) => None,
        }
    }

    pub(crate) fn is_compared(&self) -> bool {
        !matches!(self, Self::NotCompared(_))
    }
}

impl From<TableComparison> for VerifyReply {
    fn from(outcome: TableComparison) -> Self {
        Self {
            node: outcome.node.0,
            table: outcome.table,
            compared: outcome.result.is_compared(),
            wrong: match outcome.result {
                TableComparisonResult::Equal => String::new(),
                TableComparisonResult::Differs(difference) => difference,
                TableComparisonResult::NotCompared(reason) => format!("not compared: {reason}"),
            },
            ..Self::default()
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

    fn content(rows: &str, stop_words: &str) -> TableDigest {
        TableDigest {
            rows: rows.to_owned(),
            stop_words: stop_words.to_owned(),
        }
    }

    #[test]
    fn mismatch_labels_the_checksums() {
        let replica = ChecksumTableReply {
            checksum: "1 rows, 7".to_owned(),
            ..ChecksumTableReply::default()
        };
        let text = "the replica has 1 row with checksum 7; the primary has 2 rows with checksum 9";
        assert_eq!(
            TableComparisonResult::compare(&content("2 rows, 9", ""), &replica),
            TableComparisonResult::Differs(text.to_owned())
        );
    }

    #[test]
    fn stopwords_differ_only_if_both_servers_report_them() {
        let compare = |own: &str, theirs: &str| {
            let reply = ChecksumTableReply {
                stop_words: theirs.to_owned(),
                ..reply("17", false)
            };
            TableComparisonResult::compare(&content("17", own), &reply)
        };
        assert!(matches!(
            compare("app/words", "built in"),
            TableComparisonResult::Differs(_)
        ));
        for (own, theirs) in [
            ("app/words", "app/words"),
            ("app/words", ""),
            ("", "built in"),
        ] {
            assert_eq!(compare(own, theirs), TableComparisonResult::Equal);
        }
    }

    #[test]
    fn compares_only_when_both_checksums_exist() {
        let own = content("17", "");
        assert_eq!(
            TableComparisonResult::compare(&own, &reply("17", false)),
            TableComparisonResult::Equal
        );
        let compare =
            |checksum, missing| TableComparisonResult::compare(&own, &reply(checksum, missing));
        assert!(matches!(
            compare("18", false),
            TableComparisonResult::Differs(_)
        ));
        assert!(matches!(
            compare("", true),
            TableComparisonResult::Differs(_)
        ));
        assert!(!compare("", false).is_compared());
        // Two missing checksums do not count as equal.
        assert!(!TableComparisonResult::compare(&content("", ""), &reply("", false)).is_compared());
    }

    #[test]
    fn reply_distinguishes_skipped_from_equal_and_different() {
        let results = [
            TableComparisonResult::Equal,
            TableComparisonResult::Differs("so".to_owned()),
            TableComparisonResult::NotCompared("it lags".to_owned()),
        ];
        let outcome = |result: &TableComparisonResult| TableComparison {
            node: NodeId(2),
            kind: MarkKind::Rows,
            table: "app.t".to_owned(),
            result: result.clone(),
        };
        let replies = results.iter().map(|result| {
            let reply = VerifyReply::from(outcome(result));
            (reply.compared, reply.wrong)
        });
        let expected = [(true, ""), (true, "so"), (false, "not compared: it lags")];
        assert!(replies.eq(expected.map(|(compared, wrong)| (compared, wrong.to_owned()))));
    }
}
