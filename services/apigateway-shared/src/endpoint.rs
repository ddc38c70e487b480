//! Requests to integration endpoints, and their responses.

use bytes::Bytes;
use http::HeaderMap;
use http::header::{CONTENT_TYPE, HeaderValue};
use serde_json::Value;

/// A request to an integration endpoint.
#[derive(Debug)]
pub struct EndpointRequest {
    pub method: String,
    /// The URI without the parameters in `query`.
    pub uri: String,
    /// The query parameters, in order.
    pub query: Vec<(String, String)>,
    pub headers: HeaderMap,
    pub body: Bytes,
}

/// The response from an integration endpoint.
#[derive(Debug, Default)]
pub struct EndpointResponse {
    /// The HTTP status.
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// The text that the selection patterns of integration responses are matched against, such as a
    /// function's error. If `None`, they are matched against the status code.
    pub selected_by: Option<String>,
}

impl EndpointResponse {
    /// Builds a JSON response.
    pub fn json(status: u16, body: &Value) -> Self {
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        Self {
            status,
            headers,
            body: body.to_string().into(),
            selected_by: None,
        }
    }

    /// Builds a response from a function's payload. If the function failed, its error is the text
    /// that selection patterns are matched against.
    pub fn from_function_payload(payload: Bytes) -> Self {
        // Harmless: a payload that is not JSON has no error message, and is forwarded as it is.
        let response: Value = hearth_core::json::from_slice(&payload).unwrap_or(Value::Null);
        let error = response["errorMessage"].as_str().unwrap_or_default();
        Self {
            selected_by: Some(error.to_owned()),
            body: payload,
            ..Self::json(200, &Value::Null)
        }
    }

    /// Builds the response of a MOCK integration, with the status from the request template. AWS
    /// also accepts `{statusCode: 200}`, which the CDK writes although it is not valid JSON.
    /// Returns `None` if the template has no status.
    pub fn mock(body: &[u8]) -> Option<Self> {
        let text = String::from_utf8_lossy(body);
        let status = match hearth_core::json::from_str::<Value>(&text) {
            Ok(read) => read["statusCode"]
                .as_u64()
                .and_then(|status| u16::try_from(status).ok()),
            // Harmless: a template that is not JSON is searched as text.
            Err(_) => {
                let (_, rest) = text.split_once("statusCode")?;
                let is_between = |c: char| c.is_whitespace() || "\"':".contains(c);
                let rest = rest.trim_start_matches(is_between);
                let end = rest.find(|c: char| !c.is_ascii_digit());
                rest[..end.unwrap_or(rest.len())].parse().ok()
            }
        };
        Some(Self {
            status: status?,
            ..Self::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mock_responds_with_the_status_in_its_template() {
        for (body, status) in [
            (r#"{"statusCode": 200}"#, Some(200)),
            ("{statusCode: 204}", Some(204)),
            (r#"{ "statusCode" : 418, }"#, Some(418)),
            ("{'statusCode': '200'}", Some(200)),
            (r#"{"statusCode": "200"}"#, None),
            ("{}", None),
            ("", None),
        ] {
            let result = EndpointResponse::mock(body.as_bytes());
            assert_eq!(result.map(|received| received.status), status, "{body}");
        }
    }
}
