//! Tests on a real server, in one binary so that they are linked only once.

#[path = "../fixture/mod.rs"]
mod fixture;

mod account_hosts;
mod checksums;
mod foreign_keys;
mod real_accounts;
mod real_admin_sessions;
mod real_binlogs;
mod real_server;
mod real_start;
mod row_lookup;
mod sql_lexer;
mod stale_tablespaces;
mod statement_forms;
