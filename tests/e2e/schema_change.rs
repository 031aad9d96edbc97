//! Online schema change.

mod online_alter;
