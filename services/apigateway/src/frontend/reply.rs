//! Converts a function's output to an HTTP response. "You can return any of these members, and no
//! others": `{ "isBase64Encoded": true|false, "statusCode": 200, "headers": {},
//! "multiValueHeaders": {}, "body": "..." }`.
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/set-up-lambda-proxy-integrations.html>

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use serde::Deserialize;
use serde_json::Value;

use super::rejection::GatewayRejection;

/// A function's output.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct LambdaProxyOutput {
    status_code: Option<Value>,
    headers: Option<BTreeMap<String, Value>>,
    multi_value_headers: Option<BTreeMap<String, Vec<Value>>>,
    body: Option<Value>,
    is_base64_encoded: Option<bool>,
}

/// The connection-level headers that API Gateway renames if an integration's response sets them.
const REMAPPED: [&str; 4] = ["connection", "content-length", "date", "server"];

/// Converts a function's payload to an HTTP response. A base64 body is decoded only if
/// `takes_binary` is true, which means that the client accepts one of the API's binary media types.
/// Otherwise it is sent as base64 text, as on AWS.
pub(super) fn response(
    payload: &[u8],
    takes_binary: bool,
) -> Result<Response<Bytes>, GatewayRejection> {
    let malformed = |()| GatewayRejection::configuration_error(502);
    let reply: LambdaProxyOutput =
        hearth_core::json::from_slice(payload).map_err(|_| malformed(()))?;
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = status(reply.status_code.as_ref())
        .ok_or(())
        .map_err(malformed)?;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    let many = reply.multi_value_headers.unwrap_or_default();
    for (name, values) in &many {
        add(headers, name, values).ok_or(()).map_err(malformed)?;
    }
    for (name, value) in reply.headers.unwrap_or_default() {
        let is_known = many.keys().any(|known| known.eq_ignore_ascii_case(&name));
        if is_known {
            append(headers, &name, &value)
                .ok_or(())
                .map_err(malformed)?
        } else {
            add(headers, &name, &[value]).ok_or(()).map_err(malformed)?
        }
    }
    let body = match reply.body {
        None | Some(Value::Null) => String::new(),
        Some(Value::String(text)) => text,
        Some(_) => return Err(GatewayRejection::configuration_error(502)),
    };
    *response.body_mut() = if takes_binary && reply.is_base64_encoded == Some(true) {
        STANDARD
            .decode(body)
            .map_err(|_| GatewayRejection::configuration_error(500))?
            .into()
    } else {
        body.into()
    };
    Ok(response)
}

/// Returns the status, which may be a string.
fn status(provided: Option<&Value>) -> Option<StatusCode> {
    let number = match provided {
        None | Some(Value::Null) => Some(200),
        Some(Value::Number(number)) => number.as_u64(),
        Some(Value::String(text)) => text.trim().parse().ok(),
        Some(_) => None,
    };
    let number = number.and_then(|number| u16::try_from(number).ok());
    // A final response cannot have a status below 200.
    let status = number.filter(|number| (200..600).contains(number))?;
    StatusCode::from_u16(status).ok()
}

fn value_of(value: &Value) -> Option<HeaderValue> {
    let text = match value {
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) => value.to_string(),
        Value::Null | Value::Array(_) | Value::Object(_) => return None,
    };
    HeaderValue::try_from(text).ok()
}

/// Sets a header to some values.
fn add(headers: &mut HeaderMap, name: &str, values: &[Value]) -> Option<()> {
    let (first, rest) = match values {
        [] => return Some(()),
        [first, rest @ ..] => (first, rest),
    };
    headers.insert(remapped_header_name(name)?, value_of(first)?);
    rest.iter()
        .try_for_each(|value| append(headers, name, value))
}

fn append(headers: &mut HeaderMap, name: &str, value: &Value) -> Option<()> {
    headers.append(remapped_header_name(name)?, value_of(value)?);
    Some(())
}

/// Returns the name under which a header of an integration is sent.
pub(super) fn remapped_header_name(name: &str) -> Option<HeaderName> {
    let lower = name.to_ascii_lowercase();
    if REMAPPED.contains(&lower.as_str()) {
        HeaderName::try_from(format!("x-amzn-remapped-{lower}")).ok()
    } else {
        HeaderName::try_from(lower).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected results were recorded on AWS by LocalStack's tests.
    #[test]
    fn only_a_response_in_the_right_form_is_a_response() {
        for (payload, takes_binary, expected) in [
            (r#"{"statusCode":200,"body":"a"}"#, false, Ok((200, "a"))),
            (r#"{"statusCode":"201"}"#, false, Ok((201, ""))),
            ("{}", false, Ok((200, ""))),
            (r#"{"headers":{"a":"b"}}"#, false, Ok((200, ""))),
            (
                r#"{"body":"dGVzdA==","isBase64Encoded":true}"#,
                true,
                Ok((200, "test")),
            ),
            (
                r#"{"body":"dGVzdA==","isBase64Encoded":true}"#,
                false,
                Ok((200, "dGVzdA==")),
            ),
            (r#"{"body":"dGVzdA=="}"#, true, Ok((200, "dGVzdA=="))),
            (r#"{"body":"%","isBase64Encoded":true}"#, true, Err(500)),
            (r#"{"statusCode":"x"}"#, false, Err(502)),
            (r#"{"statusCode":200,"wrongValue":"a"}"#, false, Err(502)),
            (r#"{"errorMessage":"a","errorType":"b"}"#, false, Err(502)),
            (r#"{"multiValueHeaders":{"a":"b"}}"#, false, Err(502)),
            (r#""text""#, false, Err(502)),
            ("", false, Err(502)),
        ] {
            let response = response(payload.as_bytes(), takes_binary);
            let expected = expected.map_err(GatewayRejection::configuration_error);
            let shown = response.map(|response| {
                let text = String::from_utf8(response.body().to_vec()).unwrap();
                (response.status().as_u16(), text)
            });
            assert_eq!(
                shown,
                expected.map(|(status, text)| (status, text.to_owned())),
                "{payload}"
            );
        }
    }

    #[test]
    fn headers_may_have_several_values() {
        let payload = br#"{
            "headers": { "Test-Multi": "solo", "Flag": true, "Date": "x" },
            "multiValueHeaders": { "test-multi": ["a", "b"], "none": [] }
        }"#;
        let response = response(payload, false).unwrap();
        let headers = response.headers();
        let values: Vec<_> = headers.get_all("test-multi").iter().collect();
        assert_eq!(values, ["a", "b", "solo"]);
        assert_eq!(headers["flag"], "true");
        assert_eq!(headers["x-amzn-remapped-date"], "x");
        assert_eq!(headers["content-type"], "application/json");
    }
}
