//! The parts that all roles of Hearth (controller, worker, gateway) share: clock and randomness,
//! configuration, telemetry, admin port, shutdown, sockets, gRPC settings, TLS between nodes and
//! the data directory.
//!
//! This crate knows nothing of functions, sandboxes and grants.

pub mod admin;
pub mod blocking;
pub mod client_tls;
pub mod clock;
pub mod config;
pub mod credentials;
pub mod data_dir;
pub mod development;
pub mod dir_watcher;
pub mod disk;
pub mod dns;
pub mod grpc;
pub mod health;
pub mod installer;
pub mod listen;
pub mod metrics;
pub mod net;
pub mod node_env;
pub mod own_ports;
pub mod random;
pub mod shutdown;
pub mod slots;
mod stderr;
pub mod subcommand;
pub mod telemetry;
pub mod tls;
pub mod top_metrics;

pub use node_env::NodeEnv;

/// Returns Hearth's version, such as `0.1.0`.
///
/// The executable has this text in one place, which the optimiser cannot inline. The installation
/// tests change it there, to upgrade the file that ships to "the next version" without a second build.
pub fn version() -> &'static str {
    let labelled = std::hint::black_box(concat!("hearth-version=", env!("CARGO_PKG_VERSION")));
    labelled.trim_start_matches("hearth-version=")
}
