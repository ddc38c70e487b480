//! The controller's gRPC services: metadata operations, the catalog, sessions of workers, code
//! blobs and operators' commands. Decisions are in `state`, `leader` and `hearth_core`.

pub(crate) mod admin;
pub(crate) mod authorizer;
pub(crate) mod backup;
mod batch;
pub(crate) mod callers;
pub(crate) mod catalog;
pub(crate) mod code;
pub(crate) mod control;
mod enroll;
pub(crate) mod environments;
pub(crate) mod follow;
pub(crate) mod forward;
mod interfaces;
pub(crate) mod keys;
mod log_groups;
pub(crate) mod operations;
mod page;
pub(crate) mod readers;
pub(crate) mod registry;
pub(crate) mod roles;
mod size_quota;
pub(crate) mod sources;
pub(crate) mod trust;
