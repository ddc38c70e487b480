//! Resolves a request's host to its one owner. The router then routes only within that owner
//! (docs/internals/adr/0065). The forms of host names are in `hearth_core::hosts`.

use std::sync::Arc;

use hearth_aws_protocol::sigv4;
use hearth_core::custom_domains;
use hearth_core::hosts::{Host, ResourceHost, ResourceKind};
use hearth_core::ids::AccountId;
use hearth_core::names::{FUNCTION_URL_PATH, host_name};
use hearth_kit::{Mirror, Service};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::request::Parts;
use http::uri::{Authority, Uri};
use http::{HeaderMap, Method, Request};

use super::cors;
use crate::app::App;
use crate::endpoint::PublicEndpoint;

/// The prefixes of the paths that the cluster itself serves.
const CLUSTER_PATHS: [&str; 2] = ["/_aws/", "/_hearth/"];
/// The headers that name an operation or a protocol of AWS.
const AWS_HEADERS: [&str; 2] = ["x-amz-target", "smithy-protocol"];

/// The owner of a request's host.
#[derive(Clone, Debug)]
pub(super) enum HostOwner<'a> {
    /// The cluster itself.
    Cluster,
    /// One resource, whose name Hearth has generated.
    Resource(ResourceHost<'a>),
    /// An account, with a custom domain of the service that has this client name.
    CustomDomain(&'static str, AccountId),
    /// No owner. Clients may still reach the cluster by this name, such as through a load balancer.
    Unlisted,
    /// Not certain: the name may be, or is below, a custom domain.
    Ambiguous,
}

/// Marks a request that was routed by a custom domain.
#[derive(Clone, Copy, Debug)]
pub(super) struct CustomDomainMarker;

/// Returns the host of a request as the client sent it, with its port. The URL takes precedence
/// over the header (RFC 9112, section 3.2.2).
pub(super) fn authority<'a>(uri: &'a Uri, headers: &'a HeaderMap) -> &'a str {
    let header = || headers.get(HOST)?.to_str().ok();
    let in_url = uri.authority().map(Authority::as_str);
    in_url.or_else(header).unwrap_or_default()
}

/// Returns the meaning of a host name, which is in lower case and has no port.
pub(super) fn classify<'a>(app: &App, host: &'a str) -> Host<'a> {
    let names = &PublicEndpoint::from_app(app).names;
    names.classify(host, &app.options.region)
}

/// Returns the owner of a host name. The cluster's names and generated names come first, because an
/// account may have created a custom domain before the operator configured such a name.
pub(super) fn owner<'a>(app: &App, host: &'a str) -> HostOwner<'a> {
    let mirror: &Mirror = &app.services.mirror;
    match classify(app, host) {
        Host::Cluster => HostOwner::Cluster,
        Host::Resource(resource) if resource.is_in_cluster_domain => HostOwner::Resource(resource),
        Host::Resource(_) | Host::Other if !mirror.is_complete() => HostOwner::Ambiguous,
        Host::Resource(_) if custom_domains::is_below_any(mirror, host) => HostOwner::Ambiguous,
        Host::Resource(resource) => HostOwner::Resource(resource),
        Host::Other => match custom_domains::find(mirror, host) {
            Some((service, account)) => HostOwner::CustomDomain(service, account),
            None if custom_domains::is_below_any(mirror, host) => HostOwner::Ambiguous,
            None => HostOwner::Unlisted,
        },
    }
}

/// Whether a request's host is the generated name of an API, a function URL, a user pool or a website.
pub(super) fn is_tenant_site(app: &App, parts: &Parts) -> bool {
    let host = host_name(authority(&parts.uri, &parts.headers));
    matches!(classify(app, &host), Host::Resource(host) if host.kind != ResourceKind::Bucket)
}

/// Whether a request may be for a function URL or a web function, by its host or its path.
pub(super) fn is_function_url(app: &App, uri: &Uri, headers: &HeaderMap) -> bool {
    let host = host_name(authority(uri, headers));
    let kinds = [ResourceKind::FunctionUrl, ResourceKind::WebEndpoint];
    uri.path().starts_with(FUNCTION_URL_PATH)
        || matches!(classify(app, &host), Host::Resource(host) if kinds.contains(&host.kind))
}

/// Returns the frontend and the account that a request names by its path or its headers alone.
pub(super) fn frontend_by_path<'a>(
    app: &'a App,
    parts: &Parts,
) -> Option<(&'a Arc<Service>, AccountId)> {
    let host = host_name(authority(&parts.uri, &parts.headers));
    // Frontends also find resources by the host, which a copy of the head then has to hide.
    if !host.contains('.') || host.parse::<std::net::IpAddr>().is_ok() {
        return app.services.route_frontend(parts);
    }
    let (mut copy, ()) = Request::new(()).into_parts();
    copy.method = parts.method.clone();
    let target = parts.uri.path_and_query().cloned();
    copy.uri = target.map(Uri::from).unwrap_or_default();
    copy.headers = parts.headers.clone();
    copy.headers.remove(HOST);
    app.services.route_frontend(&copy)
}

