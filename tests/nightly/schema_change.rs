//! Tests of online schema changes, started with `quorate alter` or with `ALTER TABLE` through the
//! proxy.

mod django;
mod duration;
mod foreign_keys;
mod table_test;
mod through_proxy;
mod triggers;
