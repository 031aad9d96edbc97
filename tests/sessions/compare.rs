//! Compares the responses of the cluster with those of the reference server.

use std::collections::BTreeMap;

use crate::response::{READ_ONLY_TRANSACTION, Response};

/// The range of the test tables' `AUTO_INCREMENT` values. Scripts use no other numbers in this
/// range.
const AUTO_INCREMENT_RANGE: std::ops::Range<u64> = 1_000_000..10_000_000;

/// Maps the reference server's `AUTO_INCREMENT` values to those of the cluster.
///
/// The values need not be equal, because one server never reuses the values of a rolled-back
/// insert, whereas a new primary may. But each reference value must always correspond to the same
/// cluster value.
#[derive(Debug, Default)]
pub(crate) struct AutoIncrementMap {
    reference_to_cluster: BTreeMap<u64, u64>,
}

impl AutoIncrementMap {
    /// Returns whether the responses are equal, apart from `AUTO_INCREMENT` values that correspond
    /// to each other.
    pub(crate) fn responses_match(&mut self, reference: &[Response], cluster: &[Response]) -> bool {
        reference.len() == cluster.len()
            && reference.iter().zip(cluster).all(|(reference, cluster)| {
                let mut reference = strip_lost_info(reference, cluster);
                self.sort_like_cluster(&mut reference);
                let reference = reference.normalized();
                self.texts_match(&reference, &cluster.normalized())
            })
    }

    /// Sorts rows that are ordered by an id in the first column by the cluster's ids instead. A reused value is lower
    /// than earlier ones.
    fn sort_like_cluster(&self, reference: &mut Response) {
        let Response::ResultSet { rows, .. } = reference else {
            return;
        };
        let id = |row: &Vec<Option<String>>| row.first()?.as_ref()?.parse::<u64>().ok();
        // The later rows of a multi-row insert follow its reported id.
        let on_cluster = |id: u64| match self.reference_to_cluster.range(..=id).next_back() {
            Some((reference, cluster)) => cluster + (id - reference),
            None => id,
        };
        if rows.is_sorted_by_key(id) && !self.reference_to_cluster.values().is_sorted() {
            rows.sort_by_key(|row| id(row).map(on_cluster));
        }
    }

    fn texts_match(&mut self, reference: &str, cluster: &str) -> bool {
        let (mut reference, mut cluster) = (tokenize(reference), tokenize(cluster));
        loop {
            match (reference.next(), cluster.next()) {
                (None, None) => return true,
                (Some(reference), Some(cluster)) if self.tokens_match(reference, cluster) => {}
                _ => return false,
            }
        }
    }

    fn tokens_match(&mut self, reference: &str, cluster: &str) -> bool {
        let id = |text: &str| {
            text.parse()
                .ok()
                .filter(|number| AUTO_INCREMENT_RANGE.contains(number))
        };
        match (id(reference), id(cluster)) {
            (Some(reference), Some(cluster)) => {
                *self
                    .reference_to_cluster
                    .entry(reference)
                    .or_insert(cluster)
                    == cluster
            }
            _ => reference == cluster,
        }
    }
}

/// Removes the info string from the reference's OK response if the cluster's has none. When a
/// commit's response is lost, Quorate rebuilds it from the Raft log, which has the row counts but
/// not the info string.
fn strip_lost_info(reference: &Response, cluster: &Response) -> Response {
    let mut reference = reference.clone();
    if let (
        Response::Ok { info, .. },
        Response::Ok {
            info: cluster_info, ..
        },
    ) = (&mut reference, cluster)
        && cluster_info.is_empty()
    {
        info.clear();
    }
    reference
}

/// Removes the flag for a read-only transaction from the reference's OK response if it is missing
/// from the cluster's. The port's own OK shows a lost transaction as open, but not its access mode.
pub(crate) fn strip_read_only_flag(reference: &mut [Response], cluster: &[Response]) {
    if let ([Response::Ok { status, .. }], [Response::Ok { status: own, .. }]) =
        (reference, cluster)
        && own & READ_ONLY_TRANSACTION == 0
    {
        *status &= !READ_ONLY_TRANSACTION;
    }
}

/// Splits `text` into alternating runs of digits and other characters.
fn tokenize(text: &str) -> impl Iterator<Item = &str> {
    let is_digit = |c: char| c.is_ascii_digit();
    let mut rest = text;
    std::iter::from_fn(move || {
        let first = is_digit(rest.chars().next()?);
        let end = rest.find(|c: char| is_digit(c) != first);
        let (token, after) = rest.split_at(end.unwrap_or(rest.len()));
        rest = after;
        Some(token)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_auto_increment_values_consistently() {
        let mut ids = AutoIncrementMap::default();
        assert!(ids.texts_match("id 1000004, 7 rows", "id 1000003, 7 rows"));
        assert!(!ids.texts_match("7 rows", "8 rows"));
        assert!(ids.texts_match("(1000005) (1000004)", "(1000004) (1000003)"));
        assert!(!ids.texts_match("(1000005)", "(1000003)"));
        assert!(!ids.texts_match("1000009", "9"));
    }
}
