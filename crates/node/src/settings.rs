//! Keeps the MySQL settings that affect the data equal on all servers, and records their history.

pub(crate) mod settings_history;
pub(crate) mod shared_settings;
pub(crate) mod statement_settings;
pub(crate) mod time_zones;
