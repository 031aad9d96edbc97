//! Compatibility with released versions.

mod released_interfaces;
