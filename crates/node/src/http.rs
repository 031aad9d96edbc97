//! The node's HTTP interface: Prometheus metrics, `/healthz`, the status and history as JSON, and
//! the dashboard.
//!
//! This module defines the routes and the JSON formats, which are a released interface. The data
//! comes from a [`StatusSource`]. The health endpoints for load balancers have a separate listener
//! in `announce`.

mod client;
mod serve;
#[cfg(test)]
mod tests;

pub use crate::history::json::{
    ChartSample, HistoryEvent, HistoryEventKind, HistoryJson, LiveSamplesJson,
};
pub(crate) use client::send_request;
pub use client::{FetchError, fetch_document, fetch_status};
pub(crate) use serve::serve_incoming;
pub use serve::{HealthCheckError, METRICS_CONTENT_TYPE, StatusSource, router, serve};
