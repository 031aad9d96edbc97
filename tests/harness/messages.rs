//! Fragments of Quorate's messages that tests depend on.
//!
//! Prefer an error code, an exit status, a JSON field, a metric, or a name that the message must contain. Add
//! a fragment only if nothing else distinguishes two outcomes.
//!
//! The test `tidy::messages` fails if a string literal of `log` or `output` no longer occurs in the product's
//! sources. Use `concat!` for a message that the product assembles from several literals.
//!
//! When you reword a message that a test also expects from a released binary, add the old fragment to
//! `released`.

#![allow(missing_docs, reason = "each constant is described by its text")]

mod external;
mod log;
mod output;
pub mod released;

pub use external::*;
pub use log::*;
pub use output::*;
