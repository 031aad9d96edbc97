//! Adding, removing and identifying nodes.

mod add_node;
mod wrong_directory;
