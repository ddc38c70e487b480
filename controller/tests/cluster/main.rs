//! Tests of controllers in one process over loopback. The tests call their gRPC services, and have
//! scripted workers. Each controller has a runtime of its own, so dropping the runtime stops all
//! its tasks at once.

#![expect(
    clippy::tests_outside_test_module,
    clippy::unwrap_used,
    reason = "the whole crate is a test"
)]

mod catalog;
mod code;
mod failover;
mod functions;
mod harness;
mod log_groups;
mod membership;
mod messages;
mod reservations;
mod scripted_worker;
mod workers;
