//! Integration tests that run Raft clusters over real sockets. They share one test binary, because
//! each separate binary would have to be built with all of openraft.

mod broken_calls;
mod cluster;
mod folders;
mod harness;
mod heartbeats;
mod images;
mod members;
mod promises;
mod purge;
mod snapshots;
