//! Integration tests that run Raft clusters over real sockets. They share one test binary, because
//! each separate binary would have to be built with all of openraft.

mod cluster;
mod harness;
mod heartbeats;
mod interrupted_requests;
mod members;
mod new_leader;
mod purge;
mod replaced_raft_dirs;
mod restored_raft_dirs;
mod safety;
mod snapshots;
