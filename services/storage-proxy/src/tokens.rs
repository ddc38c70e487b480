//! Binds shard iterators and page tokens to their streams. Such a token selects a stream, but only
//! the external server can decode it. So the gateway appends the stream's encrypted ARN to each
//! token in a response, and removes it from the next request. Any gateway can then authorize that
//! request for the right stream.

use std::collections::BTreeMap;

use hearth_aws_client::{Body, Service};
use hearth_aws_protocol::{ApiError, ErrorCode, cbor};
use http::Response;
use http_body_util::{BodyExt as _, Limited};
use serde_json::value::{RawValue, to_raw_value};

use super::json::{Encoding, JsonCall, offload_if_large, with_new_body};
use crate::ProxyHost;

/// The largest response with a token: 10 MB of records in base64, with some headroom.
const RESPONSE_MAX_BYTES: usize = 32 << 20;
/// The CBOR byte that ends an item of indefinite length.
const CBOR_BREAK: u8 = 0xff;
const CBOR_DEPTH_MAX: usize = 16;
/// Clients respond to this error by asking for a new iterator.
const EXPIRED: ErrorCode = ErrorCode::new("ExpiredIteratorException", 400);

/// Returns the names of the members that hold a token in an operation's request and in its
/// response.
fn members(service: Service, operation: &str) -> Option<(Option<&'static str>, &'static str)> {
    match (service, operation) {
        (_, "GetShardIterator") => Some((None, "ShardIterator")),
        (_, "GetRecords") => Some((Some("ShardIterator"), "NextShardIterator")),
        (Service::Kinesis, "ListShards" | "ListStreamConsumers") => {
            Some((Some("NextToken"), "NextToken"))
        }
        _ => None,
    }
}

/// Returns the purpose string under which a stream's ARN is encrypted. It includes the server's
/// token, so that a client cannot attach the encrypted ARN to another token. A page token is valid
/// only for its operation: clients choose parts of it, which another one could read as a stream.
fn purpose(operation: &str, token: &str) -> String {
    match operation {
        "GetShardIterator" | "GetRecords" => format!("stream of the token {token}"),
        _ => format!("stream of the {operation} token {token}"),
    }
}

/// Restores the server's token in a request, and returns the ARN of its stream. `None` if the
/// request has no token.
pub(super) fn unwrap(app: &dyn ProxyHost, call: &mut JsonCall) -> Result<Option<String>, ApiError> {
    let Some((Some(member), _)) = members(call.service, &call.operation) else {
        return Ok(None);
    };
    let Some(sent) = call.input.optional(member)? else {
        return Ok(None);
    };
    let expired = || ApiError::new(EXPIRED, format!("The {member} is invalid or has expired."));
    // AWS also accepts an iterator in quotes.
    let sent = sent.trim_matches('"').to_owned();
    let (token, stream) = sent.rsplit_once('~').ok_or_else(expired)?;
    call.input.replace(member, token);
    let stream = app.vault().open(&purpose(&call.operation, token), stream);
    let stream = stream.and_then(|stream| String::from_utf8(stream).ok());
    stream.map(Some).ok_or_else(expired)
}

/// Binds the token in a response to its stream.
pub(super) async fn wrap(
    app: &dyn ProxyHost,
    service: Service,
    operation: &str,
    encoding: Encoding,
    stream: &str,
    response: Response<Body>,
) -> Result<Response<Body>, ApiError> {
    let members = members(service, operation).filter(|_| response.status().is_success());
    let Some((_, member)) = members else {
        return Ok(response);
    };
    let (head, body) = response.into_parts();
    let body = Limited::new(body, RESPONSE_MAX_BYTES).collect().await;
    let body = body.map_err(|error| ApiError::service_unavailable(error.to_string()))?;
    let body = body.to_bytes();
    let _memory = app.hold_memory(2 * body.len());
    let app = app.shared()?;
    let (operation, stream) = (operation.to_owned(), stream.to_owned());
    let bind = move |token: &str| {
        let (vault, random) = (app.vault(), &app.node_env().random);
        let stream = vault.encrypt(&purpose(&operation, token), stream.as_bytes(), random)?;
        Some(format!("{token}~{stream}"))
    };
    let body = offload_if_large(body.len(), move || {
        let body = replace(encoding, &body, member, bind);
        body.ok_or_else(|| ApiError::internal_failure("The server's response cannot be read."))
    });
    let body = body.await?;
    Ok(with_new_body(head, body))
}

