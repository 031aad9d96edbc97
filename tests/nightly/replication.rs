//! Tests of the replication of transactions and settings through the Raft log.

mod cascading_deletes;
mod failed_statements;
mod feed_address;
mod flow_control;
mod load_data;
mod memory_limits;
mod shared_settings;
mod table_test;
mod time_zones;
mod transaction_kinds;
mod unreplicated_objects;
