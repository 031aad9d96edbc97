//! Tests of installation, preflight checks and bootstrap.

mod bootstrap;
mod character_set;
mod debian_package;
mod distributions;
mod existing_server;
mod first_day;
mod fixed_options;
mod generated_accounts;
mod generated_servers;
mod guide;
mod journey;
mod mysql_copy;
mod routine_tasks;
mod runbooks;
