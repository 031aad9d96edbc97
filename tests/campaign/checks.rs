//! Data invariants that must hold after the cluster has recovered. These pure functions compare the
//! responses that clients received with the contents of each server.

use std::collections::{BTreeMap, BTreeSet};

use quorate_tests::WriteOutcomes;

/// A description of a guarantee that Quorate violated.
#[derive(Debug)]
pub(crate) struct Violation(pub(crate) String);

/// Whether a table or column must exist, according to the responses to the DDL client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExpectedPresence {
    Present,
    Absent,
    /// The outcome of the statement is unknown, so both states are valid.
    Either,
}

/// The test data found on one server.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerContents {
    /// Number of occurrences of each id in the table `inserted`.
    pub(crate) rows: BTreeMap<u64, u64>,
    /// Sum of all account balances.
    pub(crate) balance_sum: i64,
    /// Tables created by the DDL client, and their added columns as `table.column`.
    pub(crate) tables: BTreeSet<String>,
    /// Number of large transactions whose rows are only partly present.
    pub(crate) partial_transactions: u64,
}

/// Formats the number of items and the first ten of them.
fn format_sample<T: std::fmt::Debug>(found: &[T]) -> String {
    let more = if found.len() > 10 { ", …" } else { "" };
    format!(
        "{} in total: {:?}{more}",
        found.len(),
        &found[..found.len().min(10)]
    )
}

fn ensure_empty<T: std::fmt::Debug>(
    found: impl IntoIterator<Item = T>,
    description: &str,
) -> Result<(), Violation> {
    let found: Vec<T> = found.into_iter().collect();
    match found.is_empty() {
        true => Ok(()),
        false => Err(Violation(format!(
            "{description}: {}",
            format_sample(&found)
        ))),
    }
}

/// Checks the inserted rows on every server. Each acknowledged row, and each row that a reader ever
/// saw, must be present. No row may be a duplicate, or come from an insert that was rejected or
/// never sent. All servers must have the same rows.
pub(crate) fn check_rows(
    outcomes: &WriteOutcomes,
    seen: &BTreeSet<u64>,
    servers: &BTreeMap<String, ServerContents>,
) -> Result<(), Violation> {
    for (name, contents) in servers {
        let rows = &contents.rows;
        let is_missing = |id: &&u64| !rows.contains_key(id);
        ensure_empty(
            outcomes.acknowledged.iter().filter(is_missing),
            &format!("{name} lost acknowledged rows"),
        )?;
        let duplicates = rows.iter().filter(|(_, count)| **count != 1);
        ensure_empty(duplicates, &format!("{name} has duplicate rows"))?;
        let refused = outcomes.rejected.iter().filter(|id| rows.contains_key(id));
        ensure_empty(
            refused,
            &format!("{name} has rows whose insert was rejected"),
        )?;
        let sent = |id: &u64| outcomes.acknowledged.contains(id) || outcomes.unknown.contains(id);
        ensure_empty(
            rows.keys().filter(|id| !sent(id)),
            &format!("{name} has rows that no client sent"),
        )?;
        ensure_empty(
            seen.iter().filter(is_missing),
            &format!("{name} is missing rows that a reader saw"),
        )?;
    }
    let mut servers = servers.iter();
    let Some((first, expected)) = servers.next() else {
        return Err(Violation(
            "no server contents were collected to check".to_owned(),
        ));
    };
    for (name, contents) in servers {
        let differ = expected
            .rows
            .keys()
            .filter(|id| !contents.rows.contains_key(id));
        ensure_empty(
            differ,
            &format!("{first} has rows that are missing on {name}"),
        )?;
        let differ = contents
            .rows
            .keys()
            .filter(|id| !expected.rows.contains_key(id));
        ensure_empty(
            differ,
            &format!("{name} has rows that are missing on {first}"),
        )?;
    }
    Ok(())
}

/// Checks atomicity: the account balances must still add up to `total`, and no large transaction
/// may be partly present.
pub(crate) fn check_atomicity(
    total: i64,
    servers: &BTreeMap<String, ServerContents>,
) -> Result<(), Violation> {
    for (name, contents) in servers {
        if contents.balance_sum != total {
            let balance_sum = contents.balance_sum;
            return Err(Violation(format!(
                "{name}: the account balances add up to {balance_sum} instead of {total}"
            )));
        }
        if contents.partial_transactions != 0 {
            let partial_transactions = contents.partial_transactions;
            return Err(Violation(format!(
                "{name} has {partial_transactions} partially applied large transactions"
            )));
        }
    }
    Ok(())
}

