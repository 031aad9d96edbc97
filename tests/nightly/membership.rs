//! Tests of adding, removing and identifying nodes.

mod add_and_remove;
