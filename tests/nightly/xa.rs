//! XA transactions.

mod applier_deadlock;
