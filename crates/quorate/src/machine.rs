//! The resources of the local machine that a node runs on.
//!
//! `quorate_node` is generic over its network, mysqld host and disk, so that the simulation can
//! replace them. This module builds the real implementations, manages the process's open file
//! limit, and connects commands to the node and the mysqld of this machine.

pub(crate) mod buffer_pool;
pub(crate) mod client_options;
pub(crate) mod demo_control;
pub(crate) mod heartbeat;
pub(crate) mod local_mysqld;
pub(crate) mod local_node;
pub(crate) mod mysql_client;
pub(crate) mod open_files;
pub(crate) mod parts;
pub(crate) mod password_prompt;
pub(crate) mod peer_mysql;
pub(crate) mod process;
pub(crate) mod sessions;
pub(crate) mod time_zone;

/// The config file of a node that was installed from a package.
pub(crate) const NODE_CONFIG: &str = "/etc/quorate/node.toml";
