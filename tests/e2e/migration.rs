//! Moving data and writes into a cluster and out of it.

mod follow;
mod random_tables;
