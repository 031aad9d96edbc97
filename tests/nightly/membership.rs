//! Tests of adding, removing and identifying nodes.

mod add_and_remove;
mod new_node;
mod remote_node;
mod reporting_replica;
