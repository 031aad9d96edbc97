//! Failover and switchover.

mod partition;
mod primary_crash;
mod sigterm;
mod switchover;
