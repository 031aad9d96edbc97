//! Tests of DDL whose result depends on the session or on the server that runs it.

mod auto_increment;
mod permissive_settings;
mod session_settings;
