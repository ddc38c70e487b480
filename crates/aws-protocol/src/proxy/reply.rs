//! Maps a function's result to an HTTP response, for function URLs and for HTTP APIs with payload
//! format 2.0. "If your function returns valid JSON and doesn't return a `statusCode`, Lambda
//! assumes: `statusCode` is `200`, `content-type` is `application/json`, `body` is the function
//! response, `isBase64Encoded` is `false`." Recorded from AWS: text is sent unchanged, other JSON
//! is sent without spaces, and a status may be text. Source:
//! <https://docs.aws.amazon.com/lambda/latest/dg/urls-invocation.html>

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_PAD_INDIFFERENT;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue, SET_COOKIE};
use http::{HeaderMap, Response, StatusCode};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::prelude::Prelude;

/// Connection and framing headers, which a function must not control. If it sets one, the header is
/// sent under another name, as at AWS.
const REMAPPED: [&str; 10] = [
    "connection",
    "content-length",
    "date",
    "keep-alive",
    "proxy-connection",
    "server",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// The maximum number of headers in a response, with cookies. This is Hearth's own limit, and more
/// than any client accepts.
const HEADERS_MAX: usize = 1_000;

/// The HTTP response of a function URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyResponse {
    pub head: ResponseHead,
    /// The decoded body.
    pub body: Bytes,
}

/// The status and headers of a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResponseHead {
    pub status: StatusCode,
    /// The headers, with a `Set-Cookie` for each cookie.
    pub headers: HeaderMap,
}

/// The error for a function result that looks like an HTTP response but is invalid. The text says
/// what is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MalformedResponse(pub &'static str);

/// The response extension that tells the log why an API responded with a server error. The text is
/// static, so it cannot contain a payload or a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ApplicationFailure(pub &'static str);

pub(super) const BAD_MEMBERS: MalformedResponse =
    MalformedResponse("the response is not a JSON object with members of the right types");
const BAD_HEADER: MalformedResponse =
    MalformedResponse("the response has an invalid header or cookie");
const BAD_HEADERS: MalformedResponse =
    MalformedResponse("the response's headers are too many, or not an object");
const BAD_STATUS: MalformedResponse =
    MalformedResponse("the response has no statusCode from 200 to 599");
const BAD_BASE64: MalformedResponse = MalformedResponse("the response's body is not valid base64");

/// The fields of the HTTP response object that a function returns. `body` is left unparsed until
/// the other fields have been read.
#[derive(Debug, Deserialize)]
pub(super) struct RawFunctionResponse<'a> {
    #[serde(rename = "statusCode")]
    status: Option<Value>,
    headers: Option<BTreeMap<String, Value>>,
    cookies: Option<Vec<Value>>,
    #[serde(borrow)]
    body: Option<&'a RawValue>,
    #[serde(rename = "isBase64Encoded")]
    is_base64: Option<Value>,
}

/// Detects whether a function's result has a `statusCode` field, which marks it as an HTTP response
/// object.
#[derive(Deserialize)]
struct StatusCodeProbe {
    #[serde(rename = "statusCode")]
    status: Option<IgnoredAny>,
}

impl ProxyResponse {
    /// Builds the response from a function's complete result.
    ///
    /// # Errors
    /// The result looks like a response but is invalid.
    pub fn from_payload(payload: Bytes) -> Result<Self, MalformedResponse> {
        Self::from_payload_with_default_type(payload, "application/json")
    }

    /// Like [`Self::from_payload`], but uses `unnamed` as the content type if the function sets
    /// none.
    ///
    /// # Errors
    /// The result looks like a response but is invalid.
    pub fn from_payload_with_default_type(
        payload: Bytes,
        unnamed: &'static str,
    ) -> Result<Self, MalformedResponse> {
        let Ok(text) = std::str::from_utf8(&payload) else {
            return Self::streamed(payload);
        };
        if serde_json::from_str::<IgnoredAny>(text).is_err() {
            return Self::streamed(payload);
        }
        match text.trim_start().as_bytes().first() {
            Some(b'"') => Ok(Self::plain(string(text)?.into())),
            Some(b'{') if is_meant(text)? => Self::from_fields(text, unnamed),
            Some(_) | None => Ok(Self::plain(compact(text).into())),
        }
    }

