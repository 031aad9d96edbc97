//! GTID sets for tests.

use quorate_types::GtidSet;

pub(crate) fn set(sequences: &str) -> GtidSet {
    format!("30b06607-e52b-11f1-b1db-02fc00000001:{sequences}")
        .parse()
        .unwrap()
}
