//! Online schema change of tables that have foreign keys, or are referenced by them (design decision 12).
//!
//! The shadow table has no foreign keys while it is filled, because its outdated rows would keep clients from deleting
//! their parents. It gets them during the cutover, while all related tables are locked.

mod attach;
mod children;
mod constraint;
mod indexes;
mod parents;
mod plan;
mod stand_ins;
mod swap;

pub(super) use self::attach::attach_to_missing_parents;
pub(super) use self::parents::{AlteredTable, OrphanCheck, WatchedParents};
pub(super) use self::plan::ForeignKeyPlan;
pub(super) use self::stand_ins::StandInParents;
pub use self::swap::ForeignKeyCutover;
