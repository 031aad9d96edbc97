//! Tests of the status, metrics, alerts and dashboards.

mod browser;
mod client_view;
mod connection_limit;
mod dashboard;
mod idle_connections;
mod node_health;
mod prometheus;
mod secrecy;
mod sessions;
mod status_accuracy;
