use std::collections::BTreeMap;

/// What somebody wants to change of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Alteration {
    pub schema: String,
    pub table: String,
    /// What stands behind `ALTER TABLE name`.
    pub change: String,
    /// Those of the client's session on which the meaning of the change depends. Without any it has the cluster's.
    pub settings: BTreeMap<String, String>,
}
