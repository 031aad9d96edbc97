//! XA transactions.

mod applier_deadlock;
mod failover;
