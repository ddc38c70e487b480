//! Tests of controllers in one process over loopback. The tests call their gRPC services, and have
//! scripted workers. Each controller has a runtime of its own, so dropping the runtime stops all
//! its tasks at once.
//!
//! The tests of Raft and of the blob stores are in this program too, because a program of their own
//! would compile openraft and tonic again.

#![expect(
    clippy::tests_outside_test_module,
    clippy::unwrap_used,
    reason = "the whole crate is a test"
)]

mod batches;
mod blobs_contract;
mod catalog;
mod code;
mod failover;
mod functions;
mod harness;
mod log_groups;
mod membership;
mod messages;
mod raft_cluster;
mod raft_kill;
mod raft_support;
mod reservations;
mod scripted_worker;
mod workers;
