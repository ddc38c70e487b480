//! The native driver. It builds sandboxes from Linux namespaces, cgroups and seccomp, without a
//! container engine.
//!
//! ```text
//! worker process                                   spawner process (one)         sandbox
//!   NativeDriver -- client ==== seqpacket ====> spawner -- clone3 --> init (pid 1) --> program
//!     pools: netns + listener, cgroups            (rootfs::prepare)    (rootfs::assemble, seccomp)
//! ```
//!
//! The worker creates some parts in advance (network namespaces, cgroups) and sends their
//! descriptors to the spawner. The spawner clones the process, and init builds the sandbox from
//! inside. For kill, freeze and limits the worker calls the kernel directly.

mod access;
mod ceiling;
pub mod cgroup;
pub(in crate::sandbox) mod cleaner;
mod client;
mod clone;
pub(in crate::sandbox) mod config;
pub(in crate::sandbox) mod control;
mod cpu_times;
mod diagnosis;
pub(in crate::sandbox) mod driver;
mod init;
pub(in crate::sandbox) mod netns;
mod network;
pub(in crate::sandbox) mod oci_init;
pub(in crate::sandbox) mod owners;
mod parts;
mod prebuilt;
mod prepared;
pub(in crate::sandbox) mod processes;
pub(in crate::sandbox) mod rootfs;
pub(in crate::sandbox) mod scratch;
pub(in crate::sandbox) mod seccomp;
pub(in crate::sandbox) mod slots;
mod snapshot;
pub mod spawner;
mod standby;
pub(in crate::sandbox) mod step;
mod supervise;
pub(in crate::sandbox) mod wire;

pub use config::{CgroupConfig, NativeConfig, Network, SpawnerCommand};
pub use diagnosis::diagnose_host;
pub use driver::NativeDriver;
pub use network::{Destination, DestinationError, NetworkConfig};
