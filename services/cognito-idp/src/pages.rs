//! The hosted pages on a pool's domain: a plain sign-in form, which redirects back to the
//! application with a code (OAuth 2.0). Source:
//! <https://docs.aws.amazon.com/cognito/latest/developerguide/authorization-endpoint.html>

use bytes::Bytes;
use form_urlencoded::{Serializer, parse};
use hearth_aws_protocol::FailureCause;
use hearth_aws_protocol::proxy::reply::json_response;
use hearth_core::ids::AccountId;
use hearth_kit::{Context, Error, Mirror};
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, HeaderValue, LOCATION,
    REFERRER_POLICY,
};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use serde_json::json;

use crate::documents::{Domain, User, UserSecrets, VerificationCode, list_contains};
use crate::model::InitiateAuthResponse;
use crate::oauth::{self, AuthorizationCode};
use crate::pool_context::{AppClient, PoolContext, invalid};
use crate::signin::{AuthParams, SignInAttempt};
use crate::tokens::RefreshClaims;
use crate::users::AliasClaimMode;

/// The path prefix that serves the pages at the cluster's own names, for gateways without DNS records.
const PREFIX: &str = hearth_core::names::USER_POOL_PATH;
/// The maximum number of unredeemed authorization codes per user.
const CODES_MAX: usize = 20;
const CODE_MS: u64 = 300_000;

/// The target of a request: a pool's domain, and the path within it.
pub(crate) struct PageLocation {
    pub(crate) account: AccountId,
    pub(crate) pool: String,
    path: String,
    /// The URL path prefix under which the hosted pages are served. It is empty on the pool's own
    /// domain.
    base: String,
}

/// Finds the pool whose domain a request is for: `shop.auth.us-east-1.example.com`.
pub(crate) fn locate_page(mirror: &Mirror, parts: &Parts) -> Option<PageLocation> {
    let path = parts.uri.path();
    let found = |domain: &str, path: &str, base: String| {
        let (account, known) = mirror.by_id::<Domain>(domain)?;
        Some(PageLocation {
            account,
            pool: known.1.clone(),
            path: path.to_owned(),
            base,
        })
    };
    if let Some(rest) = path.strip_prefix(PREFIX) {
        let (domain, _) = rest.split_once('/')?;
        let base = format!("{PREFIX}{domain}");
        let path = &path[base.len()..];
        return found(domain, path, base);
    }
    let host = parts.headers.get(HOST).and_then(|host| host.to_str().ok());
    let authority = parts.uri.authority().map(http::uri::Authority::as_str);
    let host = host.or(authority)?.to_ascii_lowercase();
    let host = host
        .rsplit_once(':')
        .map_or(host.as_str(), |(host, _)| host);
    let host = host.trim_end_matches('.');
    // A host name without a dot never matches, because a stored domain without a dot is a domain
    // prefix. Otherwise an account could claim one of the cluster's own host names as its domain.
    let (label, rest) = host.split_once('.')?;
    let by_prefix = || {
        let region = rest.strip_prefix("auth.")?;
        let location = found(label, path, String::new())?;
        let (own, _) = location.pool.split_once('_')?;
        let rest = region.strip_prefix(own)?;
        (rest.is_empty() || rest.starts_with('.')).then_some(location)
    };
    // Match prefix domains before custom domains, so that a custom domain cannot hijack the
    // sign-ins of another pool.
    by_prefix().or_else(|| found(host, path, String::new()))
}

/// Escapes text for HTML.
fn escaped(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    text.replace('>', "&gt;")
        .replace('"', "&quot;")
        .replace('\'', "&#39;")
}

fn form(bytes: &[u8]) -> AuthParams {
    parse(bytes).into_owned().collect()
}

/// Appends parameters to a URL's query.
fn append_params(address: &str, separator: char, more: &[(&str, &str)]) -> String {
    let mut query = Serializer::new(String::new());
    query.extend_pairs(more.iter().filter(|(_, value)| !value.is_empty()));
    let separator = if address.contains(separator) {
        '&'
    } else {
        separator
    };
    format!("{address}{separator}{}", query.finish())
}

fn redirect(address: &str) -> Response<Bytes> {
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = StatusCode::FOUND;
    // Harmless: a URL with control characters is omitted, to prevent header injection.
    if let Ok(address) = HeaderValue::from_bytes(address.as_bytes()) {
        response.headers_mut().insert(LOCATION, address);
    }
    response
}

