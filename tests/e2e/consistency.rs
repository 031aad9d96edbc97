//! Comparison of tables between servers.

mod verify_command;
