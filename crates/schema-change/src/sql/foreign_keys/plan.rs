//! The foreign keys of a table before and after its schema change.

use serde::{Deserialize, Serialize};

use super::attach::Attachment;
use super::constraint::ForeignKey;

/// The foreign keys of the altered table, as MySQL defined them when it ran the `ALTER TABLE` on the empty shadow
/// table. Stored in the progress row, so its field names must not change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::sql) struct ForeignKeyPlan {
    /// The keys before the change.
    pub(super) original: Vec<ForeignKey>,
    /// The keys after the change.
    pub(super) attachment: Attachment,
    /// The names of the new foreign keys that the existing rows must satisfy.
    pub(super) validated: Vec<String>,
}
