//! Compares the responses of the cluster with those of the reference server.

use std::collections::BTreeMap;

use crate::answer::Answer;

/// The range of the test tables' `AUTO_INCREMENT` values. Scripts use no other numbers in this
/// range.
const IDS: std::ops::Range<u64> = 1_000_000..10_000_000;

/// Maps the reference server's `AUTO_INCREMENT` values to those of the cluster.
///
/// The values need not be equal, because one server never reuses the values of a rolled-back
/// insert, whereas a new primary may. But each reference value must always correspond to the same
/// cluster value.
#[derive(Debug, Default)]
pub(crate) struct Ids {
    at_port: BTreeMap<u64, u64>,
}

impl Ids {
    /// Returns whether the responses are equal, apart from `AUTO_INCREMENT` values that correspond
    /// to each other.
    pub(crate) fn same(&mut self, bare: &[Answer], port: &[Answer]) -> bool {
        bare.len() == port.len()
            && bare.iter().zip(port).all(|(bare, port)| {
                let bare = without_words(bare, port).comparable();
                self.same_texts(&bare, &port.comparable())
            })
    }

    fn same_texts(&mut self, bare: &str, port: &str) -> bool {
        let (mut bare, mut port) = (pieces(bare), pieces(port));
        loop {
            match (bare.next(), port.next()) {
                (None, None) => return true,
                (Some(bare), Some(port)) if self.same_pieces(bare, port) => {}
                _ => return false,
            }
        }
    }

    fn same_pieces(&mut self, bare: &str, port: &str) -> bool {
        let id = |text: &str| text.parse().ok().filter(|number| IDS.contains(number));
        match (id(bare), id(port)) {
            (Some(bare), Some(port)) => *self.at_port.entry(bare).or_insert(port) == port,
            _ => bare == port,
        }
    }
}

/// Removes the info string from the reference's OK response if the cluster's has none. When a
/// commit's response is lost, Quorate rebuilds it from the Raft log, which has the row counts but
/// not the info string.
fn without_words(bare: &Answer, port: &Answer) -> Answer {
    let mut bare = bare.clone();
    if let (Answer::Done { info, .. }, Answer::Done { info: told, .. }) = (&mut bare, port)
        && told.is_empty()
    {
        info.clear();
    }
    bare
}

/// Splits `text` into alternating runs of digits and other characters.
fn pieces(text: &str) -> impl Iterator<Item = &str> {
    let is_digit = |c: char| c.is_ascii_digit();
    let mut rest = text;
    std::iter::from_fn(move || {
        let first = is_digit(rest.chars().next()?);
        let end = rest.find(|c: char| is_digit(c) != first);
        let (piece, behind) = rest.split_at(end.unwrap_or(rest.len()));
        rest = behind;
        Some(piece)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_stands_for_one_other() {
        let mut ids = Ids::default();
        assert!(ids.same_texts("id 1000004, 7 rows", "id 1000003, 7 rows"));
        assert!(!ids.same_texts("7 rows", "8 rows"));
        assert!(ids.same_texts("(1000005) (1000004)", "(1000004) (1000003)"));
        assert!(!ids.same_texts("(1000005)", "(1000003)"));
        assert!(!ids.same_texts("1000009", "9"));
    }
}
