//! Adding, removing and identifying nodes.

mod wrong_directory;
