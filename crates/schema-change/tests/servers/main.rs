//! Tests of the statements of an online schema change on a real server.

#[path = "../../../mysqld/tests/fixture/mod.rs"]
mod fixture;

mod conversions;
mod interrupted_cutover;
mod lossy_changes;
mod row_check;
mod triggers;
