//! A whole cluster in one thread. Real controllers, workers and gateways run on a simulated
//! network, simulated disks and clocks and fake sandboxes. One seed determines the faults and the
//! load. The cluster's invariants are checked after every step. `README.md` says how to use the
//! simulation.
//!
//! The crate also has two parts for any test: a linearizability checker ([`linearizability`]) and the
//! semantics of calls to a function's metadata ([`history`]).

#[cfg(tokio_unstable)]
pub mod command;
pub mod history;
pub mod invariants;
pub mod ledger;
pub mod linearizability;
pub mod plan;
pub mod rng;
pub mod tally;
#[cfg(tokio_unstable)]
pub mod world;
