//! Tests of migrating data and write traffic into and out of a cluster.

mod chaos;
mod existing_replica;
mod full_log;
mod initial_copy;
mod lagging_cluster;
mod load;
mod refusals;
mod second_region;
mod source_errors;
mod switch_checks;
