//! The client ports: session migration, read/write splitting and read-only routing.

mod health_checks;
mod packets;
mod read_freshness;
mod session_migration;
mod split_port;
mod stable_views;
mod standalone;
mod stored_programs;
