//! Adding, removing and identifying nodes.

mod add_node;
mod placement;
mod wrong_directory;