/// Returns an HTML page with a form. Each entry of `fields` is the type, name and label of an input
/// field.
fn page(title: &str, message: &str, fields: &[(&str, &str, &str)]) -> Response<Bytes> {
    let field = |(kind, name, label): &(&str, &str, &str)| match *kind {
        "hidden" => format!(
            "<input type=hidden name={name} value=\"{}\">",
            escaped(label)
        ),
        kind => {
            format!("<p><label>{label}<br><input type={kind} name={name} required></label></p>")
        }
    };
    let fields: String = fields.iter().map(field).collect();
    let text = format!(
        "<!doctype html><html lang=en><meta charset=utf-8><meta name=viewport content=\"width=device-width\">\
         <title>{title}</title><h1>{title}</h1><p role=alert>{}</p>\
         <form method=post>{fields}<button>Continue</button></form></html>",
        escaped(message)
    );
    let mut response = Response::new(Bytes::from(text));
    let headers = response.headers_mut();
    for (name, value) in [
        (CONTENT_TYPE, "text/html; charset=utf-8"),
        (CACHE_CONTROL, "no-store"),
        (REFERRER_POLICY, "no-referrer"),
        (
            CONTENT_SECURITY_POLICY,
            "default-src 'none'; frame-ancestors 'none'",
        ),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

fn first(message: &str) -> Response<Bytes> {
    let fields = [
        ("text", "username", "Username"),
        ("password", "password", "Password"),
    ];
    page("Sign in", message, &fields)
}

/// An application's request to sign a user in.
pub(crate) struct AuthorizeRequest {
    redirect_uri: String,
    is_implicit: bool,
    scopes: Vec<String>,
    query: AuthParams,
}

impl AuthorizeRequest {
    /// Validates the query of an OAuth authorization request. The redirect URI must be one of the
    /// app client's registered callback URLs.
    fn read(app: &AppClient, query: AuthParams) -> Result<Self, Error> {
        let get = |name: &str| query.get(name).map_or("", String::as_str);
        let redirect_uri = get("redirect_uri").to_owned();
        if !list_contains(app.settings(), "CallbackURLs", &redirect_uri) {
            return Err(invalid("redirect_mismatch"));
        }
        let is_implicit = get("response_type") == "token";
        let flow = if is_implicit { "implicit" } else { "code" };
        let is_on = app.settings().get("AllowedOAuthFlowsUserPoolClient") == Some(&true.into());
        if !is_on || !list_contains(app.settings(), "AllowedOAuthFlows", flow) {
            return Err(invalid("unauthorized_client"));
        }
        if get("code_challenge_method") == "plain" {
            return Err(invalid("invalid_request"));
        }
        let scopes = oauth::scopes(app, get("scope")).ok_or_else(|| invalid("invalid_scope"))?;
        Ok(Self {
            redirect_uri,
            is_implicit,
            scopes,
            query,
        })
    }

    fn get(&self, name: &str) -> &str {
        self.query.get(name).map_or("", String::as_str)
    }
}

/// Handles a request to a pool's domain.
pub(crate) async fn serve(cx: &Context, parts: &Parts, body: &Bytes) -> Response<Bytes> {
    let missing = || json_response(StatusCode::NOT_FOUND, &json!({ "error": "not_found" }));
    let Some(location) = locate_page(cx.platform.mirror(), parts) else {
        return missing();
    };
    let home = match PoolContext::from_account(cx, &location.pool).await {
        Ok(home) => home,
        Err(error) if error.status().is_server_error() => {
            let body = json!({ "error": "server_error" });
            let mut response = json_response(error.status(), &body);
            response
                .extensions_mut()
                .insert(FailureCause(error.log_text()));
            return response;
        }
        // Harmless: the only client error is that the pool does not exist.
        Err(_) => return missing(),
    };
    let query = parts.uri.query().unwrap_or_default();
    match (&parts.method, location.path.as_str()) {
        (&Method::POST, "/oauth2/token") => oauth::token(&home, parts, &form(body)).await,
        (&Method::POST, "/oauth2/revoke") => oauth::revoke(&home, parts, &form(body)).await,
        (&Method::GET | &Method::POST, "/oauth2/userInfo") => oauth::user_info(&home, parts).await,
        (&Method::GET, "/oauth2/authorize") => {
            redirect(&format!("{}/login?{query}", location.base))
        }
        (&Method::GET, "/logout") => logout(&home, &location, query).await,
        (&Method::GET | &Method::POST, "/login") => {
            let signed_in = login(home, form(query.as_bytes()), parts, body).await;
            signed_in.unwrap_or_else(|error| {
                let mut response = page("Error", error.message(), &[]);
                *response.status_mut() = StatusCode::BAD_REQUEST;
                response
            })
        }
        _ => missing(),
    }
}

/// Handles a logout by redirecting back to the application. The hosted pages keep no browser
/// session, so there is none to terminate.
async fn logout(home: &PoolContext, location: &PageLocation, query: &str) -> Response<Bytes> {
    let params = form(query.as_bytes());
    let get = |name: &str| params.get(name).map_or("", String::as_str);
    let app = home.client(get("client_id")).await;
    let uri = get("logout_uri");
    match app {
        Ok(app) if list_contains(app.settings(), "LogoutURLs", uri) => redirect(uri),
        Ok(_) if !get("redirect_uri").is_empty() => {
            redirect(&format!("{}/login?{query}", location.base))
        }
        _ => page("Signed out", "", &[]),
    }
}

/// Shows the form, or signs the user in.
async fn login(
    home: PoolContext,
    query: AuthParams,
    parts: &Parts,
    body: &Bytes,
) -> Result<Response<Bytes>, Error> {
    let app = home
        .client(query.get("client_id").map_or("", String::as_str))
        .await?;
    let wish = AuthorizeRequest::read(&app, query)?;
    if parts.method == Method::GET {
        return Ok(first(""));
    }
    let attempt = SignInAttempt {
        home,
        app,
        metadata: AuthParams::new(),
        validation: AuthParams::new(),
        is_at_page: true,
    };
    let params = form(body);
    let get = |name: &str| params.get(name).cloned().unwrap_or_default();
    let challenge = get("challenge");
    let step = if challenge.is_empty() {
        let pairs = [("USERNAME", get("username")), ("PASSWORD", get("password"))];
        let pairs = pairs.map(|(name, value)| (name.to_owned(), value));
        attempt.by_password(&AuthParams::from(pairs)).await
    } else {
        let member = match challenge.as_str() {
            "NEW_PASSWORD_REQUIRED" => "NEW_PASSWORD",
            "CUSTOM_CHALLENGE" => "ANSWER",
            _ => "SOFTWARE_TOKEN_MFA_CODE",
        };
        let responses = AuthParams::from([(member.to_owned(), get("answer"))]);
        let session = get("session");
        attempt.respond(&challenge, &session, &responses).await
    };
    match step {
        Ok(step) => next(&attempt, &wish, step).await,
        Err(error) => Ok(first(error.message())),
    }
}

/// Prompts for the next credential, or redirects back to the application.
async fn next(
    attempt: &SignInAttempt,
    wish: &AuthorizeRequest,
    step: InitiateAuthResponse,
) -> Result<Response<Bytes>, Error> {
    if let Some(challenge) = &step.challenge_name {
        let (kind, label) = match challenge.as_str() {
            "NEW_PASSWORD_REQUIRED" => ("password", "New password"),
            "SOFTWARE_TOKEN_MFA" => ("text", "Code of your authenticator app"),
            _ => {
                return Err(invalid(
                    "This page does not have the next step. Use the application.",
                ));
            }
        };
        let session = step.session.as_deref().unwrap_or_default();
        let fields = [
            (kind, "answer", label),
            ("hidden", "challenge", challenge.as_str()),
            ("hidden", "session", session),
        ];
        return Ok(page("Sign in", "", &fields));
    }
    let result = step.authentication_result.unwrap_or_default();
    let token = result.refresh_token.unwrap_or_default();
    let refresh = RefreshClaims::read(&attempt.home, &token)?;
    let mut refresh = refresh.ok_or_else(|| invalid("server_error"))?;
    refresh.scopes.clone_from(&wish.scopes);
    let nonce = Some(wish.get("nonce")).filter(|nonce| !nonce.is_empty());
    let mut granted = AuthorizationCode {
        refresh,
        redirect_uri: wish.redirect_uri.clone(),
        nonce: nonce.map(str::to_owned),
        challenge: wish.get("code_challenge").to_owned(),
    };
    let state = wish.get("state");
    if wish.is_implicit {
        let tokens = oauth::exchange(attempt, &granted, false).await?;
        let expires = tokens.expires_in.unwrap_or_default().to_string();
        let more = [
            ("id_token", tokens.id_token.as_deref().unwrap_or_default()),
            (
                "access_token",
                tokens.access_token.as_deref().unwrap_or_default(),
            ),
            ("token_type", "Bearer"),
            ("expires_in", expires.as_str()),
            ("state", state),
        ];
        return Ok(redirect(&append_params(&wish.redirect_uri, '#', &more)));
    }
    granted.refresh.until_s = (attempt.home.now_ms() + CODE_MS) / 1_000;
    let code = oauth::code(&attempt.home, &granted)?;
    record_code(&attempt.home, &granted).await?;
    let more = [("code", code.as_str()), ("state", state)];
    Ok(redirect(&append_params(&wish.redirect_uri, '?', &more)))
}

/// Records that a code was issued to an application, since codes are single-use.
async fn record_code(home: &PoolContext, granted: &AuthorizationCode) -> Result<(), Error> {
    let now_ms = home.now_ms();
    let name = granted.purpose();
    let change = |_: &mut User, secrets: &mut UserSecrets| {
        secrets.codes.retain(|_, code| now_ms < code.until_ms);
        let is_page = |name: &&String| name.starts_with(AuthorizationCode::KIND);
        if secrets.codes.keys().filter(is_page).count() >= CODES_MAX {
            secrets
                .codes
                .retain(|name, _| !name.starts_with(AuthorizationCode::KIND));
        }
        let code = VerificationCode {
            text: String::new(),
            until_ms: now_ms + CODE_MS,
            sent: 0,
        };
        secrets.codes.insert(name.clone(), code);
        Ok(())
    };
    home.change(&granted.refresh.user, AliasClaimMode::Free, change)
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_keep_their_own_query() {
        let more = [("code", "a b"), ("state", "")];
        assert_eq!(
            append_params("https://a/b", '?', &more),
            "https://a/b?code=a+b"
        );
        assert_eq!(
            append_params("https://a/b?c=d", '?', &more),
            "https://a/b?c=d&code=a+b"
        );
        assert_eq!(
            escaped("<a href=\"'&\">"),
            "&lt;a href=&quot;&#39;&amp;&quot;&gt;"
        );
    }
}
