//! Tests of XA transactions.

mod applier_deadlock;
