//! The harness for end-to-end tests, which the chaos test and the benchmarks also use.
//!
//! It runs a [`Cluster`] of real `quorate` processes, each with a real mysqld. Connections between
//! nodes pass through TCP relays that can reset, stall or delay them, or the nodes run on
//! separate [`Machines`]. The harness also provides SQL
//! clients that generate load, and assertions that all servers are equal and that no acknowledged
//! row was lost.
//!
//! # Invariants
//! - The harness stops every process that it started, by its PID.
//! - Everything listens on loopback, on ports that were free, or in private network namespaces.
//! - A failed test keeps its directory (logs, config files and data) and prints the path.

mod backup;
mod certificates;
mod client_script;
mod cluster;
mod commands;
mod commit_monitor;
mod containers;
mod datadir;
mod demo;
mod disk_faults;
mod entry_point;
mod equality;
mod errant;
mod external_tools;
mod follow_command;
mod gray_faults;
mod haproxy;
mod http;
mod init_layout;
mod layout;
mod logs;
mod machines;
pub mod messages;
mod mock_node;
mod mysqld_process;
mod node_process;
mod options;
mod packet_filter;
mod panic_hook;
mod polling;
mod ports;
mod power;
mod preload;
mod proxy;
mod random_test;
mod reaper;
mod relay;
mod released;
mod released_lists;
mod rolling_restart;
mod row_audit;
mod seed;
mod server_uuid;
mod sessions;
mod slot;
mod small_disk;
mod sql;
mod stalls;
mod standalone_proxy;
mod standalone_server;
mod status;
mod steal_retry;
mod sysbench;
mod writer;

pub use backup::{
    Archiver, EVENT_STATUSES, RestorePoint, assert_restores, cluster_backup_dir,
    wait_until_archived,
};
pub use certificates::{client_port_tls_config, generate_certs, load_node_tls};
pub use client_script::ClientScript;
pub use cluster::Cluster;
pub use commands::run_quorate;
pub use commit_monitor::{CommitMonitor, CommitTimes};
pub use containers::{ContainerNetwork, checked_output};
pub use datadir::{wait_for_binlog_text, wait_for_server_exit};
pub use demo::DemoSandbox;
pub use disk_faults::{DiskFault, DiskFaultShim};
pub use entry_point::{EntryPoint, NodeOnlyFeature};
pub use equality::{assert_servers_equal, fingerprint};
pub use errant::{
    ERRANT_ID, assert_no_clone_leftovers, change_without_logging, copy_dir, make_errant,
    make_errant_while_paused, replace_dir,
};
pub use external_tools::{
    client_tool, debian_packages, mysql, mysql_test_suite, npm_install, older_mysql,
    python_mysql_replication, python_with, run_as_root,
};
pub use follow_command::{CREATE_ADMIN_SQL, run_follow, write_follow_config};
pub use gray_faults::GrayFault;
pub use haproxy::Haproxy;
pub use http::http_get;
pub use logs::PEER_LOST;
pub use machines::{Machines, Packets, exec_in_private_network, run_in_private_network};
pub use mock_node::{healthy_view, status_output};
pub use mysqld_process::MysqldProcess;
pub use node_process::{NodeProcess, Signal, process_state};
pub use options::ClusterOptions;
pub use packet_filter::PacketFilter;
pub use polling::{eventually, wait_for};
pub use ports::free_ports;
pub use preload::build_preload;
pub use proxy::can_log_in;
pub use quorate_net::{TcpRelay, TrafficMode};
pub use random_test::run_random_test;
pub use relay::{PeerLinks, start_relay};
pub use released::{Release, released_binary};
pub use released_lists::{JsonDocuments, ReleasedList, path_exists};
pub use row_audit::{assert_rows_survived, written_rows};
pub use seed::test_seed;
pub use small_disk::SmallDisk;
pub use sql::{SqlClient, SqlError};
pub use standalone_proxy::ProxyProcess;
pub use standalone_server::StandaloneServer;
pub use status::ClusterStatus;
pub use steal_retry::{TimingChecks, TimingFailure, retry_on_cpu_steal};
pub use sysbench::{Sysbench, SysbenchProcess, SysbenchReport};
pub use writer::{RowReader, RowWriter, WriteOutcomes};
