//! Finds the destination of a request from its head.

use std::sync::Arc;

use bytes::Bytes;
use hearth_aws_protocol::other_service::UnmodeledService;
use hearth_core::ids::AccountId;
use hearth_core::names::{aws_service, host_name, is_own_aws_name};
use hearth_kit::Service;
use hearth_lambda::function_url::address::FunctionUrlTarget;
use hearth_lambda::links;
use http::Response;
use http::request::Parts;

use super::console::sign_in::{SIGN_IN_LINK_PATH, SignInStep};
use super::proxy::{self, ProxyTarget};
use super::{cors, frontends, origin, public, s3_events, url};
use crate::app::App;
use crate::auth::legacy;
use crate::endpoint::PublicEndpoint;
use crate::services::ServiceNameSource;

/// The destination of a request. The first variant that matches applies.
#[derive(Debug)]
pub(super) enum Destination {
    /// A function URL, by its host or path.
    FunctionUrl(FunctionUrlTarget),
    /// An endpoint that a service serves itself, such as an API, and the account that owns it.
    Frontend(Arc<Service>, AccountId),
    /// A signed link to a code package.
    CodeDownload,
    /// The endpoint for the event notifications of an external S3 server.
    S3Events,
    /// A public document: the cluster's names and CA, or the keys of its identity tokens.
    Discovery(Response<Bytes>),
    /// A sign-in link of the console.
    SignIn(SignInStep),
    /// A file of the console, or the rejection of a request to its port.
    Console(Response<Bytes>),
    /// A browser's preflight for Lambda's API. Preflights are not signed.
    Preflight(Response<Bytes>),
    /// The API of one of Hearth's services.
    Service(Arc<Service>, ServiceNameSource),
    /// S3, DynamoDB, Kinesis or SQS on another server.
    Proxy(ProxyTarget),
    /// An AWS service that Hearth does not have.
    UnknownService(UnmodeledService),
}

/// Returns the destination of a request. It may rewrite the URL into the form that the destination
/// expects.
pub(super) fn route(app: &App, parts: &mut Parts) -> Destination {
    // HTTP/2 has the host only in the URL, where a rewrite would lose it.
    if let Some(host) = parts
        .uri
        .authority()
        .and_then(|host| host.as_str().parse().ok())
    {
        parts.headers.entry(http::header::HOST).or_insert(host);
    }
    if let Some(target) = url::target(app, &parts.uri, &parts.headers) {
        return Destination::FunctionUrl(target);
    }
    if let Some((service, owner)) = frontends::find_service(app, parts) {
        return Destination::Frontend(Arc::clone(service), owner);
    }
    if parts.uri.path().starts_with(links::PREFIX) {
        return Destination::CodeDownload;
    }
    if s3_events::is_report(app, parts) {
        return Destination::S3Events;
    }
    let endpoint = || PublicEndpoint::from_app(app).respond(parts);
    if let Some(document) = app.iam.discovery.respond(parts).or_else(endpoint) {
        return Destination::Discovery(document);
    }
    if parts.uri.path() == SIGN_IN_LINK_PATH && parts.method == http::Method::POST {
        return Destination::SignIn(SignInStep::CreateLink);
    }
    if let Some(preflight) = cors::preflight(parts) {
        return Destination::Preflight(preflight);
    }
    legacy::add_service_scope(parts);
    if let Some((service, source)) = app.services.find(parts) {
        return Destination::Service(Arc::clone(service), source);
    }
    if let Some(service) = UnmodeledService::from_request(parts, app.auth.services()) {
        return proxy::find_target(app, parts, service)
            .map_or_else(Destination::UnknownService, Destination::Proxy);
    }
    if let Some(service) = blocked_service(parts) {
        return Destination::UnknownService(service);
    }
    if let Some(target) = proxy::find_unsigned_s3(app, parts) {
        return Destination::Proxy(target);
    }
    Destination::Service(
        Arc::clone(app.services.default_service()),
        ServiceNameSource::Whole,
    )
}

/// Returns the service of an unsigned request whose host name is that of another AWS service.
fn blocked_service(parts: &Parts) -> Option<UnmodeledService> {
    if !public::is_unsigned(parts) {
        return None;
    }
    let host = host_name(&origin::request_origin(parts));
    let service = aws_service(&host).filter(|_| !is_own_aws_name(&host))?;
    Some(UnmodeledService::named(parts, service))
}
