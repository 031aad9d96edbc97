//! Backups, binlog archiving and point-in-time recovery.

mod restore;