    /// Returns the body unchanged, with the default status and content type.
    pub fn plain(body: Bytes) -> Self {
        let head = ResponseHead::ok("application/json");
        Self { head, body }
    }

    /// Builds the response from a result in API Gateway's payload format 1.0. The result must have
    /// a status.
    ///
    /// # Errors
    /// The result is not a valid response.
    pub fn from_payload_v1(
        payload: &[u8],
        unnamed: &'static str,
    ) -> Result<Self, MalformedResponse> {
        let members: Map<String, Value> =
            hearth_bounded::json::from_slice(payload).map_err(|_| BAD_MEMBERS)?;
        if members.get("statusCode").is_none_or(Value::is_null) {
            return Err(BAD_STATUS);
        }
        Self::from_v1_members(members, unnamed)
    }

    /// Builds the response from the members of a result in payload format 1.0, which REST, HTTP and
    /// WebSocket APIs share. "If the same key-value pair is specified in both, only the values from
    /// `multiValueHeaders` will appear in the merged list."
    ///
    /// # Errors
    /// The result is not a valid response.
    pub fn from_v1_members(
        mut members: Map<String, Value>,
        unnamed: &'static str,
    ) -> Result<Self, MalformedResponse> {
        let mut take = |name: &str| members.remove(name).filter(|value| !value.is_null());
        let mut headers: BTreeMap<String, Vec<Value>> = BTreeMap::new();
        for (member, may_repeat) in [("multiValueHeaders", true), ("headers", false)] {
            let named = match take(member) {
                Some(Value::Object(named)) if named.len() <= HEADERS_MAX => named,
                Some(_) => return Err(BAD_HEADERS),
                None => continue,
            };
            for (name, value) in named {
                let known = headers.entry(name.to_ascii_lowercase()).or_default();
                match value {
                    Value::Array(values) if may_repeat => {
                        known.extend(values.into_iter().map(scalar_as_text));
                    }
                    value => {
                        let value = scalar_as_text(value);
                        if !known.contains(&value) {
                            known.push(value);
                        }
                    }
                }
            }
        }
        let headers = headers
            .into_iter()
            .map(|(name, values)| (name, Value::Array(values)));
        let fields = RawFunctionResponse {
            status: take("statusCode"),
            headers: Some(headers.collect()),
            cookies: None,
            body: None,
            is_base64: None,
        };
        let head = ResponseHead::from_function_response(fields, unnamed, true)?;
        let body = match take("body") {
            Some(Value::String(text)) => text,
            Some(other) => other.to_string(),
            None => String::new(),
        };
        let is_base64 = is_base64_encoded(take("isBase64Encoded").as_ref())?;
        Self::decoded(head, body, is_base64)
    }

    fn from_fields(text: &str, unnamed: &'static str) -> Result<Self, MalformedResponse> {
        let fields: RawFunctionResponse<'_> =
            hearth_bounded::json::from_str(text).map_err(|_| BAD_MEMBERS)?;
        let body = fields.body.map_or("null", RawValue::get);
        let is_base64 = is_base64_encoded(fields.is_base64.as_ref())?;
        let head = ResponseHead::from_function_response(fields, unnamed, false)?;
        let body = match body.as_bytes().first() {
            Some(b'"') => string(body)?,
            Some(b'n') => String::new(),
            Some(_) | None => compact(body),
        };
        Self::decoded(head, body, is_base64)
    }

    fn decoded(
        head: ResponseHead,
        body: String,
        is_base64: bool,
    ) -> Result<Self, MalformedResponse> {
        let body = if is_base64 {
            decode_body(body.as_bytes())?
        } else {
            body.into()
        };
        Ok(Self { head, body })
    }

    /// Builds the response from the buffered output of a streaming function that was invoked
    /// without streaming. That output is a prelude with status and headers, followed by the body.
    fn streamed(payload: Bytes) -> Result<Self, MalformedResponse> {
        match Prelude::default().push(&payload) {
            Ok(Some((head, body))) => Ok(Self { head, body }),
            Ok(None) | Err(MalformedResponse(_)) => Ok(Self::plain(payload)),
        }
    }
}

impl From<ProxyResponse> for Response<Bytes> {
    fn from(reply: ProxyResponse) -> Self {
        let mut response = Self::new(reply.body);
        *response.status_mut() = reply.head.status;
        *response.headers_mut() = reply.head.headers;
        response
    }
}

