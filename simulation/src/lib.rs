//! Deterministic simulation of a Quorate cluster.
//!
//! The production node code runs on one thread, in simulated time, against a simulated network,
//! simulated disks and simulated MySQL servers. A [`Cluster`] injects faults and checks the
//! protocol's invariants while clients read and write. [`run`] draws the faults from a seed,
//! [`scenarios`] scripts them, and [`mutation`] disables safety rules to show that the checks
//! detect their absence. [`deployment`] reads a user's setup and faults from a file.
//! [`model`] is a separate, exhaustive model checker. The `sim` binary is the
//! command line for all of them.
//!
//! # Invariants
//! - The same seed produces the same trace, byte for byte.
//! - The code under test is production code. Only sockets, clocks, disks and mysqld processes are
//!   simulated.
//! - A process runs only one simulation, because some libraries have a process-wide random
//!   generator.

pub mod chaos;
pub mod cluster;
pub mod deployment;
mod disk;
pub mod history;
mod invariants;
pub mod model;
pub mod mutation;
pub mod mysqld;
mod network;
mod node;
mod random;
pub mod report;
pub mod run;
pub mod scenarios;
mod stall;
mod workload;
mod world;

pub use cluster::{Cluster, RareEventCounts, Setup, Violation, replacement};
pub use disk::SyncBehavior;
pub use network::{Clock, MachineNet, SimulatedNet};
pub use random::Random;
