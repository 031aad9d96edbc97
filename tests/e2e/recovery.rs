//! Repair of servers and of the cluster after failures and manual changes.

mod total_crash;
mod unaccepted_transactions;
