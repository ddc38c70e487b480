//! Sandboxes created by an OCI runtime (runc, crun, gVisor's runsc, Kata's). Any program with the
//! same command line works.
//!
//! ```text
//! worker process                          shim process (one a sandbox)              sandbox
//!   OciDriver ==== seqpacket ====> shim -- create, start ----> OCI runtime --> program
//!     parts of the native driver       mounts, config.json, exit status
//! ```
//!
//! The native driver creates the parts of a sandbox: the network namespace with the Runtime API's
//! listener, the control group and `/tmp`. So limits, freezing, the network and the memory report
//! are the same. Only the isolation comes from the OCI runtime. A shim dies with its worker, and
//! its sandbox dies with the shim.

mod bundle;
mod config;
mod directory;
mod driver;
mod init_files;
pub mod shim;
mod wire;

pub use config::{ExitSource, OciConfig};
pub use driver::OciDriver;
