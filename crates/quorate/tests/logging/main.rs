//! Tests of the log output of the `quorate` binary.

mod json_log;
mod unread_messages;