impl ResponseHead {
    /// Returns a head with status 200 and only a `Content-Type` header.
    pub fn ok(content_type: &str) -> Self {
        let mut headers = HeaderMap::new();
        // Harmless: a response is valid without a content type.
        if let Ok(value) = HeaderValue::from_bytes(content_type.as_bytes()) {
            headers.insert(CONTENT_TYPE, value);
        }
        let status = StatusCode::OK;
        Self { status, headers }
    }

    /// Like [`Self::ok`], but uses `unnamed` as the content type if `content_type` is empty.
    pub fn with_content_type(content_type: &str, unnamed: &str) -> Self {
        Self::ok(if content_type.is_empty() {
            unnamed
        } else {
            content_type
        })
    }

    /// Builds the head from the status and headers that a function returned. `content_type` is the
    /// default if the function names none. If `has_lists` is set, a header's value may be a list.
    /// Null values are omitted, so a null `Content-Type` only removes the default.
    pub(super) fn from_function_response(
        fields: RawFunctionResponse<'_>,
        content_type: &'static str,
        has_lists: bool,
    ) -> Result<Self, MalformedResponse> {
        let status = fields
            .status
            .map_or(Ok(StatusCode::OK), |status| parse_status(&status))?;
        let (said_headers, cookies) = (
            fields.headers.unwrap_or_default(),
            fields.cookies.unwrap_or_default(),
        );
        let lines = |value: &Value| value.as_array().map_or(1, Vec::len);
        if said_headers.values().map(lines).sum::<usize>() + cookies.len() > HEADERS_MAX {
            return Err(BAD_HEADERS);
        }
        let mut headers = HeaderMap::new();
        let mut names = said_headers.keys();
        if !names.any(|name| name.eq_ignore_ascii_case(CONTENT_TYPE.as_str())) {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        }
        for (name, value) in said_headers {
            let values = match value {
                Value::Array(values) if has_lists => values,
                value => vec![value],
            };
            let name = remapped_header_name(&name)?;
            // Names that differ in case are one header. Adapters send several cookies that way.
            if name != SET_COOKIE && values.iter().any(|value| !value.is_null()) {
                headers.remove(&name);
            }
            for value in values.into_iter().filter(|value| !value.is_null()) {
                headers.append(&name, header_value(value)?);
            }
        }
        for cookie in cookies.into_iter().filter(|cookie| !cookie.is_null()) {
            headers.append(SET_COOKIE, header_value(cookie)?);
        }
        Ok(Self { status, headers })
    }
}

fn is_meant(text: &str) -> Result<bool, MalformedResponse> {
    let meant: StatusCodeProbe = serde_json::from_str(text).map_err(|_| BAD_MEMBERS)?;
    Ok(meant.status.is_some())
}

/// Parses the `statusCode` that a function returned. A status below 200 is rejected, because it is
/// not a final response.
fn parse_status(fields: &Value) -> Result<StatusCode, MalformedResponse> {
    // Harmless: the last line returns the error.
    let number = match fields {
        // Some serializers write every number with a fraction.
        Value::Number(number) => number
            .to_string()
            .trim_end_matches(".0")
            .parse::<u16>()
            .ok(),
        Value::String(text) => text.trim().parse().ok(),
        Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => None,
    };
    let status = number.filter(|number| (200..600).contains(number));
    // Harmless: the next line returns the error.
    let status = status.and_then(|number| StatusCode::from_u16(number).ok());
    status.ok_or(BAD_STATUS)
}

/// Converts a header value that a function returned from JSON to an HTTP header value.
fn header_value(fields: Value) -> Result<HeaderValue, MalformedResponse> {
    let Value::String(text) = scalar_as_text(fields) else {
        return Err(BAD_HEADER);
    };
    HeaderValue::from_bytes(text.as_bytes()).map_err(|_| BAD_HEADER)
}

/// Converts a number or a boolean to a string, as AWS does wherever it expects one.
fn scalar_as_text(value: Value) -> Value {
    if value.is_number() || value.is_boolean() {
        value.to_string().into()
    } else {
        value
    }
}

