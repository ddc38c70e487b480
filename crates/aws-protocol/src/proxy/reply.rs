//! Maps a function's result to an HTTP response, for function URLs and for HTTP APIs with payload
//! format 2.0. "If your function returns valid JSON and doesn't return a `statusCode`, Lambda
//! assumes: `statusCode` is `200`, `content-type` is `application/json`, `body` is the function
//! response, `isBase64Encoded` is `false`." Recorded from AWS: text is sent unchanged, other JSON
//! is sent without spaces, and a status may be text. Source:
//! <https://docs.aws.amazon.com/lambda/latest/dg/urls-invocation.html>

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue, SET_COOKIE};
use http::{HeaderMap, StatusCode};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::prelude::Prelude;

/// Connection and framing headers, which a function cannot set. They are sent under another name,
/// as AWS's gateways do.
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
pub struct Reply {
    /// The status and the headers.
    pub head: Head,
    /// The decoded body.
    pub body: Bytes,
}

/// The status and headers of a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Head {
    /// The status.
    pub status: StatusCode,
    /// The headers, with a `Set-Cookie` for each cookie.
    pub headers: HeaderMap,
}

/// The error for a function result that looks like an HTTP response but is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

/// The members of a function's response. `body` stays unparsed until the others are read.
#[derive(Debug, Deserialize)]
pub(super) struct Said<'a> {
    #[serde(rename = "statusCode")]
    status: Option<Value>,
    headers: Option<BTreeMap<String, Value>>,
    cookies: Option<Vec<String>>,
    #[serde(borrow)]
    body: Option<&'a RawValue>,
    #[serde(rename = "isBase64Encoded")]
    is_base64: Option<bool>,
}

/// The one member that marks an object as a response.
#[derive(Deserialize)]
struct Meant {
    #[serde(rename = "statusCode")]
    status: Option<IgnoredAny>,
}

impl Reply {
    /// Builds the response from a function's complete result.
    ///
    /// # Errors
    /// The result looks like a response but is invalid.
    pub fn of(payload: Bytes) -> Result<Self, Malformed> {
        Self::typed(payload, "application/json")
    }

    /// Does the same as [`Self::of`], with the content type `unnamed` for a response that sets
    /// none.
    ///
    /// # Errors
    /// The result looks like a response but is invalid.
    pub fn typed(payload: Bytes, unnamed: &'static str) -> Result<Self, Malformed> {
        let Ok(text) = std::str::from_utf8(&payload) else {
            return Self::streamed(payload);
        };
        if serde_json::from_str::<IgnoredAny>(text).is_err() {
            return Self::streamed(payload);
        }
        match text.trim_start().as_bytes().first() {
            Some(b'"') => Ok(Self::plain(string(text)?.into())),
            Some(b'{') if is_meant(text)? => Self::said(text, unnamed, false),
            Some(_) | None => Ok(Self::plain(compact(text).into())),
        }
    }

    /// Returns the body unchanged, with the default status and content type.
    pub fn plain(body: Bytes) -> Self {
        let head = Head::ok("application/json");
        Self { head, body }
    }

    /// Builds the response from a result in API Gateway's payload format 1.0. The result must have
    /// a status, and `multiValueHeaders` add values to `headers`.
    ///
    /// # Errors
    /// The result is not a valid response.
    pub fn of_format_1(payload: &[u8], unnamed: &'static str) -> Result<Self, Malformed> {
        let mut answer: Map<String, Value> =
            hearth_bounded::json::from_slice(payload).map_err(|_| Malformed)?;
        if answer.get("statusCode").is_none_or(Value::is_null) {
            return Err(Malformed);
        }
        answer.remove("cookies");
        let lists = match answer.remove("multiValueHeaders") {
            Some(Value::Object(lists)) => lists,
            Some(Value::Null) | None => Map::new(),
            Some(_) => return Err(Malformed),
        };
        let single = match answer.remove("headers") {
            Some(Value::Object(single)) => single,
            Some(Value::Null) | None => Map::new(),
            Some(_) => return Err(Malformed),
        };
        let mut headers: BTreeMap<String, Vec<Value>> = BTreeMap::new();
        let lists = lists.into_iter().map(|(name, values)| match values {
            Value::Array(values) => (name, values),
            value => (name, vec![value]),
        });
        let single = single.into_iter().map(|(name, value)| (name, vec![value]));
        for (name, values) in lists.chain(single) {
            let known = headers.entry(name.to_ascii_lowercase()).or_default();
            for value in values {
                if !value.is_null() && !known.contains(&value) {
                    known.push(value);
                }
            }
        }
        answer.insert("headers".to_owned(), serde_json::json!(headers));
        Self::said(&Value::Object(answer).to_string(), unnamed, true)
    }

