//! The HTTP endpoints that user pools serve: unsigned operations, the pools' public keys, and their
//! hosted pages.

use std::sync::LazyLock;

use bytes::Bytes;
use hearth_aws_protocol::cors::CorsRequest;
use hearth_aws_protocol::proxy::reply::json_response;
use hearth_core::ids::AccountId;
use hearth_kit::{Context, Error, FrontendFuture, HttpFrontend, Mirror, Service};
use http::header::{ACCESS_CONTROL_ALLOW_ORIGIN, AUTHORIZATION, HeaderValue};
use http::request::Parts;
use http::{Request, Response, StatusCode};
use serde_json::json;

use crate::documents::Pool;
use crate::{MODEL, pages, tokens};

/// The operations that need no signature. A token, a code or a password proves the user's identity.
pub(crate) const OPEN: [&str; 22] = [
    "AssociateSoftwareToken",
    "ChangePassword",
    "ConfirmForgotPassword",
    "ConfirmSignUp",
    "DeleteUser",
    "DeleteUserAttributes",
    "ForgotPassword",
    "GetTokensFromRefreshToken",
    "GetUser",
    "GetUserAttributeVerificationCode",
    "GetUserAuthFactors",
    "GlobalSignOut",
    "InitiateAuth",
    "ResendConfirmationCode",
    "RespondToAuthChallenge",
    "RevokeToken",
    "SetUserMFAPreference",
    "SetUserSettings",
    "SignUp",
    "UpdateUserAttributes",
    "VerifySoftwareToken",
    "VerifyUserAttribute",
];
const TARGET: &str = "x-amz-target";
const SERVICE_TARGET: &str = "AWSCognitoIdentityProviderService.";
const CONFIGURATION: &str = "openid-configuration";
/// The placeholder account id for an unsigned request. The real account is not known until the pool
/// is read from the request body.
const NOBODY: &str = "000000000000";

/// The service instance that handles the operations that need no signature.
static SERVICE: LazyLock<Service> = LazyLock::new(crate::service);

/// Returns the endpoints that the service serves itself.
pub(crate) fn http_frontend() -> HttpFrontend {
    HttpFrontend {
        name: "UserPools",
        body_max_bytes: HttpFrontend::SMALL_BODY_MAX_BYTES,
        owner,
        serve,
    }
}

// Harmless: a value that is not ASCII counts as absent, so it matches nothing.
fn header<'a>(parts: &'a Parts, name: &str) -> &'a str {
    let value = parts.headers.get(name);
    value
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
}

/// Whether a request is for an operation that needs no signature.
fn is_unsigned_operation(parts: &Parts) -> bool {
    let operation = header(parts, TARGET).strip_prefix(SERVICE_TARGET);
    operation.is_some_and(|operation| OPEN.contains(&operation))
        && !parts.headers.contains_key(AUTHORIZATION)
}

/// Whether a request is a browser's CORS preflight for an operation that needs no signature.
fn is_preflight(parts: &Parts) -> bool {
    let preflight = CorsRequest::preflight(&parts.method, &parts.headers);
    parts.uri.path() == "/" && preflight.is_some_and(|preflight| preflight.announces(TARGET))
}

/// Parses a path of the form `/POOL/.well-known/NAME` into the pool id and the document name, which
/// is `openid-configuration` or `jwks.json`.
fn document_of(path: &str) -> Option<(&str, &str)> {
    let (pool, name) = path.strip_prefix('/')?.split_once("/.well-known/")?;
    [CONFIGURATION, "jwks.json"]
        .contains(&name)
        .then_some((pool, name))
}

fn owner(mirror: &Mirror, parts: &Parts) -> Option<AccountId> {
    if is_unsigned_operation(parts) || is_preflight(parts) {
        return NOBODY.parse().ok();
    }
    if let Some((pool, _)) = document_of(parts.uri.path()) {
        return mirror.by_id::<Pool>(pool).map(|(account, _)| account);
    }
    pages::locate_page(mirror, parts).map(|location| location.account)
}

