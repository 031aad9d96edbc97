//! XA transactions.

mod failover;
