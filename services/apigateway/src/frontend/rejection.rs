//! Requests that API Gateway itself rejects. The API's gateway responses define what the client
//! gets.
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/supported-gateway-response-types.html>

use bytes::Bytes;
use hearth_apigateway_shared::mapping::{EXPANDED_MAX_BYTES, Mapping, ParameterLocation};
use hearth_aws_protocol::proxy::reply::ApplicationFailure;
use http::{HeaderName, HeaderValue, Response, StatusCode};
use serde_json::{Map, Value, json};

use super::exchange::Exchange;
use crate::responses::{fallback_type, status};

const JSON: &str = "application/json";

/// A rejected request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GatewayRejection {
    /// The type of the gateway response.
    kind: &'static str,
    /// The value of `x-amzn-ErrorType`.
    error: &'static str,
    message: Option<String>,
    /// The status, if it differs from the type's default.
    pub(super) status: Option<u16>,
    /// The cause of a server error, for the log.
    cause: Option<ApplicationFailure>,
}

/// Returns the rejection with the status 500. Only the log shows the cause.
pub(super) fn server_error(cause: &'static str) -> GatewayRejection {
    GatewayRejection::configuration_error(500, cause)
}

impl GatewayRejection {
    const fn new(kind: &'static str, error: &'static str) -> Self {
        Self {
            kind,
            error,
            message: None,
            status: None,
            cause: None,
        }
    }

    fn saying(mut self, message: impl Into<String>) -> Self {
        self.message = Some(message.into());
        self
    }

    fn because(mut self, cause: &'static str) -> Self {
        self.cause = Some(ApplicationFailure(cause));
        self
    }

    /// No resource matches the path and the method.
    pub(super) fn no_route() -> Self {
        let rejection = Self::new(
            "MISSING_AUTHENTICATION_TOKEN",
            "MissingAuthenticationTokenException",
        );
        rejection.saying("Missing Authentication Token")
    }

    /// The request signature is missing or invalid. The message comes from the signature check.
    pub(super) fn unsigned(kind: &'static str, error: &'static str, text: &str) -> Self {
        Self::new(kind, error).saying(text)
    }

    /// A policy does not allow the request.
    pub(super) fn denied(text: &str) -> Self {
        Self::new("ACCESS_DENIED", "AccessDeniedException").saying(text)
    }

    /// The request lacks what an authorizer requires, or the authorizer denies it.
    pub(super) fn unauthorized() -> Self {
        Self::new("UNAUTHORIZED", "UnauthorizedException").saying("Unauthorized")
    }

    /// The client's token has expired.
    pub(super) fn expired() -> Self {
        Self::unauthorized().saying("The incoming token has expired")
    }

    /// The authorizer returned no valid response. AWS's message is null.
    pub(super) fn authorizer_failure(cause: &'static str) -> Self {
        Self::new(
            "AUTHORIZER_CONFIGURATION_ERROR",
            "AuthorizerConfigurationException",
        )
        .because(cause)
    }

    /// The request has no valid API key.
    pub(super) fn no_key() -> Self {
        Self::new("INVALID_API_KEY", "ForbiddenException").saying("Forbidden")
    }

    /// The event of the request is larger than a function accepts.
    pub(super) fn too_large() -> Self {
        Self::new("REQUEST_TOO_LARGE", "RequestTooLongException").saying("Request Too Long")
    }

    /// The client exceeded a rate limit.
    pub(super) fn throttled() -> Self {
        Self::new("THROTTLED", "TooManyRequestsException").saying("Too Many Requests")
    }

    /// The client has used up its quota.
    pub(super) fn quota_exceeded() -> Self {
        Self::new("QUOTA_EXCEEDED", "LimitExceededException").saying("Limit Exceeded")
    }

    pub(super) fn missing_parameters(names: &[&str]) -> Self {
        let text = format!(
            "Missing required request parameters: [{}]",
            names.join(", ")
        );
        Self::new("BAD_REQUEST_PARAMETERS", "BadRequestException").saying(text)
    }

