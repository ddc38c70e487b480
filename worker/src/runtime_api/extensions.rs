//! The Lambda Extensions API 2020-01-01 and the Telemetry API 2022-07-01: paths, headers and status
//! codes. `crate::rules::extensions` decides which call is allowed when.

use bytes::Bytes;
use hearth_node::random::SharedRandom;
use http::header::{HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, StatusCode};
use hyper::body::Incoming;
use serde::Deserialize;
use uuid::Uuid;

use super::serve::{
    BodyReadResult, HttpResponse, accepted, document, gone, header, json, not_found, read, status,
};
use crate::pool::sandbox::{ExtensionRegistration, Sandbox, SubscribeRejection, WeakSandbox};
use crate::rules::extensions::ExtensionRejection;
use crate::rules::telemetry::subscription::{self, SubscriptionApi};

const NAME: HeaderName = HeaderName::from_static("lambda-extension-name");
const IDENTIFIER: HeaderName = HeaderName::from_static("lambda-extension-identifier");
const EVENT_IDENTIFIER: HeaderName = HeaderName::from_static("lambda-extension-event-identifier");
const ACCEPT_FEATURE: HeaderName = HeaderName::from_static("lambda-extension-accept-feature");
const ERROR_TYPE: HeaderName = HeaderName::from_static("lambda-extension-function-error-type");

/// The maximum request body size, in bytes. The limit is Hearth-specific. A body is a list of
/// events, a subscription or an error document.
const BODY_MAX_BYTES: usize = 64 * 1024;

/// Handles an extension's call.
pub(super) async fn handle(
    head: &Parts,
    body: Incoming,
    sandbox: &WeakSandbox,
    random: &SharedRandom,
) -> HttpResponse {
    match (&head.method, head.uri.path()) {
        (&Method::POST, "/2020-01-01/extension/register") => {
            register(head, body, sandbox, random).await
        }
        (&Method::GET, "/2020-01-01/extension/event/next") => next(head, sandbox, random).await,
        (&Method::POST, "/2020-01-01/extension/init/error") => {
            error(head, body, sandbox, true).await
        }
        (&Method::POST, "/2020-01-01/extension/exit/error") => {
            error(head, body, sandbox, false).await
        }
        (&Method::PUT, "/2022-07-01/telemetry" | "/2022-07-01/telemetry/") => {
            subscribe(head, body, sandbox, SubscriptionApi::Telemetry).await
        }
        (&Method::PUT, "/2020-08-15/logs" | "/2020-08-15/logs/") => {
            subscribe(head, body, sandbox, SubscriptionApi::Logs).await
        }
        (
            _,
            "/2020-01-01/extension/register"
            | "/2020-01-01/extension/event/next"
            | "/2020-01-01/extension/init/error"
            | "/2020-01-01/extension/exit/error"
            | "/2022-07-01/telemetry"
            | "/2022-07-01/telemetry/"
            | "/2020-08-15/logs"
            | "/2020-08-15/logs/",
        ) => status(StatusCode::METHOD_NOT_ALLOWED),
        _ => not_found(),
    }
}

fn forbidden(error_type: &str, message: impl Into<String>) -> HttpResponse {
    document(StatusCode::FORBIDDEN, error_type, message.into())
}

fn rejection_response(rejection: &ExtensionRejection) -> HttpResponse {
    forbidden(rejection.error_type(), rejection.to_string())
}

async fn whole(body: Incoming) -> Result<Bytes, HttpResponse> {
    match read(body, BODY_MAX_BYTES).await {
        BodyReadResult::Whole(body, _) => Ok(body),
        BodyReadResult::TooLarge => Err(status(StatusCode::PAYLOAD_TOO_LARGE)),
        BodyReadResult::Broken => Err(status(StatusCode::BAD_REQUEST)),
    }
}

/// The body of a registration. Lists may be `null`, as Go programs serialize an empty list that
/// way.
#[derive(Deserialize)]
struct RegisterBody {
    events: Option<Vec<String>>,
    #[serde(rename = "configurationKeys")]
    configuration_keys: Option<Vec<String>>,
}

async fn register(
    head: &Parts,
    body: Incoming,
    sandbox: &WeakSandbox,
    random: &SharedRandom,
) -> HttpResponse {
    let body = match whole(body).await {
        Ok(body) => body,
        Err(response) => return response,
    };
    let name = header(&head.headers, &NAME);
    if name.is_empty() {
        return rejection_response(&ExtensionRejection::InvalidName);
    }
    const FORMAT: &str = "InvalidRequestFormat";
    let wanted: RegisterBody = match hearth_core::json::from_slice(&body) {
        Ok(wanted) => wanted,
        Err(error) => return forbidden(FORMAT, error.to_string()),
    };
    let events = wanted.events.unwrap_or_default();
    let keys = wanted.configuration_keys;
    if keys.is_some_and(|keys| !keys.is_empty()) {
        let text = "configurationKeys are deprecated; use environment variables instead";
        return forbidden(FORMAT, text);
    }
    let Some(sandbox) = sandbox.upgrade() else {
        return gone();
    };
    let registering = ExtensionRegistration {
        name: &name,
        events: &events,
        identifier: random.uuid(),
    };
    match sandbox.register(registering) {
        Ok(identifier) => registered(head, &sandbox, &identifier),
        Err(rejection) => rejection_response(&rejection),
    }
}

