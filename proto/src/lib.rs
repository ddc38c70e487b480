//! The protocols of Hearth: generated messages and services, and their conversions to `core`. The
//! one map between `core` errors and gRPC codes is here, too. The rules are in `core`.

#[cfg(test)]
mod compatibility;
pub mod convert;
pub mod status;

/// The messages that a streaming method returns.
pub type ResponseStream<T> = tonic::codegen::BoxStream<T>;

/// The public gRPC API.
pub mod v1 {
    #![allow(
        missing_debug_implementations,
        unreachable_pub,
        clippy::all,
        clippy::pedantic,
        reason = "generated"
    )]
    tonic::include_proto!("hearth.v1");
    /// The encoded descriptors, for reflection.
    pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/hearth_v1.bin"));
}

/// The messages between the nodes of one cluster. Users do not see them.
pub mod internal {
    pub mod v1 {
        #![allow(
            missing_debug_implementations,
            unreachable_pub,
            clippy::all,
            clippy::pedantic,
            reason = "generated"
        )]
        tonic::include_proto!("hearth.internal.v1");
    }
}
