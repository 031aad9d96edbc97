//! The harness for end-to-end tests, which the chaos test and the benchmarks also use.
//!
//! It runs a [`Cluster`] of real `quorate` processes, each with a real mysqld. Connections between
//! nodes pass through TCP relays that can reset, stall or delay them. The harness also provides SQL
//! clients that generate load, and assertions that all servers are equal and that no acknowledged
//! row was lost.
//!
//! # Invariants
//! - The harness stops every process that it started, by its PID.
//! - Everything listens on loopback only, on ports that were free.
//! - A failed test keeps its directory (logs, config files and data) and prints the path.

mod alone;
mod audit;
mod backup;
mod certificates;
mod client_script;
mod cluster;
mod commands;
mod containers;
mod data_folder;
mod equality;
mod errant;
mod http;
mod identity;
mod layout;
mod logs;
mod machine;
pub mod messages;
mod mock_node;
mod node_process;
mod options;
mod packet_filter;
mod ports;
mod preload;
mod proxy;
mod reaper;
mod relay;
mod released;
mod released_lists;
mod rolling_restart;
mod side;
mod small_disk;
mod sql;
mod status;
mod sysbench;
mod tools;
mod undisturbed;
mod writer;

pub use alone::Alone;
pub use audit::{assert_rows_survived, written_rows};
pub use backup::{Archiver, RestorePoint, assert_restores, cluster_backup_dir};
pub use certificates::{make_certs, member_tls, port_certificate};
pub use client_script::ClientScript;
pub use cluster::Cluster;
pub use commands::run_quorate;
pub use containers::{Network, checked_output};
pub use data_folder::{binlog_comes_to_hold, wait_until_server_ended};
pub use equality::{assert_servers_equal, fingerprint};
pub use errant::{
    ERRANT_ID, assert_nothing_beside, change_without_logging, copy_folder, make_errant,
    make_errant_unseen, replace_folder,
};
pub use logs::PEER_LOST;
pub use machine::{eventually, wait_for};
pub use mock_node::{healthy_view, status_output};
pub use node_process::{NodeProcess, Signal};
pub use options::Options;
pub use packet_filter::PacketFilter;
pub use ports::free_ports;
pub use preload::build_preload;
pub use proxy::can_log_in;
pub use relay::{Flow, Links, Relay};
pub use released::{Release, released_program};
pub use released_lists::{JsonDocuments, ReleasedList, path_exists};
pub use side::{ADMIN, follow, write_side};
pub use small_disk::SmallDisk;
pub use sql::{Sql, SqlError};
pub use status::Status;
pub use sysbench::{Running, Sysbench, SysbenchReport};
pub use tools::{
    debian_packages, mysql, mysql_tests, node_with, older_mysql, python_mysql_replication,
    python_with, run_as_root,
};
pub use undisturbed::undisturbed;
pub use writer::{Outcomes, Reader, Writer};
