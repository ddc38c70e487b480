//! Keeps the status of the gRPC health service up to date. All services are healthy unless the
//! gateway is draining, so that clients and load balancers switch to another gateway during a
//! drain, as with `/readyz`.

use hearth_proto::v1 as pb;
use hearth_routing::DrainHandle;
use pb::cluster_server::ClusterServer;
use pb::functions_server::FunctionsServer;
use pb::invocation_server::InvocationServer;
use pb::log_service_server::LogServiceServer;
use tokio_util::sync::CancellationToken;
use tonic::server::NamedService as _;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use super::{cluster, functions, invocation, logs};

/// The names of the services. The empty name means the whole server.
const SERVICES: [&str; 5] = [
    "",
    ClusterServer::<cluster::ClusterService>::NAME,
    FunctionsServer::<functions::FunctionsService>::NAME,
    InvocationServer::<invocation::InvocationService>::NAME,
    LogServiceServer::<logs::LogsService>::NAME,
];

/// Sets the same state for all services.
pub(super) async fn set_status(health: &HealthReporter, drains: bool) {
    let status = if drains {
        ServingStatus::NotServing
    } else {
        ServingStatus::Serving
    };
    for service in SERVICES {
        health.set_service_status(service, status).await;
    }
}

/// Updates the state when the gateway starts or stops draining, until `token` is cancelled.
pub(super) async fn follow(health: HealthReporter, drain: DrainHandle, token: CancellationToken) {
    for drains in [true, false].into_iter().cycle() {
        tokio::select! {
            () = token.cancelled() => return,
            () = drain.until(drains) => set_status(&health, drains).await,
        }
    }
}
