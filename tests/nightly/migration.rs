//! Moving data and writes into a cluster and out of it.

mod existing_replica;
mod second_region;
mod source_errors;