/// Parses the member `isBase64Encoded`, which may also be a string.
///
/// # Errors
/// The value is neither true nor false.
pub fn is_base64_encoded(member: Option<&Value>) -> Result<bool, MalformedResponse> {
    match member {
        None | Some(Value::Null) => Ok(false),
        Some(Value::Bool(is_base64)) => Ok(*is_base64),
        Some(Value::String(text)) => text.to_ascii_lowercase().parse().map_err(|_| BAD_MEMBERS),
        Some(_) => Err(BAD_MEMBERS),
    }
}

/// Decodes a body in base64. It may lack its padding, and may have the line breaks of MIME encoders.
///
/// # Errors
/// The body is not base64.
pub fn decode_body(encoded: &[u8]) -> Result<Bytes, MalformedResponse> {
    let decoded = STANDARD_PAD_INDIFFERENT.decode(encoded).or_else(|_| {
        let mut joined = encoded.to_vec();
        joined.retain(|byte| !matches!(byte, b'\r' | b'\n'));
        STANDARD_PAD_INDIFFERENT.decode(joined)
    });
    decoded.map(Bytes::from).map_err(|_| BAD_BASE64)
}

/// Returns the name under which a header of a function or an integration is sent.
///
/// # Errors
/// The name is not a valid header name.
pub fn remapped_header_name(name: &str) -> Result<HeaderName, MalformedResponse> {
    let lower = name.to_ascii_lowercase();
    let name = if REMAPPED.contains(&lower.as_str()) {
        format!("x-amzn-remapped-{lower}")
    } else {
        lower
    };
    HeaderName::try_from(name).map_err(|_| BAD_HEADER)
}

fn string(json: &str) -> Result<String, MalformedResponse> {
    serde_json::from_str(json).map_err(|_| BAD_MEMBERS)
}

/// Removes whitespace between the tokens of valid JSON. Everything else is preserved, including
/// number formatting and order.
fn compact(json: &str) -> String {
    let (mut in_string, mut is_escaped) = (false, false);
    let is_retained = |c: &char| {
        if in_string {
            let ends = *c == '"' && !is_escaped;
            is_escaped = *c == '\\' && !is_escaped;
            in_string = !ends;
            return true;
        }
        in_string = *c == '"';
        !matches!(c, ' ' | '\t' | '\n' | '\r')
    };
    json.chars().filter(is_retained).collect()
}

