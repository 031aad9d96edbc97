//! Terminal interaction shared by the commands.
//!
//! These modules format tables, sizes, times, progress lines and shell commands, parse durations,
//! and handle the signals that interrupt a command.

pub mod interrupt;
pub mod json;
pub mod print;
pub mod progress;
pub mod shell;
pub mod size;
pub mod table;
pub mod time;
pub mod watch;
