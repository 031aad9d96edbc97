//! The status, metrics, alerts and dashboards.

mod configuration;
mod sessions;
mod status;
