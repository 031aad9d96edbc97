//! The ports that applications connect to.
//!
//! `serve` accepts clients on the read-write, read-only and split ports, and connects each one to a
//! backend. `auth_warmup` prepares the replicas' authentication caches for those clients.

pub(crate) mod auth_warmup;
pub(crate) mod serve;