    pub(super) fn bad_body() -> Self {
        Self::new("BAD_REQUEST_BODY", "BadRequestException").saying("Invalid request body")
    }

    pub(super) fn unsupported_type() -> Self {
        Self::new("UNSUPPORTED_MEDIA_TYPE", "BadRequestException").saying("Unsupported Media Type")
    }

    /// The API's configuration or its function's response is invalid.
    pub(super) fn configuration_error(status: u16, cause: &'static str) -> Self {
        let mut rejection = Self::new("DEFAULT_5XX", "InternalServerErrorException");
        rejection.status = Some(status);
        rejection.saying("Internal server error").because(cause)
    }

    /// The endpoint did not respond in time.
    pub(super) fn integration_timeout() -> Self {
        let rejection = Self::new("INTEGRATION_TIMEOUT", "InternalServerErrorException");
        rejection
            .saying("Endpoint request timed out")
            .because("the integration timed out")
    }

    /// The endpoint cannot be reached.
    pub(super) fn unreachable() -> Self {
        let rejection = Self::new("INTEGRATION_FAILURE", "InternalServerErrorException");
        rejection
            .saying("Network error communicating with endpoint")
            .because("the integration's server cannot be reached")
    }

    /// Whether the owner of the API does not pay for the request. AWS does not charge for failed
    /// authorizations, missing API keys and throttled requests.
    pub(super) fn is_free(&self) -> bool {
        matches!(status(self.kind), Some("401" | "403" | "429"))
    }

    /// Builds the response according to the API's gateway responses.
    // Harmless: the request stays rejected. An invalid status or mapping makes it a 500.
    pub(super) fn response(&self, exchange: &Exchange<'_>) -> Response<Bytes> {
        let responses = &exchange.program.responses;
        let configured = responses
            .get(self.kind)
            .or_else(|| responses.get(fallback_type(self.kind)));
        let number = |text: &str| text.parse::<u16>().ok();
        let request = configured
            .and_then(|configured| configured.text("statusCode"))
            .and_then(number);
        let code = request
            .or(self.status)
            .or_else(|| number(status(self.kind)?));
        let context = self.context(exchange);
        let templates = configured.and_then(|configured| configured.map("responseTemplates"));
        let (code, cause, (content_type, body)) = match self.body(templates, &context) {
            Some(body) => (code, self.cause, body),
            None => {
                let failed = server_error("the gateway response's template failed");
                (None, failed.cause, failed.default_body())
            }
        };
        let mut response = Response::new(Bytes::from(body));
        if let Some(cause) = cause {
            response.extensions_mut().insert(cause);
        }
        *response.status_mut() = code
            .and_then(|code| StatusCode::from_u16(code).ok())
            .unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let headers = response.headers_mut();
        if let Ok(value) = HeaderValue::from_bytes(content_type.as_bytes()) {
            headers.insert(http::header::CONTENT_TYPE, value);
        }
        headers.insert("x-amzn-errortype", HeaderValue::from_static(self.error));
        let mappings =
            Mapping::all(configured.and_then(|configured| configured.map("responseParameters")));
        let none = Map::new();
        for mapping in mappings
            .iter()
            .filter(|mapping| mapping.location == ParameterLocation::Header)
        {
            let name = HeaderName::try_from(mapping.name.as_str());
            let values = mapping.values(&exchange.mapping_input(&none, &context));
            let Ok(values) = values else {
                *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
                break;
            };
            let value = values
                .first()
                .map(|value| HeaderValue::from_bytes(value.as_bytes()));
            if let (Ok(name), Some(Ok(value))) = (name, value) {
                response.headers_mut().insert(name, value);
            }
        }
        response
    }

