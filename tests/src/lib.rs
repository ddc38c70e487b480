//! The shared parts of the Rust benchmarks: a real cluster of real processes, and signed
//! requests to it. This crate has no tests.

pub mod cluster;
pub mod http;
