//! Tests of DDL whose result depends on the session or on the server that runs it.

mod auto_increment;
mod crash_recovery;
mod failed_alter;
mod inexact_definitions;
mod permissive_settings;
mod session_settings;