    /// Returns `$context` with the error.
    pub(super) fn context(&self, exchange: &Exchange<'_>) -> Value {
        let mut context = exchange.context.clone();
        context["error"] = json!({
            "message": self.message, "responseType": self.kind,
            // `messageString` is the message as a quoted JSON string, so that templates need not
            // add quotes.
            "messageString": Value::from(self.message.clone()).to_string(),
        });
        context["stageVariables"] = exchange.variables.clone().into();
        context
    }

    /// Returns content type and text. `None` if the template's result is too long.
    fn body(
        &self,
        templates: Option<&Map<String, Value>>,
        context: &Value,
    ) -> Option<(String, String)> {
        let of_json = templates.and_then(|templates| templates.get(JSON));
        let any = || templates.and_then(|templates| templates.values().next());
        let text = of_json.or_else(any).and_then(Value::as_str);
        let kind = match of_json {
            Some(_) => None,
            None => templates.and_then(|templates| templates.keys().next()),
        };
        let kind = kind.map_or(JSON, String::as_str).to_owned();
        match text {
            Some(text) => Some((kind, substitute_variables(text, context)?)),
            None => Some(self.default_body()),
        }
    }

    /// Returns the content type and body to use if there is no template. For access denials, the
    /// body's `message` member is spelled `Message`.
    fn default_body(&self) -> (String, String) {
        let member = match self.kind {
            "ACCESS_DENIED" => "Message",
            _ => "message",
        };
        (JSON.to_owned(), json!({ member: self.message }).to_string())
    }
}

/// Replaces `$context.a.b` and `$stageVariables.a` in a template. Gateway responses have no other
/// expressions. `None` if the result exceeds [`EXPANDED_MAX_BYTES`].
fn substitute_variables(template: &str, context: &Value) -> Option<String> {
    let (mut done, mut rest) = (String::new(), template);
    while let Some(at) = rest.find('$') {
        done.push_str(&rest[..at]);
        let name = &rest[at + 1..];
        let is_part = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        let end = name.find(|c| !is_part(c)).unwrap_or(name.len());
        let path = name[..end].trim_end_matches('.');
        let member = path.strip_prefix("context.").unwrap_or(path);
        let pointer = format!("/{}", member.replace('.', "/"));
        let is_known = path.starts_with("context.") || path.starts_with("stageVariables.");
        match context.pointer(&pointer) {
            _ if !is_known => done.push_str(&rest[at..=at + path.len()]),
            Some(Value::String(text)) => done.push_str(text),
            Some(Value::Null) | None => {}
            Some(other) => done.push_str(&other.to_string()),
        }
        if done.len() > EXPANDED_MAX_BYTES {
            return None;
        }
        rest = &name[path.len()..];
    }
    Some(done + rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_may_name_the_context_and_stage_variables() {
        let context = json!({
            "error": { "messageString": "\"No\"" }, "status": 4, "stageVariables": { "a": "b" },
        });
        for (template, text) in [
            (
                r#"{"message":$context.error.messageString}"#,
                r#"{"message":"No"}"#,
            ),
            ("$context.status.$stageVariables.a.", "4.b."),
            ("$other $ $context.none", "$other $ "),
            ("5 $", "5 $"),
        ] {
            assert_eq!(substitute_variables(template, &context).unwrap(), text);
        }
        let long = "$context.error".repeat(20_000);
        assert_eq!(substitute_variables(&long, &context), None);
    }

    #[test]
    fn owners_do_not_pay_for_clients_without_permission() {
        let free = [
            GatewayRejection::denied(""),
            GatewayRejection::no_key(),
            GatewayRejection::no_route(),
            GatewayRejection::throttled(),
            GatewayRejection::unauthorized(),
        ];
        assert!(free.iter().all(GatewayRejection::is_free));
        let paid = [
            GatewayRejection::bad_body(),
            GatewayRejection::integration_timeout(),
            GatewayRejection::configuration_error(502, ""),
        ];
        assert!(!paid.iter().any(GatewayRejection::is_free));
    }
}
