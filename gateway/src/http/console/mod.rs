//! The console's port (docs/internals/adr/0055). It serves the console's files, and the AWS APIs to
//! the console's own requests. A browser cannot navigate to a tenant's content here, because such a
//! page could read the console's session.

mod assets;
pub(crate) mod options;
pub(crate) mod sign_in;

use std::net::SocketAddr;
use std::path::PathBuf;

use bytes::Bytes;
use hearth_aws_protocol::proxy::reply::json_response;
use hearth_node::slots::Slots;
use http::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use serde_json::{Value, json};

use self::assets::{Assets, INDEX};
use self::options::ConsoleOptions;
use self::sign_in::SignInStep;
use super::hosts;
use super::origin::{ApiOrigin, request_origin};
use super::router::{self, Destination};
use crate::app::App;
use crate::endpoint::PublicEndpoint;
use crate::services::ServiceNameSource;

/// The policy of the page. Cloudscape and CodeMirror need inline styles. The identity provider's
/// origins are appended.
const PAGE_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; \
    img-src 'self' data: blob:; font-src 'self' data:; frame-ancestors 'none'; base-uri 'none'; \
    form-action 'none'; connect-src 'self'";
/// The policy of all responses but the console's files.
const API_POLICY: &str = "sandbox; default-src 'none'; frame-ancestors 'none'";
/// The codes that are checked at a time. Each is a read at a controller for an anonymous client.
const SIGN_INS_MAX: usize = 4;

/// The console of a gateway.
#[derive(Debug)]
pub(crate) struct Console {
    addr: SocketAddr,
    api_addr: SocketAddr,
    assets: Assets,
    page_policy: HeaderValue,
    /// Clients' addresses take the place of accounts here.
    sign_ins: Slots,
}

impl Console {
    /// Loads the files. The addresses have the ports that were bound. Blocks.
    pub(crate) fn new(
        options: &ConsoleOptions,
        addr: SocketAddr,
        api_addr: SocketAddr,
    ) -> std::io::Result<Self> {
        let variable = std::env::var_os("HEARTH_CONSOLE_ARCHIVE").filter(|path| !path.is_empty());
        let archive = options
            .archive
            .clone()
            .or_else(|| variable.map(PathBuf::from));
        let mut policy = PAGE_POLICY.to_owned();
        if let Some(oidc) = &options.oidc {
            for origin in oidc.issuer_origin().iter().chain(&oidc.origins) {
                policy += &format!(" {origin}");
            }
        }
        Ok(Self {
            addr,
            api_addr,
            assets: Assets::load(archive.as_deref())?,
            page_policy: policy.try_into().map_err(std::io::Error::other)?,
            sign_ins: Slots::new(SIGN_INS_MAX),
        })
    }

    /// Returns the origin of the API for the client of a request to either port.
    fn api_url(&self, app: &App, request: &Parts) -> String {
        match &PublicEndpoint::from_app(app).names.url {
            Some(url) => url.to_string(),
            None => with_port(&request_origin(request), self.api_addr.port()),
        }
    }

    /// Returns the origin of the console for the client of a request to either port.
    fn url(&self, app: &App, request: &Parts) -> String {
        let api = self.api_url(app, request);
        match &app.options.console.url {
            Some(url) => url.to_string(),
            None if self.addr.ip().is_unspecified() || self.addr.ip() == self.api_addr.ip() => {
                with_port(&api, self.addr.port())
            }
            None if api.starts_with("https:") => format!("https://{}", self.addr),
            None => format!("http://{}", self.addr),
        }
    }

