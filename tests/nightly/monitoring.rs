//! Tests of the status, metrics, alerts and dashboards.

mod dashboard;
mod node_health;
mod prometheus;
mod status_accuracy;
