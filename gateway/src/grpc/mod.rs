//! The native gRPC API (`proto/hearth/v1`), with health and reflection.
//!
//! A method becomes a request to AWS's API (`request`), which takes the path of HTTP requests
//! (`call`). So there is no authorization or audit code here, only conversions: in `functions`,
//! `invocation` and `logs`. `stream` reads streamed responses, and `status` converts errors.
//! `cluster` has the one method without an AWS operation.

mod call;
mod cluster;
mod functions;
mod health;
mod invocation;
mod json;
mod logs;
mod request;
mod status;
mod stream;

use std::sync::Arc;

use hearth_core::limits::{
    CONTROL_REQUEST_MAX_BYTES, SYNC_REQUEST_MAX_BYTES, SYNC_RESPONSE_MAX_BYTES,
};
use hearth_node::shutdown::Shutdown;
use hearth_proto::v1 as pb;
use pb::cluster_server::ClusterServer;
use pb::functions_server::FunctionsServer;
use pb::invocation_server::InvocationServer;
use pb::log_service_server::LogServiceServer;
use tonic::service::Routes;

pub(crate) use self::call::Call;
use crate::app::App;

/// The maximum size of a message without its payload.
const ENVELOPE_BYTES: usize = 64 << 10;
/// The maximum size of requests to the unauthenticated health and reflection services. It is small,
/// because they contain only the name of a service or a file.
const OPEN_MAX_BYTES: usize = 4 << 10;

/// The error if the services cannot be built.
#[derive(Debug, thiserror::Error)]
#[error("reflection of the gRPC services")]
pub(crate) struct RoutesError(#[source] tonic_reflection::server::Error);

/// Returns all services. Health and reflection are open to every client, as load balancers and
/// tools expect. The other services require credentials.
pub(crate) async fn routes(app: &Arc<App>, shutdown: &Shutdown) -> Result<Routes, RoutesError> {
    let (reporter, health_service) = tonic_health::server::health_reporter();
    health::set_status(&reporter, false).await;
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(pb::DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let reflection_v1 = reflection().build_v1().map_err(RoutesError)?;
    let reflection_v1alpha = reflection().build_v1alpha().map_err(RoutesError)?;
    let functions = FunctionsServer::new(functions::FunctionsService)
        .max_decoding_message_size(CONTROL_REQUEST_MAX_BYTES);
    let invocation = InvocationServer::new(invocation::InvocationService)
        .max_decoding_message_size(SYNC_REQUEST_MAX_BYTES + ENVELOPE_BYTES)
        .max_encoding_message_size(SYNC_RESPONSE_MAX_BYTES + ENVELOPE_BYTES);
    let logs = LogServiceServer::new(logs::LogsService).max_decoding_message_size(ENVELOPE_BYTES);
    let cluster =
        ClusterServer::new(cluster::ClusterService).max_decoding_message_size(ENVELOPE_BYTES);
    let health_service = health_service.max_decoding_message_size(OPEN_MAX_BYTES);
    let following = health::follow(reporter, app.admission.drain.clone(), shutdown.token());
    shutdown.spawn("gRPC health", following);
    Ok(Routes::new(health_service)
        .add_service(reflection_v1.max_decoding_message_size(OPEN_MAX_BYTES))
        .add_service(reflection_v1alpha.max_decoding_message_size(OPEN_MAX_BYTES))
        .add_service(functions)
        .add_service(invocation)
        .add_service(logs)
        .add_service(cluster)
        .prepare())
}
