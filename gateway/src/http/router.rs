//! Finds the destination of a request from its head.

use std::sync::Arc;

use bytes::Bytes;
use hearth_aws_protocol::other_service::UnmodeledService;
use hearth_aws_protocol::sigv4;
use hearth_core::custom_domains::USER_POOLS;
use hearth_core::hosts::{ResourceHost, ResourceKind};
use hearth_core::ids::AccountId;
use hearth_core::names::{
    API_PATH, FUNCTION_URL_PATH, USER_POOL_PATH, aws_service, host_name, is_own_aws_name,
};
use hearth_kit::Service;
use hearth_lambda::function_url::address::{self, FunctionUrlTarget};
use hearth_lambda::links;
use http::header::HOST;
use http::request::Parts;
use http::{Method, Response, StatusCode};

use super::console::sign_in::{SIGN_IN_LINK_PATH, SignInStep};
use super::handler::{HandledResponse, full};
use super::hosts::{self, CustomDomainMarker, HostOwner};
use super::proxy::{self, ProxyTarget};
use super::{cors, frontends, origin, public, s3_events};
use crate::app::App;
use crate::auth::legacy;
use crate::endpoint::PublicEndpoint;
use crate::services::ServiceNameSource;

/// The destination of a request.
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
    /// Nothing that the request's host serves.
    Rejection(HostRejection),
}

/// The reason why a host does not serve a request.
#[derive(Clone, Copy, Debug)]
pub(super) enum HostRejection {
    /// The host's owner has nothing at this URL.
    Forbidden,
    /// No web function has an endpoint at this host.
    NoEndpoint,
    /// Only the cluster's own names serve this URL.
    Misdirected,
    /// The gateway does not know all custom domains yet.
    Unavailable,
}

impl HostRejection {
    /// Returns the response. The connection must close if the request has an unread body.
    pub(super) fn respond(self, must_close: bool) -> HandledResponse {
        let (status, message) = match self {
            Self::Forbidden => (StatusCode::FORBIDDEN, "Forbidden"),
            Self::NoEndpoint => {
                let response = hearth_lambda_web::unknown_endpoint().map(full);
                return HandledResponse {
                    response,
                    must_close,
                };
            }
            Self::Misdirected => (
                StatusCode::MISDIRECTED_REQUEST,
                "Only the cluster's own host names serve this URL. If this is one, the operator must add it to the gateways' option `names`.",
            ),
            Self::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "Service Unavailable"),
        };
        frontends::reject(status, message, must_close)
    }
}

/// Returns the destination of a request, within the owner of its host. It may rewrite the URL into
/// the form that the destination expects.
pub(super) fn route(app: &App, parts: &mut Parts) -> Destination {
    // HTTP/2 has the host only in the URL, where a rewrite would lose it.
    let in_url = parts.uri.authority();
    if let Some(host) = in_url.and_then(|host| host.as_str().parse().ok()) {
        parts.headers.insert(HOST, host);
    }
    let host = host_name(hosts::authority(&parts.uri, &parts.headers));
    let routed = match hosts::owner(app, &host) {
        HostOwner::Cluster => Ok(route_cluster(app, parts)),
        HostOwner::Resource(resource) => route_resource(app, resource, parts),
        HostOwner::Unlisted if hosts::is_api_call(parts) => Ok(route_api_call(app, parts)),
        _ if hosts::is_api_call(parts) => route_foreign_call(app, parts),
        HostOwner::CustomDomain(service, account) => route_domain(app, service, account, parts),
        HostOwner::Unlisted if !is_path_form(parts) => Ok(route_cluster(app, parts)),
        HostOwner::Ambiguous if !app.services.mirror.is_complete() => {
            Err(HostRejection::Unavailable)
        }
        HostOwner::Unlisted | HostOwner::Ambiguous => Err(HostRejection::Misdirected),
    };
    routed.unwrap_or_else(Destination::Rejection)
}

/// Whether a request names an API, a function URL or a user pool's pages by its path.
fn is_path_form(parts: &Parts) -> bool {
    let prefixes = [API_PATH, FUNCTION_URL_PATH, USER_POOL_PATH];
    prefixes.iter().any(|one| parts.uri.path().starts_with(one))
}

fn frontend((service, owner): (&Arc<Service>, AccountId)) -> Destination {
    Destination::Frontend(Arc::clone(service), owner)
}