/// Returns the frontend of a service for a request, if the request stays within the account that
/// has the host. Without `account`, that is the account which serves the host's root path.
pub(super) fn frontend_by_host<'a>(
    app: &'a App,
    service: &str,
    account: Option<AccountId>,
    parts: &Parts,
) -> Option<(&'a Arc<Service>, AccountId)> {
    let service = app.services.by_client_name(service)?;
    let owner = |parts| (service.frontend()?.owner)(&app.services.mirror, parts);
    let (mut root, ()) = Request::new(()).into_parts();
    root.headers.insert(HOST, parts.headers.get(HOST)?.clone());
    let account = account.or_else(|| owner(&root))?;
    (owner(parts)? == account).then_some((service, account))
}

/// Whether a request's headers show that it is a call of an AWS API. A link or a form cannot make a
/// browser send such headers, so the response never becomes a page at the request's host.
pub(super) fn is_api_call(parts: &Parts) -> bool {
    let authorization = parts.headers.get(AUTHORIZATION);
    let is_signed = authorization.is_some_and(|value| {
        value.as_bytes().starts_with(b"AWS ")
            || sigv4::claimed_service(parts).is_some_and(|service| service != "execute-api")
    });
    is_signed
        || AWS_HEADERS
            .iter()
            .any(|name| parts.headers.contains_key(*name))
        || cors::preflight(parts).is_some()
}

/// Whether a request's URL shows that it is for the cluster itself. Such a URL may contain
/// credentials.
pub(super) fn is_cluster_url(parts: &Parts) -> bool {
    let (path, query) = (parts.uri.path(), parts.uri.query().unwrap_or_default());
    // Presigned S3 URLs of boto3 have signature version 2.
    let mut pairs = query.split('&');
    pairs.any(|pair| pair.starts_with("AWSAccessKeyId="))
        || sigv4::claimed_service(parts).is_some_and(|service| service != "execute-api")
        || CLUSTER_PATHS.iter().any(|prefix| path.starts_with(prefix))
        || hearth_lambda::route(parts).is_ok()
}

/// Whether a request at a custom domain is an unsigned call of AWS's query protocol, such as
/// `AssumeRoleWithWebIdentity`. Only its parameters show that.
pub(super) fn is_query_call(app: &App, parts: &Parts, body: &[u8]) -> bool {
    if parts.extensions.get::<CustomDomainMarker>().is_none() || parts.uri.path() != "/" {
        return false;
    }
    let kind = parts.headers.get(CONTENT_TYPE);
    let is_form = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/x-www-form"));
    let form = if parts.method == Method::POST && is_form {
        body
    } else {
        parts.uri.query().unwrap_or_default().as_bytes()
    };
    // Search the raw form for single fields instead of parsing it, because it may be large.
    let field = |name: &str| {
        let mut pairs = form.split(|byte| *byte == b'&');
        pairs.find(|pair| pair.starts_with(name.as_bytes()) && pair.len() < 100)
    };
    let version = field("Version=").filter(|_| field("Action=").is_some());
    version.is_some_and(|version| app.services.by_form_version(version).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_domain_has_a_frontend() {
        let services = crate::services::ServiceRegistry::all();
        for kind in custom_domains::KINDS {
            let service = services.by_client_name(kind.service).unwrap();
            assert!(service.frontend().is_some(), "{kind:?}");
        }
    }

    #[test]
    fn requests_to_the_cluster_are_recognized_by_their_form() {
        let presigned = "/b/k?X-Amz-Credential=a%2Fd%2Fr%2Fs3%2Faws4_request";
        let (call, url, neither) = ((true, false), (false, true), (false, false));
        for (target, header, expected) in [
            ("/", ("x-amz-target", "AmazonSSM.GetParameter"), call),
            ("/b/k", ("authorization", "AWS a:b"), call),
            ("/b/k?AWSAccessKeyId=a&Signature=b", ("accept", "*"), url),
            (presigned, ("accept", "*"), url),
            ("/_hearth/code/a", ("accept", "*"), url),
            ("/2015-03-31/functions", ("accept", "*"), url),
            ("/2026/news", ("accept", "*"), neither),
            ("/", ("authorization", "Bearer a"), neither),
        ] {
            let request = Request::get(target).header(header.0, header.1);
            let (parts, ()) = request.body(()).unwrap().into_parts();
            let found = (is_api_call(&parts), is_cluster_url(&parts));
            assert_eq!(found, expected, "{target}");
        }
    }
}