/// Checks that every table and column exists or is absent, according to the responses to the DDL
/// client.
pub(crate) fn check_tables(
    expected: &BTreeMap<String, ExpectedPresence>,
    servers: &BTreeMap<String, ServerContents>,
) -> Result<(), Violation> {
    for (name, contents) in servers {
        let exists = |table: &str| contents.tables.contains(table);
        let lost = expected
            .iter()
            .filter(|(table, presence)| **presence == ExpectedPresence::Present && !exists(table));
        ensure_empty(
            lost,
            &format!("{name} lost tables or columns that should exist"),
        )?;
        let leftover = expected
            .iter()
            .filter(|(table, presence)| **presence == ExpectedPresence::Absent && exists(table));
        ensure_empty(
            leftover,
            &format!(
                "{name} has tables or columns that were dropped, or whose creation was rejected"
            ),
        )?;
        let unexpected = contents
            .tables
            .iter()
            .filter(|table| !expected.contains_key(*table));
        ensure_empty(
            unexpected,
            &format!("{name} has tables or columns that no client created"),
        )?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client_outcomes() -> WriteOutcomes {
        WriteOutcomes {
            acknowledged: BTreeSet::from([1, 2]),
            unknown: BTreeSet::from([3, 4]),
            rejected: BTreeSet::from([5]),
            ..WriteOutcomes::default()
        }
    }

    fn server(rows: &[(u64, u64)]) -> ServerContents {
        ServerContents {
            rows: rows.iter().copied().collect(),
            ..ServerContents::default()
        }
    }

    fn check_two_servers(
        a: &[(u64, u64)],
        b: &[(u64, u64)],
        seen: &[u64],
    ) -> Result<(), Violation> {
        let servers = BTreeMap::from([("a".to_owned(), server(a)), ("b".to_owned(), server(b))]);
        check_rows(
            &client_outcomes(),
            &seen.iter().copied().collect(),
            &servers,
        )
    }

    #[test]
    fn accepts_rows_matching_client_outcomes() {
        let valid = [(1, 1), (2, 1), (4, 1)];
        assert!(check_two_servers(&valid, &valid, &[1, 4]).is_ok());
    }

    #[test]
    fn detects_lost_duplicate_and_unexpected_rows() {
        let valid = [(1, 1), (2, 1)];
        for (description, invalid) in [
            ("lost", vec![(1, 1)]),
            ("duplicate", vec![(1, 1), (2, 2)]),
            (
                "duplicate with unknown outcome",
                vec![(1, 1), (2, 1), (3, 2)],
            ),
            ("rejected", vec![(1, 1), (2, 1), (5, 1)]),
            ("never sent", vec![(1, 1), (2, 1), (6, 1)]),
            (
                "unknown outcome, present on only one server",
                vec![(1, 1), (2, 1), (3, 1)],
            ),
        ] {
            assert!(
                check_two_servers(&valid, &invalid, &[]).is_err(),
                "{description}"
            );
            assert!(
                check_two_servers(&invalid, &valid, &[]).is_err(),
                "{description}"
            );
        }
        assert!(
            check_two_servers(&valid, &valid, &[3]).is_err(),
            "seen by a reader, then lost"
        );
        assert!(check_rows(&client_outcomes(), &BTreeSet::new(), &BTreeMap::new()).is_err());
    }

    #[test]
    fn detects_wrong_balance_and_partial_transactions() {
        let check = |balance_sum, partial_transactions| {
            let contents = ServerContents {
                balance_sum,
                partial_transactions,
                ..ServerContents::default()
            };
            check_atomicity(100, &BTreeMap::from([("a".to_owned(), contents)]))
        };
        assert!(check(100, 0).is_ok());
        assert!(check(99, 0).is_err());
        assert!(check(100, 1).is_err());
    }

    #[test]
    fn detects_missing_and_unexpected_tables() {
        use ExpectedPresence::{Absent, Either, Present};
        let expected = [("a", Present), ("b", Absent), ("c", Either)];
        let expected = expected
            .map(|(name, presence)| (name.to_owned(), presence))
            .into();
        let check = |tables: &[&str]| {
            let contents = ServerContents {
                tables: tables.iter().map(|name| (*name).to_owned()).collect(),
                ..ServerContents::default()
            };
            check_tables(&expected, &BTreeMap::from([("s".to_owned(), contents)]))
        };
        assert!(check(&["a"]).is_ok());
        assert!(check(&["a", "c"]).is_ok());
        assert!(check(&["c"]).is_err());
        assert!(check(&["a", "b"]).is_err());
        assert!(check(&["a", "d"]).is_err());
    }
}
