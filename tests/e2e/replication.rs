//! Replication of transactions and settings through the Raft log.

mod basic;
