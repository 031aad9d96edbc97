//! Online schema change.

mod random_tables;
mod through_proxy;