/// Returns a response with a JSON body.
pub fn json_response(status: StatusCode, body: &Value) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from(body.to_string()));
    *response.status_mut() = status;
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    response
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn reply(payload: &str) -> ProxyResponse {
        ProxyResponse::from_payload(Bytes::copy_from_slice(payload.as_bytes())).unwrap()
    }

    /// Each case is a function's result and the body that the client received, as recorded from
    /// AWS.
    #[test]
    fn a_payload_without_a_status_code_is_the_body() {
        for (payload, body) in [
            (r#"{"hello": "world"}"#, r#"{"hello":"world"}"#),
            (r#"["hello", 3, true]"#, r#"["hello",3,true]"#),
            (r#""hello""#, "hello"),
            (r#""a\u00e4\n\"""#, "aä\n\""),
            ("3", "3"),
            ("3.10", "3.10"),
            ("true", "true"),
            ("null", "null"),
            (
                r#"{"b": 1, "a": {"body": "x y"}}"#,
                r#"{"b":1,"a":{"body":"x y"}}"#,
            ),
            (
                r#"{"body": "x", "headers": {"a": "b"}}"#,
                r#"{"body":"x","headers":{"a":"b"}}"#,
            ),
            (r#"{"statusCode": null}"#, r#"{"statusCode":null}"#),
            (r#"{"a": "\\\" , \\"}"#, r#"{"a":"\\\" , \\"}"#),
            // These results come from runtimes that send data other than JSON.
            ("hello", "hello"),
            ("", ""),
        ] {
            let reply = reply(payload);
            assert_eq!(
                (reply.head.status, &reply.body[..]),
                (StatusCode::OK, body.as_bytes()),
                "{payload}"
            );
            assert_eq!(reply.head.headers["content-type"], "application/json");
            assert_eq!(reply.head.headers.len(), 1);
        }
    }

    #[test]
    fn a_response_says_status_headers_cookies_and_body() {
        let reply = reply(
            r#"{"statusCode": 201, "headers": {"Content-Type": "text/html", "X-N": 1.5, "x-b": true, "x-none": null},
            "cookies": ["a=1; Path=/", "b=2"], "body": "<p>", "isBase64Encoded": false, "other": []}"#,
        );
        assert_eq!(
            (reply.head.status.as_u16(), &reply.body[..]),
            (201, &b"<p>"[..])
        );
        let headers = &reply.head.headers;
        assert_eq!(headers["content-type"], "text/html");
        assert_eq!(
            (&headers["x-n"], &headers["x-b"]),
            (
                &HeaderValue::from_static("1.5"),
                &HeaderValue::from_static("true")
            )
        );
        assert!(!headers.contains_key("x-none"));
        let cookies: Vec<_> = headers.get_all("set-cookie").iter().collect();
        assert_eq!(cookies, ["a=1; Path=/", "b=2"]);
    }

    #[test]
    fn statuses_and_bodies_have_several_forms() {
        for (payload, status, body) in [
            (r#"{"statusCode": "418", "body": "tea"}"#, 418, &b"tea"[..]),
            (r#"{"statusCode": 204}"#, 204, b""),
            (r#"{"statusCode": 200.0, "body": true}"#, 200, b"true"),
            (
                r#"{"statusCode": 200, "body": "YW\r\nI", "isBase64Encoded": "true"}"#,
                200,
                b"ab",
            ),
            (r#"{"statusCode": 200, "body": null}"#, 200, b""),
            (
                r#"{"statusCode": 200, "body": {"a": 1}}"#,
                200,
                br#"{"a":1}"#,
            ),
            (r#"{"statusCode": 200, "body": 7}"#, 200, b"7"),
            (
                r#"{"statusCode": 200, "body": "/wA=", "isBase64Encoded": true}"#,
                200,
                b"\xff\x00",
            ),
        ] {
            let reply = reply(payload);
            assert_eq!(
                (reply.head.status.as_u16(), &reply.body[..]),
                (status, body),
                "{payload}"
            );
        }
    }

    #[test]
    fn responses_that_are_none_are_malformed() {
        for payload in [
            r#"{"statusCode": "abc"}"#,
            r#"{"statusCode": 101}"#,
            r#"{"statusCode": 600}"#,
            r#"{"statusCode": 200.5}"#,
            r#"{"statusCode": []}"#,
            r#"{"statusCode": 200, "headers": []}"#,
            r#"{"statusCode": 200, "headers": {"a": ["b"]}}"#,
            r#"{"statusCode": 200, "headers": {"a b": "c"}}"#,
            r#"{"statusCode": 200, "headers": {"a": "b\r\nset-cookie: c"}}"#,
            r#"{"statusCode": 200, "cookies": "a=1"}"#,
            r#"{"statusCode": 200, "cookies": ["a\n"]}"#,
            r#"{"statusCode": 200, "body": "%", "isBase64Encoded": true}"#,
        ] {
            let payload = Bytes::from_static(payload.as_bytes());
            assert!(
                ProxyResponse::from_payload(payload.clone()).is_err(),
                "{payload:?}"
            );
        }
    }

    #[test]
    fn more_headers_than_any_client_takes_are_malformed() {
        let with = |n: usize| {
            let headers: BTreeMap<String, u8> = (0..n).map(|n| (format!("x-{n}"), 1)).collect();
            ProxyResponse::from_payload(
                serde_json::json!({ "statusCode": 200, "headers": headers })
                    .to_string()
                    .into(),
            )
        };
        assert_eq!(
            with(HEADERS_MAX).unwrap().head.headers.len(),
            HEADERS_MAX + 1
        );
        // A `HeaderMap` cannot hold this many.
        assert_eq!(with(50_000), Err(BAD_HEADERS));
        // These exceed the parser's memory limit before they are counted.
        assert_eq!(with(100_000), Err(BAD_MEMBERS));
    }

    #[test]
    fn headers_of_the_connection_go_under_another_name() {
        let reply = reply(
            r#"{"statusCode": 200, "headers": {"Content-Length": "9", "Transfer-Encoding": "chunked"}, "body": "x"}"#,
        );
        let names: Vec<&str> = reply.head.headers.keys().map(HeaderName::as_str).collect();
        assert_eq!(
            names,
            [
                "content-type",
                "x-amzn-remapped-content-length",
                "x-amzn-remapped-transfer-encoding"
            ]
        );
    }

    #[test]
    fn a_streaming_function_that_is_taken_whole_is_understood() {
        let mut payload = br#"{"statusCode":202,"headers":{"content-type":"text/plain"}}"#.to_vec();
        payload.extend_from_slice(b"\0\0\0\0\0\0\0\0bo\xffdy");
        let reply = ProxyResponse::from_payload(payload.into()).unwrap();
        assert_eq!(
            (reply.head.status.as_u16(), &reply.body[..]),
            (202, &b"bo\xffdy"[..])
        );
        let reply = ProxyResponse::from_payload(Bytes::from_static(b"\xff\xfe")).unwrap();
        assert_eq!(
            (reply.head.status.as_u16(), &reply.body[..]),
            (200, &b"\xff\xfe"[..])
        );
    }

    proptest! {
        #[test]
        fn any_payload_is_a_reply_or_malformed(payload in proptest::collection::vec(any::<u8>(), 0..80)) {
            let _ = ProxyResponse::from_payload(payload.into());
        }

        #[test]
        fn any_response_document_is_a_reply_or_malformed(
            status in any::<i32>(), name in ".{0,8}", value in ".{0,8}", cookie in ".{0,8}", body in ".{0,8}", is_base64 in any::<bool>(),
        ) {
            let fields = serde_json::json!({
                "statusCode": status, "headers": { name: value }, "cookies": [cookie], "body": body, "isBase64Encoded": is_base64,
            });
            let _ = ProxyResponse::from_payload(fields.to_string().into());
        }

        #[test]
        fn compact_json_means_the_same(json in r#"(\[ ?"[ -~&&[^"\\]]{0,6}" ?, ?[0-9]{1,3} ?\]|\{ ?"a b" ?: ?"\\" x" ?\})"#) {
            if let Ok(value) = serde_json::from_str::<Value>(&json) {
                prop_assert_eq!(serde_json::from_str::<Value>(&compact(&json)).unwrap(), value);
            }
        }
    }

    #[test]
    fn the_first_format_has_headers_with_several_values() {
        let response = r#"{"statusCode": 201, "headers": {"A": "1", "B": 2}, "body": "x",
        "multiValueHeaders": {"a": ["1", "3"], "Set-Cookie": ["c=1", "d=2", "c=1"]}}"#;
        let reply = ProxyResponse::from_payload_v1(response.as_bytes(), "text/plain").unwrap();
        let all = |name: &str| {
            let values = reply.head.headers.get_all(name).iter();
            values
                .map(|value| value.to_str().unwrap())
                .collect::<Vec<_>>()
                .join(",")
        };
        assert_eq!(
            [all("a"), all("b"), all("set-cookie")],
            ["1,3", "2", "c=1,d=2,c=1"]
        );
        assert_eq!(
            (reply.head.status, &reply.body[..]),
            (StatusCode::CREATED, &b"x"[..])
        );
        assert_eq!(all("content-type"), "text/plain");
        for response in [
            r#"{"body": "x"}"#,
            r#""text""#,
            "",
            r#"{"statusCode": 200, "headers": 1}"#,
        ] {
            assert!(
                ProxyResponse::from_payload_v1(response.as_bytes(), "").is_err(),
                "{response}"
            );
        }
    }

    /// ASP.NET Core returns a null content type for a response without one.
    #[test]
    fn null_values_are_omitted_in_both_formats() {
        let payload = r#"{"statusCode": 204, "headers": {"Content-Type": null}, "cookies": [null],
            "multiValueHeaders": {"A": [null], "B": null}, "body": null, "isBase64Encoded": null}"#;
        let first = ProxyResponse::from_payload_v1(payload.as_bytes(), "text/plain").unwrap();
        for reply in [first, reply(payload)] {
            assert_eq!(reply.head.headers, HeaderMap::new());
        }
    }

    #[test]
    fn cookies_under_names_that_differ_in_case_are_all_sent() {
        let reply =
            reply(r#"{"statusCode": 200, "headers": {"Set-Cookie": "a=1", "set-cookie": "b=2"}}"#);
        let cookies: Vec<_> = reply.head.headers.get_all(SET_COOKIE).iter().collect();
        assert_eq!(cookies, ["a=1", "b=2"]);
    }
}
