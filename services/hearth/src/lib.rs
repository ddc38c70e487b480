//! Hearth's own API, which the console, `hearth why` and `hearth top` use. Its model is
//! `service-2.json`, from which `cargo xtask models` writes `model.json` and `model.rs`.
//!
//! - `access`: authorization for each function.
//! - `cluster`: GetCluster, ListSandboxes and ListUnbackedReservations.
//! - `invocations`: ListInvocations and GetInvocation.
//! - `sign_in`: the codes of the console's sign-in links.

mod access;
mod cluster;
mod invocations;
pub mod model;
pub mod sign_in;

use std::sync::LazyLock;

use hearth_aws_protocol::model::Model;
use hearth_kit::Service;
pub use model::*;

static MODEL: LazyLock<Model> = LazyLock::new(|| Model::read(include_str!("../model.json")));

/// Returns the service with its operations and their handlers. The node must have the components
/// `FunctionContext`, `ControllerClient` and `ManagementAccount`.
pub fn service() -> Service {
    Service::new(&MODEL, |_, _, _| Vec::new())
        .with_authorizer(access::authorize)
        .with_cancel_on_disconnect(&["GetInvocation", "ListInvocations"])
        .with_periodic_task(|cx| Box::pin(sign_in::delete_expired(cx)))
        .on(invocations::list)
        .on(invocations::get)
        .on(cluster::get)
        .on(cluster::list_sandboxes)
        .on(cluster::list_unbacked_reservations)
}