fn registered(head: &Parts, sandbox: &Sandbox, identifier: &str) -> HttpResponse {
    let (key, config) = (&sandbox.pool.key, &sandbox.pool.version.config);
    let mut registration = serde_json::json!({
        "functionName": key.function.as_str(),
        "functionVersion": key.version.to_string(),
        "handler": config.handler.as_deref().unwrap_or_default(),
    });
    // "accountId: If set, the Extensions API registration response will contain the account ID".
    let features = header(&head.headers, &ACCEPT_FEATURE);
    if features
        .split(',')
        .any(|feature| feature.trim() == "accountId")
    {
        registration["accountId"] = key.account.to_string().into();
    }
    let mut response = json(StatusCode::OK, registration.to_string().into());
    put(&mut response, IDENTIFIER, identifier);
    response
}

fn put(response: &mut HttpResponse, name: HeaderName, text: &str) {
    // Harmless: The values are UUIDs, which are valid in a header.
    if let Ok(value) = HeaderValue::from_bytes(text.as_bytes()) {
        response.headers_mut().insert(name, value);
    }
}

/// Returns the identifier of the calling extension. Any UUID is accepted here. A later check finds
/// the extension that the UUID belongs to, if there is one.
fn identifier(head: &Parts) -> Result<String, Box<HttpResponse>> {
    let text = header(&head.headers, &IDENTIFIER);
    if text.is_empty() {
        let message = "Missing Lambda-Extension-Identifier header";
        return Err(Box::new(forbidden(
            "Extension.MissingExtensionIdentifier",
            message,
        )));
    }
    match Uuid::parse_str(&text) {
        Ok(identifier) => Ok(identifier.to_string()),
        Err(_) => {
            let message = "Invalid Lambda-Extension-Identifier";
            Err(Box::new(forbidden(
                "Extension.InvalidExtensionIdentifier",
                message,
            )))
        }
    }
}

async fn next(head: &Parts, sandbox: &WeakSandbox, random: &SharedRandom) -> HttpResponse {
    let identifier = match identifier(head) {
        Ok(identifier) => identifier,
        Err(response) => return *response,
    };
    let Some(waiting) = sandbox
        .upgrade()
        .map(|sandbox| sandbox.on_extension_next(&identifier))
    else {
        return gone();
    };
    let receiver = match waiting {
        Ok(receiver) => receiver,
        Err(rejection) => return rejection_response(&rejection),
    };
    // No strong reference to the sandbox is held while waiting, so that an idle sandbox can be
    // dropped.
    match receiver.await {
        Ok(event) => {
            let mut response = json(StatusCode::OK, event.0.into());
            put(&mut response, EVENT_IDENTIFIER, &random.uuid());
            response
        }
        // Harmless: The sender is dropped with the sandbox, which the response says.
        Err(_) => gone(),
    }
}

async fn error(head: &Parts, body: Incoming, sandbox: &WeakSandbox, is_init: bool) -> HttpResponse {
    // The body is read and discarded, because the extension chooses its content freely. The error
    // type comes from a header.
    if let Err(response) = whole(body).await {
        return response;
    }
    let identifier = match identifier(head) {
        Ok(identifier) => identifier,
        Err(response) => return *response,
    };
    let error_type = header(&head.headers, &ERROR_TYPE);
    if error_type.is_empty() {
        let text = "Lambda-Extension-Function-Error-Type not found";
        return forbidden("Extension.MissingHeader", text);
    }
    let Some(sandbox) = sandbox.upgrade() else {
        return gone();
    };
    match sandbox.on_extension_error(&identifier, &error_type, is_init) {
        Ok(()) => accepted(),
        Err(rejection @ ExtensionRejection::Unknown(_)) => forbidden(
            rejection.error_type(),
            "Unknown Lambda-Extension-Identifier",
        ),
        Err(rejection) => rejection_response(&rejection),
    }
}

async fn subscribe(
    head: &Parts,
    body: Incoming,
    sandbox: &WeakSandbox,
    api: SubscriptionApi,
) -> HttpResponse {
    let body = match whole(body).await {
        Ok(body) => body,
        Err(response) => return response,
    };
    let identifier = match identifier(head) {
        Ok(identifier) => identifier,
        Err(response) => return *response,
    };
    let Some(sandbox) = sandbox.upgrade() else {
        return gone();
    };
    let name = match sandbox.may_subscribe(&identifier) {
        Ok(name) => name,
        Err(SubscribeRejection::Unknown) => {
            return rejection_response(&ExtensionRejection::Unknown(identifier));
        }
        Err(SubscribeRejection::Closed) => {
            let text = "Telemetry API subscription is closed already";
            return forbidden("Telemetry.SubscriptionClosed", text);
        }
    };
    match subscription::parse(api, &body) {
        Ok(subscription) => {
            sandbox.subscribe(&name, subscription);
            json(StatusCode::OK, Bytes::from_static(b"\"OK\""))
        }
        Err(error) => document(
            StatusCode::BAD_REQUEST,
            "ValidationError",
            error.to_string(),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extension_may_register_for_no_events() {
        for body in ["{}", r#"{"events":[]}"#, r#"{"events":null}"#] {
            let wanted: RegisterBody = serde_json::from_str(body).unwrap();
            assert!(wanted.events.unwrap_or_default().is_empty(), "{body}");
        }
    }
}
