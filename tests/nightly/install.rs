//! Tests of installation, preflight checks and bootstrap.

mod bootstrap;
mod character_set;
mod debian_package;
mod distributions;
mod first_day;
mod fixed_options;
mod guide;
mod mysql_copy;
mod routine_tasks;
mod runbooks;
