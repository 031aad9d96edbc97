//! Online schema change.

mod online_alter;
mod random_tables;
