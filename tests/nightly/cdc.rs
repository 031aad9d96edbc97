//! Tests of change data capture (CDC) from the binlog feed.

mod binlog_export;
mod failover;
mod read_write_port;
mod snapshot;
