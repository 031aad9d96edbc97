//! Online schema change of tables that have foreign keys, or are referenced by them (design decision 12).
//!
//! The shadow table has no foreign keys while it is filled, because its outdated rows would keep clients from deleting
//! their parents. It gets them during the cutover, while all related tables are locked.

mod attach;
mod children;
mod constraint;
mod indexes;
mod parents;
mod stand_ins;
mod swap;

use serde::{Deserialize, Serialize};

pub(super) use self::attach::attach_to_missing_parents;
pub(super) use self::children::check_children;
pub(super) use self::constraint::ForeignKey;
pub(super) use self::indexes::index_ids;
pub(super) use self::parents::{AlteredTable, OrphanCheck, WatchedParent};
pub(super) use self::stand_ins::StandInParents;
pub use self::swap::ForeignKeyCutover;

/// The foreign keys of the altered table, as MySQL defined them when it ran the `ALTER TABLE` on the empty shadow
/// table. Stored in the progress row, so its field names must not change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ForeignKeyPlan {
    attachment: attach::Attachment,
    /// The names of the new foreign keys that the existing rows must satisfy.
    validated: Vec<String>,
}

impl ForeignKeyPlan {
    pub(super) fn keys(&self) -> &[ForeignKey] {
        &self.attachment.keys
    }

    pub(super) fn validated_keys(&self) -> impl Iterator<Item = &ForeignKey> {
        let keys = self.keys().iter();
        keys.filter(|key| self.validated.contains(&key.name))
    }
}
