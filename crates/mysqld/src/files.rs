//! File system primitives: crash-safe file replacement and advisory file locks.

pub(crate) mod lock;
pub(crate) mod original_files;
pub(crate) mod replace;
