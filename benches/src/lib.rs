//! Benchmarks that compare Quorate with MySQL's built-in replication.
//!
//! The `versus` binary starts three servers per system on this machine, runs sysbench against each
//! system, and prints throughput and latency, or what clients notice of a fault.
//! The `scale` binary measures Quorate alone, with many
//! connections, many tables or a large log. The `tools` binary times Quorate's commands beside other tools. See docs/develop/performance.md for results.
//!
//! # Invariants
//! - All compared systems give the same guarantee: before the client gets its OK, the commit is on
//!   the primary's disk and has reached one of two replicas. The MySQL setups sync commits in each
//!   server. Quorate syncs them in the Raft logs of a majority.
//! - Each simulated machine gets the same share of the CPUs in every system.
//! - A ratio only compares runs from the same invocation that were close together in time.

mod chart;
mod counts;
mod cpu_groups;
mod cpu_time;
mod fault_clients;
mod faults;
mod idle_pool;
mod launch;
mod machine;
mod mysql_replication;
mod preload;
mod router;
mod run;
mod scale;
mod server;
mod steady;
mod summary;
mod system;
mod table;
mod tools;
mod versus;
mod workload;

pub use scale::scale;
pub use tools::tools;
pub use versus::versus;