/// Routes a request to the host name of one resource.
fn route_resource(
    app: &App,
    resource: ResourceHost<'_>,
    parts: &mut Parts,
) -> Result<Destination, HostRejection> {
    let by_host = |service| hosts::frontend_by_host(app, service, None, parts).map(frontend);
    let found = match resource.kind {
        ResourceKind::Bucket | ResourceKind::Website => return route_bucket(app, parts),
        _ if resource.id.contains('.') => None,
        ResourceKind::WebEndpoint if !app.services.mirror.is_complete() => {
            return Err(HostRejection::Unavailable);
        }
        ResourceKind::WebEndpoint => {
            // A server trusts its host name, so no other domain may follow the endpoint's id.
            let found =
                by_host(hearth_lambda_web::SERVICE).filter(|_| resource.is_in_cluster_domain);
            return found.ok_or(HostRejection::NoEndpoint);
        }
        ResourceKind::Api => by_host("apigateway").or_else(|| by_host("apigatewayv2")),
        ResourceKind::UserPool if is_path_form(parts) => None,
        ResourceKind::UserPool => by_host(USER_POOLS),
        ResourceKind::FunctionUrl => {
            // A separate domain for function URLs excludes all but the cluster's own domains.
            let is_own = resource.is_in_cluster_domain;
            let domain = if is_own { "" } else { &*app.options.url_domain };
            let host = hosts::authority(&parts.uri, &parts.headers);
            let target = address::from_host(&parts.uri, host, &app.options.region, domain);
            target.map(Destination::FunctionUrl)
        }
    };
    found.ok_or(HostRejection::Forbidden)
}

/// Routes a request to a bucket's host name. SDKs also send calls of other services to names below
/// their endpoint.
fn route_bucket(app: &App, parts: &mut Parts) -> Result<Destination, HostRejection> {
    legacy::add_service_scope(parts);
    let target = match sigv4::claimed_service(parts).as_deref() {
        // Harmless: the request is rejected below.
        Some("s3") => proxy::find_target(app, parts, UnmodeledService::s3()).ok(),
        _ if hosts::is_api_call(parts) => return Ok(route_api_call(app, parts)),
        _ => proxy::find_unsigned_s3(app, parts),
    };
    target
        .map(Destination::Proxy)
        .ok_or(HostRejection::Forbidden)
}

/// Routes a request to a custom domain.
///
/// Creating a domain needs no proof of ownership, so it may be a name of the cluster that the
/// operator has not listed. The account therefore gets no request that is meant for the cluster.
fn route_domain(
    app: &App,
    service: &str,
    account: AccountId,
    parts: &mut Parts,
) -> Result<Destination, HostRejection> {
    if hosts::is_cluster_url(parts) {
        return Err(HostRejection::Misdirected);
    }
    match hosts::frontend_by_path(app, parts) {
        Some((service, owner)) if owner == account => return Ok(frontend((service, owner))),
        Some(_) => return Err(HostRejection::Misdirected),
        None => {}
    }
    parts.extensions.insert(CustomDomainMarker);
    let found = hosts::frontend_by_host(app, service, Some(account), parts);
    found.map(frontend).ok_or(HostRejection::Forbidden)
}

/// Routes a call of an AWS API at a host that is not the cluster's.
fn route_api_call(app: &App, parts: &mut Parts) -> Destination {
    // A user pool's frontend has the operations that need no signature, all at the root path.
    match frontends::find_service(app, parts) {
        Some(found) if parts.uri.path() == "/" => frontend(found),
        Some(_) | None => route_service(app, parts).unwrap_or_else(|| default_service(app)),
    }
}

/// Routes a call of an AWS API at a host that may be an account's. It reads no object, because a
/// cache in front of the gateway could store that as a page of the host.
fn route_foreign_call(app: &App, parts: &mut Parts) -> Result<Destination, HostRejection> {
    let is_cacheable = matches!(parts.method, Method::GET | Method::HEAD);
    match route_api_call(app, parts) {
        Destination::Proxy(_) if is_cacheable && app.services.mirror.is_complete() => {
            Err(HostRejection::Misdirected)
        }
        Destination::Proxy(_) if is_cacheable => Err(HostRejection::Unavailable),
        destination => Ok(destination),
    }
}

/// Routes a request to one of the cluster's own names.
fn route_cluster(app: &App, parts: &mut Parts) -> Destination {
    let host = hosts::authority(&parts.uri, &parts.headers);
    if let Some(target) = address::from_path(&parts.uri, host) {
        return Destination::FunctionUrl(target);
    }
    if let Some(found) = frontends::find_service(app, parts) {
        return frontend(found);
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
    route_service(app, parts)
        .or_else(|| proxy::find_unsigned_s3(app, parts).map(Destination::Proxy))
        .unwrap_or_else(|| default_service(app))
}

/// Returns the service that a request names by its headers, its signature or its host.
fn route_service(app: &App, parts: &mut Parts) -> Option<Destination> {
    if let Some(preflight) = cors::preflight(parts) {
        return Some(Destination::Preflight(preflight));
    }
    legacy::add_service_scope(parts);
    if let Some((service, source)) = app.services.find(parts) {
        return Some(Destination::Service(Arc::clone(service), source));
    }
    if let Some(service) = UnmodeledService::from_request(parts, app.auth.services()) {
        let target = proxy::find_target(app, parts, service);
        return Some(target.map_or_else(Destination::UnknownService, Destination::Proxy));
    }
    blocked_service(parts).map(Destination::UnknownService)
}

fn default_service(app: &App) -> Destination {
    let lambda = app.services.default_service();
    Destination::Service(Arc::clone(lambda), ServiceNameSource::Whole)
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
