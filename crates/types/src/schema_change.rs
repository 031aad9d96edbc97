//! The description of a requested online schema change.

use std::collections::BTreeMap;

/// The name of an extra column of the shadow table that is dropped at the cutover. Dropping it
/// makes transactions with an older snapshot fail with an error, instead of seeing a partly filled
/// table.
pub const GUARD_COLUMN: &str = "quorate_copied";

/// A requested online schema change: the target table and the `ALTER TABLE` clauses to apply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SchemaChangeSpec {
    pub schema: String,
    pub table: String,
    /// The part of the statement that follows `ALTER TABLE name`.
    pub change: String,
    /// The client's session variables that affect the meaning of the statement. If empty, the
    /// cluster's settings apply.
    pub settings: BTreeMap<String, String>,
}
