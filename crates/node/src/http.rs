//! The node's HTTP interface: Prometheus metrics, `/healthz`, the status and history as JSON, and
//! the dashboard.
//!
//! This module defines the routes and the JSON formats, which are a released interface. The data
//! comes from a [`StatusSource`]. The health endpoints for load balancers have a separate listener
//! in `announce`.

mod client;
mod history;
mod serve;
mod status;
#[cfg(test)]
mod tests;

pub use client::{FetchError, fetch_status};
pub use history::{EventKind, HistoryEvent, HistoryJson, LiveJson, Sample};
pub(crate) use serve::serve_on;
pub use serve::{METRICS_CONTENT_TYPE, StatusSource, router, serve};
pub use status::{
    Committed, FollowingJson, HeldUpJson, HolderJson, LogJson, NodeJson, RaftJson, RecentEvent,
    RetentionJson, StatusJson, TableChangeJson,
};
