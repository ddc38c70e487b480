//! Tests of the sandbox drivers on this host, as root.

mod lifecycle;
mod limits;
mod native;
mod oci;
mod prepared;
mod snapshots;
mod support;
