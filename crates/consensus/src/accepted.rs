//! The index of accepted transactions, which records where in the Raft log each one is stored.
//!
//! The log also contains rejected transactions. The state machine adds only the accepted ones to
//! this index, and [`AcceptedLog`](crate::AcceptedLog) reads the log through it.

mod index;

pub(crate) use index::{AcceptedIndex, for_each_record};