/// Replaces one string in a response, if it is present.
// Harmless: the caller turns `None` into an error, and a token that is not a string cannot be used.
fn replace(
    encoding: Encoding,
    body: &[u8],
    member: &str,
    bind: impl Fn(&str) -> Option<String>,
) -> Option<Vec<u8>> {
    if encoding == Encoding::Cbor {
        return replace_in_cbor(body, member, bind);
    }
    let mut output: BTreeMap<String, &RawValue> = serde_json::from_slice(body).ok()?;
    let token = output.get(member).map(|token| token.get());
    let Some(token) = token.and_then(|token| hearth_core::json::from_str::<String>(token).ok())
    else {
        return Some(body.to_vec());
    };
    let bound = to_raw_value(&bind(&token)?).ok()?;
    output.insert(member.to_owned(), &bound);
    serde_json::to_vec(&output).ok()
}

/// Replaces one string in a CBOR response. The records are skipped without parsing, because their
/// parsed form would be large.
fn replace_in_cbor(
    body: &[u8],
    member: &str,
    bind: impl Fn(&str) -> Option<String>,
) -> Option<Vec<u8>> {
    let requested = cbor::write(&member.into(), "Data");
    let (_, _, mut rest) = cbor_head(body)?;
    while rest.first().is_some_and(|first| *first != CBOR_BREAK) {
        let is_requested = rest.starts_with(&requested);
        let value = skip_cbor(rest, CBOR_DEPTH_MAX)?;
        rest = skip_cbor(value, CBOR_DEPTH_MAX)?;
        if is_requested
            && let Some(token) = cbor::read(&value[..value.len() - rest.len()])?.as_str()
        {
            let bound = cbor::write(&bind(token)?.into(), "Data");
            return Some([&body[..body.len() - value.len()], &bound, rest].concat());
        }
    }
    Some(body.to_vec())
}

/// Returns the major type of an item, its argument unless it is indefinite, and the bytes after its
/// head (RFC 8949, 3).
fn cbor_head(bytes: &[u8]) -> Option<(u8, Option<u64>, &[u8])> {
    let (first, rest) = bytes.split_first()?;
    match (first >> 5, first & 0x1f) {
        (major, short @ 0..24) => Some((major, Some(short.into()), rest)),
        (major, short @ 24..28) => {
            let (argument, rest) = rest.split_at_checked(1 << (short - 24))?;
            let argument = argument
                .iter()
                .fold(0, |n, byte| (n << 8) | u64::from(*byte));
            Some((major, Some(argument), rest))
        }
        (major, _) => Some((major, None, rest)),
    }
}

/// Returns the bytes after an item.
fn skip_cbor(bytes: &[u8], depth: usize) -> Option<&[u8]> {
    let ((major, argument, mut rest), depth) = (cbor_head(bytes)?, depth.checked_sub(1)?);
    let items = match (major, argument) {
        (2 | 3, Some(length)) => return rest.get(usize::try_from(length).ok()?..),
        (2..=5, None) => {
            while *rest.first()? != CBOR_BREAK {
                rest = skip_cbor(rest, depth)?;
            }
            return rest.get(1..);
        }
        (4, Some(length)) => length,
        (5, Some(length)) => length.checked_mul(2)?,
        (6, _) => 1,
        _ => 0,
    };
    (0..items).try_fold(rest, |rest, _| skip_cbor(rest, depth))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_token_of_a_response_changes() {
        let records = json!([{"Data": "AP8H", "Next": "inner", "ArrivalTimestamp": 1.5}]);
        let response = |token: &str| json!({"A": records, "Next": token, "Z": 70_000});
        let bind = |token: &str| Some(format!("{token}~s"));
        let text = response("t").to_string();
        let bound = replace(Encoding::Json, text.as_bytes(), "Next", bind).unwrap();
        assert_eq!(bound, response("t~s").to_string().as_bytes());
        let binary = cbor::write(&response("t"), "Data");
        let bound = replace(Encoding::Cbor, &binary, "Next", bind).unwrap();
        assert_eq!(cbor::read(&bound), Some(response("t~s")));
        let indefinite = b"\xbf\x61A\x9f\x01\xff\x64Next\x61t\xff";
        let bound = replace(Encoding::Cbor, indefinite, "Next", bind).unwrap();
        assert_eq!(cbor::read(&bound), Some(json!({"A": [1], "Next": "t~s"})));
        assert_eq!(
            replace(Encoding::Cbor, &binary, "Other", bind),
            Some(binary)
        );
    }
}
