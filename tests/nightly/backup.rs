//! Tests of backups, binlog archiving and point-in-time recovery.

mod archive_gap;
mod encryption;
mod full_disk;
mod merged_replay;
mod mixed_load;
mod object_store;
mod point_in_time;
mod restore_rows;
mod source_promotion;
mod table_test;
