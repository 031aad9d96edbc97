//! A compact map from GTID to transaction checksum.

use std::collections::BTreeMap;

use crate::gtid::{Gtid, GtidSource};

/// A compact map from GTID to the content checksum of that transaction.
///
/// The Raft log can hold tens of millions of transactions. GTID sequence numbers are almost always
/// consecutive, so the map stores runs of checksums: an entry takes four bytes, and its GTID takes
/// almost no space.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GtidChecksums {
    /// For each GTID source, the runs of consecutive checksums, keyed by their first sequence
    /// number.
    runs: BTreeMap<GtidSource, BTreeMap<u64, Vec<u32>>>,
}

impl GtidChecksums {
    /// Inserts or replaces the checksum of a transaction.
    pub fn insert(&mut self, gtid: Gtid, checksum: u32) {
        let runs = self.runs.entry(gtid.source).or_default();
        if let Some((first, run)) = runs.range_mut(..=gtid.sequence).next_back() {
            let offset = (gtid.sequence - first) as usize;
            if let Some(existing) = run.get_mut(offset) {
                *existing = checksum;
                return;
            }
            if offset == run.len() {
                run.push(checksum);
                return;
            }
        }
        runs.insert(gtid.sequence, vec![checksum]);
    }

    #[must_use]
    pub fn get(&self, gtid: &Gtid) -> Option<u32> {
        let runs = self.runs.get(&gtid.source)?;
        let (first, run) = runs.range(..=gtid.sequence).next_back()?;
        run.get((gtid.sequence - first) as usize).copied()
    }

    /// Returns the number of transactions in the map.
    #[must_use]
    pub fn count(&self) -> usize {
        let runs = self.runs.values().flat_map(BTreeMap::values);
        runs.map(Vec::len).sum()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::gtid::Uuid;

    proptest! {
        #[test]
        fn behaves_like_plain_map(
            all in prop::collection::vec((0..2_u8, 1..40_u64, any::<u32>()), 0..120)
        ) {
            let gtid = |source: u8, sequence| Gtid {
                source: Uuid([source; 16]).into(),
                sequence,
            };
            let mut checksums = GtidChecksums::default();
            let mut map = BTreeMap::new();
            for (source, sequence, checksum) in all {
                checksums.insert(gtid(source, sequence), checksum);
                map.insert(gtid(source, sequence), checksum);
            }
            prop_assert_eq!(checksums.count(), map.len());
            for source in 0..3 {
                for sequence in 1..42 {
                    let gtid = gtid(source, sequence);
                    prop_assert_eq!(checksums.get(&gtid), map.get(&gtid).copied());
                }
            }
        }
    }

    #[test]
    fn consecutive_gtids_form_one_run() {
        let mut checksums = GtidChecksums::default();
        for sequence in 1..=1000 {
            let source = Uuid([7; 16]).into();
            checksums.insert(Gtid { source, sequence }, sequence as u32);
        }
        assert!(checksums.runs.values().all(|runs| runs.len() == 1));
    }
}