/// Returns a pool's OpenID configuration or its public keys (JWKS), depending on `path`. `base` is
/// the pool's URL, with which the links in the configuration start.
fn document(mirror: &Mirror, path: &str, base: &str) -> Option<Response<Bytes>> {
    let (id, name) = document_of(path)?;
    let (_, known) = mirror.by_id::<Pool>(id)?;
    let (_, pool) = &*known;
    if name != CONFIGURATION {
        return Some(json_response(StatusCode::OK, &tokens::jwks(pool)));
    }
    let mut document = json!({
        "issuer": tokens::issuer(id), "jwks_uri": format!("{base}/.well-known/jwks.json"),
        "id_token_signing_alg_values_supported": ["RS256"],
        "response_types_supported": ["code", "token"],
        "scopes_supported": ["openid", "email", "phone", "profile"],
        "subject_types_supported": ["public"],
        "token_endpoint_auth_methods_supported": ["client_secret_basic", "client_secret_post"],
    });
    if let Some(domain) = pool.domains.first() {
        let (region, _) = id.split_once('_').unwrap_or_default();
        let host = if domain.contains('.') {
            domain.clone()
        } else {
            format!("{domain}.auth.{region}.amazoncognito.com")
        };
        for (member, path) in [
            ("authorization_endpoint", "oauth2/authorize"),
            ("end_session_endpoint", "logout"),
            ("revocation_endpoint", "oauth2/revoke"),
            ("token_endpoint", "oauth2/token"),
            ("userinfo_endpoint", "oauth2/userInfo"),
        ] {
            document[member] = format!("https://{host}/{path}").into();
        }
    }
    Some(json_response(StatusCode::OK, &document))
}

/// Responds in-process to a request for a token issuer's configuration or keys, if the issuer is
/// one of the cluster's user pools. Authorizers cannot fetch these over the network, because the
/// issuer's host name resolves to the real AWS.
pub fn issuer_response(mirror: &Mirror, request: &Parts) -> Option<Response<Bytes>> {
    let host = request.uri.host()?;
    let is_issuer = host.starts_with("cognito-idp.") && host.ends_with(".amazonaws.com");
    let (pool, _) = document_of(request.uri.path()).filter(|_| is_issuer)?;
    document(mirror, request.uri.path(), &tokens::issuer(pool))
}

fn serve(cx: &Context, request: Request<Bytes>) -> FrontendFuture<'_> {
    Box::pin(async move {
        let (parts, body) = request.into_parts();
        if let Some(preflight) = CorsRequest::preflight(&parts.method, &parts.headers) {
            return preflight.allow_any_origin("POST");
        }
        let mut response = if is_unsigned_operation(&parts) {
            let reply = call(cx, &parts, &body).await;
            reply.unwrap_or_else(|error| MODEL.error_response(&error, &cx.request.id))
        } else {
            let path = parts.uri.path();
            let pool = document_of(path).map_or("", |(pool, _)| pool);
            let base = format!("{}/{pool}", cx.request.origin);
            match document(cx.platform.mirror(), path, &base) {
                Some(document) => document,
                None => pages::serve(cx, &parts, &body).await,
            }
        };
        // Allowing every origin is safe, because browsers do not send their own credentials, such
        // as cookies, under a CORS origin of `*`.
        let any = HeaderValue::from_static("*");
        let headers = response.headers_mut();
        headers.entry(ACCESS_CONTROL_ALLOW_ORIGIN).or_insert(any);
        response
    })
}

async fn call(cx: &Context, parts: &Parts, body: &Bytes) -> Result<Response<Bytes>, Error> {
    let route = MODEL.route(parts, body)?;
    let members = MODEL.members(&route, parts, body)?;
    let operation = route.operation;
    let admission = cx.admit(body.len()).await?;
    let response = SERVICE
        .call(cx, &admission, operation.name, members)
        .await?;
    Ok(MODEL.success(operation, &response, &cx.request.id))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(method: &str, path: &str, headers: &[(&str, &str)]) -> Parts {
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).unwrap().into_parts().0
    }

    #[test]
    fn only_operations_of_users_need_no_signature() {
        for (operation, is_own) in [
            ("AWSCognitoIdentityProviderService.InitiateAuth", true),
            ("AWSCognitoIdentityProviderService.AdminInitiateAuth", false),
            ("AmazonSSM.GetParameter", false),
        ] {
            let target = (TARGET, operation);
            assert_eq!(
                is_unsigned_operation(&parts("POST", "/", &[target])),
                is_own
            );
            let signed = ("authorization", "AWS4-HMAC-SHA256 Credential=A");
            assert!(!is_unsigned_operation(&parts(
                "POST",
                "/",
                &[target, signed]
            )));
        }
        let request = (
            "access-control-request-headers",
            "content-type,x-amz-target",
        );
        let origin = ("origin", "https://a.example");
        let post = ("access-control-request-method", "POST");
        assert!(is_preflight(&parts(
            "OPTIONS",
            "/",
            &[origin, post, request]
        )));
        assert!(!is_preflight(&parts("OPTIONS", "/", &[origin, post])));
    }

    #[test]
    fn paths_name_the_documents_of_pools() {
        assert_eq!(
            document_of("/p_1/.well-known/jwks.json"),
            Some(("p_1", "jwks.json"))
        );
        assert_eq!(document_of("/p_1/.well-known/other"), None);
        assert_eq!(document_of("/p_1/jwks.json"), None);
    }
}
