//! Installation, preflight checks and bootstrap.

mod check_command;
