//! Failover and switchover.

mod partition;
mod predicted_delay;
mod primary_crash;
mod sigterm;
mod switchover;