    fn said(text: &str, unnamed: &'static str, has_lists: bool) -> Result<Self, Malformed> {
        let said: Said<'_> = hearth_bounded::json::from_str(text).map_err(|_| Malformed)?;
        let body = said.body.map_or("null", RawValue::get);
        let is_base64 = said.is_base64.unwrap_or_default();
        let head = Head::said(said, unnamed, has_lists)?;
        let body = match body.as_bytes().first() {
            Some(b'"') => string(body)?,
            Some(b'n') => String::new(),
            Some(_) | None => compact(body),
        };
        let body = match is_base64 {
            true => STANDARD.decode(body).map_err(|_| Malformed)?.into(),
            false => body.into(),
        };
        Ok(Self { head, body })
    }

    /// Returns the response of a function that streams, but was invoked without streaming. Its
    /// prelude precedes the body.
    fn streamed(payload: Bytes) -> Result<Self, Malformed> {
        match Prelude::default().push(&payload) {
            Ok(Some((head, body))) => Ok(Self { head, body }),
            Ok(None) | Err(Malformed) => Ok(Self::plain(payload)),
        }
    }
}

impl Head {
    /// Returns a head with one header.
    pub fn ok(content_type: &str) -> Self {
        let mut headers = HeaderMap::new();
        if let Ok(value) = HeaderValue::from_str(content_type) {
            headers.insert(CONTENT_TYPE, value);
        }
        let status = StatusCode::OK;
        Self { status, headers }
    }

    /// Does the same as [`Self::ok`], with the type `unnamed` if the function sets none.
    pub fn of_type(content_type: &str, unnamed: &str) -> Self {
        Self::ok(if content_type.is_empty() {
            unnamed
        } else {
            content_type
        })
    }

    /// Returns the head that the function returned, with `content_type` if the function sets none.
    /// `has_lists`: a header may have several values.
    pub(super) fn said(
        said: Said<'_>,
        content_type: &'static str,
        has_lists: bool,
    ) -> Result<Self, Malformed> {
        let status = said
            .status
            .map_or(Ok(StatusCode::OK), |status| status_of(&status))?;
        let (said_headers, cookies) = (
            said.headers.unwrap_or_default(),
            said.cookies.unwrap_or_default(),
        );
        let lines = |value: &Value| value.as_array().map_or(1, Vec::len);
        if said_headers.values().map(lines).sum::<usize>() + cookies.len() > HEADERS_MAX {
            return Err(Malformed);
        }
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        for (name, value) in said_headers {
            let values = match value {
                Value::Null => continue,
                Value::Array(values) if has_lists => values,
                value => vec![value],
            };
            let name = named(&name)?;
            let mut values = values.into_iter().map(line);
            if let Some(first) = values.next() {
                headers.insert(&name, first?);
            }
            for other in values {
                headers.append(&name, other?);
            }
        }
        for cookie in cookies {
            let cookie = HeaderValue::try_from(cookie).map_err(|_| Malformed)?;
            headers.append(SET_COOKIE, cookie);
        }
        Ok(Self { status, headers })
    }
}

fn is_meant(text: &str) -> Result<bool, Malformed> {
    let meant: Meant = serde_json::from_str(text).map_err(|_| Malformed)?;
    Ok(meant.status.is_some())
}

/// Returns the status. A status below 200 is rejected, because it is not a final response.
fn status_of(said: &Value) -> Result<StatusCode, Malformed> {
    let number = match said {
        Value::Number(number) => number.as_u64(),
        Value::String(text) => text.trim().parse().ok(),
        Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => None,
    };
    let number = number.and_then(|number| u16::try_from(number).ok());
    let status = number.filter(|number| (200..600).contains(number));
    let status = status.and_then(|number| StatusCode::from_u16(number).ok());
    status.ok_or(Malformed)
}

/// Returns a header's value.
fn line(said: Value) -> Result<HeaderValue, Malformed> {
    let text = match said {
        Value::String(text) => text,
        Value::Bool(is) => is.to_string(),
        Value::Number(number) => number.to_string(),
        Value::Null | Value::Array(_) | Value::Object(_) => return Err(Malformed),
    };
    HeaderValue::try_from(text).map_err(|_| Malformed)
}

fn named(name: &str) -> Result<HeaderName, Malformed> {
    let lower = name.to_ascii_lowercase();
    let name = match REMAPPED.contains(&lower.as_str()) {
        true => format!("x-amzn-remapped-{lower}"),
        false => lower,
    };
    HeaderName::try_from(name).map_err(|_| Malformed)
}

fn string(json: &str) -> Result<String, Malformed> {
    serde_json::from_str(json).map_err(|_| Malformed)
}

/// Removes whitespace between the tokens of valid JSON. Everything else is preserved, including
/// number formatting and order.
fn compact(json: &str) -> String {
    let (mut in_string, mut is_escaped) = (false, false);
    let is_kept = |c: &char| {
        if in_string {
            let ends = *c == '"' && !is_escaped;
            is_escaped = *c == '\\' && !is_escaped;
            in_string = !ends;
            return true;
        }
        in_string = *c == '"';
        !matches!(c, ' ' | '\t' | '\n' | '\r')
    };
    json.chars().filter(is_kept).collect()
}

#[cfg(test)]
#[path = "reply_tests.rs"]
mod tests;