    /// Returns the destination of a request to the console's port.
    pub(super) fn route(&self, app: &App, parts: &mut Parts) -> Destination {
        // Neither a link nor a form can make a browser send this header.
        let authorization = parts.headers.get(AUTHORIZATION);
        let is_signed =
            authorization.is_some_and(|value| value.as_bytes().starts_with(b"AWS4-HMAC-SHA256 "));
        if parts.method == Method::POST && parts.uri.path() == sign_in::REDEEM_PATH {
            return Destination::SignIn(SignInStep::Redeem);
        }
        if !is_signed
            && !hosts::is_tenant_site(app, parts)
            && let Some(page) = self.page(app, parts)
        {
            return Destination::Console(page);
        }
        let origin = ApiOrigin(self.api_url(app, parts));
        parts.extensions.insert(origin);
        let destination = router::route(app, parts);
        let is_allowed = match destination {
            Destination::CodeDownload => true,
            // The handler accepts only AssumeRoleWithWebIdentity without a signature.
            Destination::Service(_, ServiceNameSource::InForm) => parts.method == Method::POST,
            Destination::Service(..)
            | Destination::Proxy(_)
            | Destination::SignIn(_)
            | Destination::UnknownService(_) => is_signed,
            Destination::FunctionUrl(_)
            | Destination::Frontend(..)
            | Destination::S3Events
            | Destination::Discovery(_)
            | Destination::Preflight(_)
            | Destination::Rejection(_)
            | Destination::Console(_) => false,
        };
        if is_allowed {
            return destination;
        }
        let text = "This port serves only the console and its signed requests. Use the API's port.";
        Destination::Console(error_response(StatusCode::NOT_FOUND, text))
    }

    /// Returns the file or the configuration that a request asks for.
    fn page(&self, app: &App, parts: &Parts) -> Option<Response<Bytes>> {
        let name = match parts.uri.path() {
            _ if !matches!(parts.method, Method::GET | Method::HEAD) => return None,
            "/_console/config" => {
                return Some(json_response(StatusCode::OK, &self.config(app, parts)));
            }
            "/" | "/ui" => INDEX,
            path if path.starts_with("/ui/") => INDEX,
            path => path.strip_prefix("/_console/")?,
        };
        let mut response = self.assets.respond(name, &parts.headers)?;
        if parts.method == Method::HEAD {
            response.body_mut().clear();
        }
        let policy = self.page_policy.clone();
        response
            .headers_mut()
            .insert(CONTENT_SECURITY_POLICY, policy);
        Some(response)
    }

    fn config(&self, app: &App, parts: &Parts) -> Value {
        let mut config = json!({
            "Region": app.options.region,
            "Release": hearth_node::version(),
            "ApiUrl": self.api_url(app, parts),
        });
        if let Some(oidc) = &app.options.console.oidc {
            config["Oidc"] =
                json!({"Issuer": oidc.issuer, "ClientId": oidc.client_id, "Scopes": oidc.scopes});
            if let Some(arn) = &oidc.role_arn {
                config["Oidc"]["RoleArn"] = arn.as_str().into();
            }
        }
        config
    }
}

/// Adds the security headers to a response on the console's port. Only a response of
/// [`Destination::Console`] may have a policy and a cache lifetime of its own.
pub(super) fn add_security_headers(headers: &mut HeaderMap, is_own: bool) {
    let value = HeaderValue::from_static;
    if !(is_own && headers.contains_key(CONTENT_SECURITY_POLICY)) {
        headers.insert(CONTENT_SECURITY_POLICY, value(API_POLICY));
        // A cached object could be loaded again without a signature, as a page or a script.
        headers.insert(CACHE_CONTROL, value("no-store"));
    }
    headers.insert(X_CONTENT_TYPE_OPTIONS, value("nosniff"));
    headers.insert(REFERRER_POLICY, value("no-referrer"));
    headers.insert("cross-origin-resource-policy", value("same-origin"));
}

fn error_response(status: StatusCode, message: &str) -> Response<Bytes> {
    json_response(status, &json!({"Message": message}))
}

fn with_port(origin: &str, port: u16) -> String {
    match origin.rsplit_once(':') {
        Some((host, old)) if old.parse::<u16>().is_ok() => format!("{host}:{port}"),
        Some(_) | None => format!("{origin}:{port}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_replaced_or_added() {
        for host in ["http://h", "https://10.0.0.1", "http://[::1]"] {
            assert_eq!(with_port(host, 2), format!("{host}:2"));
            assert_eq!(with_port(&format!("{host}:1"), 2), format!("{host}:2"));
        }
    }
}
