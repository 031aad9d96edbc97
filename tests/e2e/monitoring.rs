//! The status, metrics, alerts and dashboards.

mod status;
