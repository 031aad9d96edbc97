//! Compares the errors and warnings of an `ALTER TABLE` on the cluster with those of the reference server.

use std::collections::BTreeSet;

use super::online::{AlterResult, ClusterRun, UNKNOWN_CODE};
use crate::case::Case;
use crate::compare::Difference;
use crate::session::Response;

/// Compares what the clients saw of the statement. Under concurrent writes, the row that a message
/// names depends on timing, so only the codes count.
pub(super) fn compare_results(
    case: &Case,
    expected: &AlterResult,
    run: &ClusterRun,
) -> Vec<Difference> {
    let (wanted, found) = (&expected.response, &run.result.response);
    if found.code == UNKNOWN_CODE && !wanted.is_ok() {
        return Vec::new();
    }
    // MySQL reads one partition after another, and so may meet another bad row first.
    let names_row =
        |response: &Response| !response.is_ok() && response.message.contains(" at row ");
    if run.is_online && case.table.partitioning.is_some() && names_row(wanted) && names_row(found) {
        return Vec::new();
    }
    if wanted.code != found.code {
        let kind = match found.code {
            UNKNOWN_CODE => "response: an error without a code instead of 0".to_owned(),
            code => format!("response: {code} instead of {}", wanted.code),
        };
        return vec![Difference::new(kind, wanted, found)];
    }
    if !wanted.is_ok() {
        let kind = format!("message of error {}", wanted.code);
        let differs = run.writes.is_empty()
            && wanted.message != found.message
            && !(run.is_online && is_documented_difference(wanted, found));
        return Vec::from_iter(differs.then(|| Difference::new(kind, wanted, found)));
    }
    let (Some(wanted), Some(found)) = (&expected.warnings, &run.result.warnings) else {
        return Vec::new();
    };
    let compared = if run.writes.is_empty() { 3 } else { 2 };
    let [wanted_set, found_set] = [wanted, found].map(|rows| {
        rows.iter()
            .map(|row| &row[..compared])
            .collect::<BTreeSet<_>>()
    });
    // The manual states that an online schema change returns no warnings.
    let missing = wanted
        .iter()
        .find(|row| !run.is_online && !found_set.contains(&row[..compared]));
    let missing = missing.map(|row| match row[2].contains(" at row ") {
        true => Difference::new(
            "warnings: missing for a row",
            row.join(" "),
            format!("{found:?}"),
        ),
        false => Difference::new("warnings: missing", row.join(" "), format!("{found:?}")),
    });
    let surplus = found
        .iter()
        .find(|row| !wanted_set.contains(&row[..compared]));
    let surplus = surplus.map(|row| {
        Difference::new(
            format!("warnings: unexpected {}", row[1]),
            format!("{wanted:?}"),
            row.join(" "),
        )
    });
    missing.into_iter().chain(surplus).collect()
}

/// Returns whether two messages for the same error differ only in a way that the manual describes.
fn is_documented_difference(wanted: &Response, found: &Response) -> bool {
    let messages = [wanted, found].map(|response| response.message.to_lowercase());
    let both_contain = |text: &str| messages.iter().all(|message| message.contains(text));
    match wanted.code {
        // Any of the duplicate values may be named.
        1062 => {
            let [wanted, found] = messages.each_ref().map(|it| it.rsplit(" for key ").next());
            wanted == found
        }
        1366 if both_contain("incorrect decimal value") => true,
        3140 => both_contain("invalid json text"),
        _ => false,
    }
}
