//! The request parser. It collects the members of an input from path, query, headers and body into
//! one JSON object by member name. It also checks that each value has the type of its shape.

use bytes::Bytes;
use http::request::Parts;
use serde_json::{Map, Value};

use super::names::{self, RenameDirection};
use super::{jackson, types};
use crate::error::{ApiError, ErrorCode};
use crate::router::{Label, query_pairs};
use crate::shape::{Location, Member, Shape, ShapeKind};

/// Collects an input's members from the request. Also returns the raw body, if the input binds it
/// as its payload.
///
/// `malformed` is the error code for a body that is not JSON.
pub(crate) fn assemble(
    shape: &'static Shape,
    labels: &[Label],
    parts: &Parts,
    body: &Bytes,
    malformed: ErrorCode,
) -> Result<(Map<String, Value>, Option<Bytes>), ApiError> {
    let mut members = Map::new();
    let mut raw = None;
    if shape.raw_payload().is_some() {
        raw = Some(body.clone()).filter(|body| !body.is_empty());
    } else if let Some(member) = structured_payload(shape) {
        if let Some(mut value) = parse(body, malformed)? {
            names::rename(member.shape, &mut value, RenameDirection::Model);
            types::check(member.shape, &value)?;
            members.insert(member.name.to_owned(), value);
        }
    } else {
        members = body_members(shape, body, malformed)?;
    }
    let query: Vec<(String, String)> = query_pairs(parts.uri.query().unwrap_or_default()).collect();
    for member in shape.members() {
        if let (Location::Query(_), ShapeKind::Map { .. }) = (member.location, &member.shape.kind) {
            members.insert(member.name.to_owned(), unbound_parameters(shape, &query));
            continue;
        }
        if let Some(value) = bound_value(member, labels, &query, parts)? {
            members.insert(member.name.to_owned(), value);
        }
    }
    Ok((members, raw))
}

fn structured_payload(shape: &'static Shape) -> Option<&'static Member> {
    let mut members = shape.members().iter();
    members.find(|member| member.location == Location::Payload)
}

/// Returns the members of the JSON body that the API model declares. If the input has no body
/// members, the body is ignored.
fn body_members(
    shape: &'static Shape,
    body: &Bytes,
    malformed: ErrorCode,
) -> Result<Map<String, Value>, ApiError> {
    let in_body = |member: &&Member| member.location == Location::Body;
    if !shape.members().iter().any(|member| in_body(&member)) {
        return Ok(Map::new());
    }
    let mut provided = match parse(body, malformed)? {
        None | Some(Value::Null) => return Ok(Map::new()),
        Some(Value::Object(members)) => members,
        Some(_) => return Err(types::unexpected_collection()),
    };
    let mut members = Map::new();
    for member in shape.members().iter().filter(in_body) {
        if let Some(mut value) = provided.remove(member.body_name) {
            names::rename(member.shape, &mut value, RenameDirection::Model);
            types::check(member.shape, &value)?;
            members.insert(member.name.to_owned(), value);
        }
    }
    Ok(members)
}

fn parse(body: &Bytes, malformed: ErrorCode) -> Result<Option<Value>, ApiError> {
    if body.iter().all(u8::is_ascii_whitespace) {
        return Ok(None);
    }
    document(body, malformed).map(Some)
}

/// Parses the JSON body of any protocol. `malformed` is the error code for a body that is not JSON.
pub(crate) fn document(body: &[u8], malformed: ErrorCode) -> Result<Value, ApiError> {
    hearth_bounded::json::from_slice(body).map_err(|error| {
        // Any JSON is a valid `Value`, so the only possible data error is the size limit.
        if error.is_data() {
            return ApiError::too_many_values();
        }
        let what = jackson::describe(body, jackson::QuotePolicy::Nothing);
        let text = format!("Could not parse request body into json: {what}");
        ApiError::new(malformed, text).with_source(error)
    })
}

/// Returns the query parameters that are not bound to any named member. They are the entries of a
/// map member, which clients send in the query.
fn unbound_parameters(shape: &'static Shape, query: &[(String, String)]) -> Value {
    let is_other = |name: &str| {
        let mut members = shape.members().iter();
        !members.any(|member| matches!(member.location, Location::Query(wire) if wire == name))
    };
    let others = query.iter().filter(|(name, _)| is_other(name));
    others
        .map(|(name, value)| (name.clone(), Value::from(value.as_str())))
        .collect()
}

/// Returns the value of a member that is bound to path, query or a header.
fn bound_value(
    member: &'static Member,
    labels: &[Label],
    query: &[(String, String)],
    parts: &Parts,
) -> Result<Option<Value>, ApiError> {
    let texts: Vec<&str> = match member.location {
        Location::Uri(wire) => labels
            .iter()
            .filter(|(name, _)| *name == wire)
            .map(|(_, value)| value.as_str())
            .collect(),
        Location::Query(wire) => query
            .iter()
            .filter(|(name, _)| name == wire)
            .map(|(_, value)| value.as_str())
            .collect(),
        Location::Header(wire) => parts
            .headers
            .get_all(wire)
            .iter()
            .map(|value| std::str::from_utf8(value.as_bytes()))
            .collect::<Result<_, _>>()
            .map_err(|_| {
                ApiError::serialization(format!("The header {wire} is not valid UTF-8."))
            })?,
        Location::Body | Location::Payload | Location::StatusCode => return Ok(None),
    };
    let Some(first) = texts.first() else {
        return Ok(None);
    };
    if let ShapeKind::List {
        member: element, ..
    } = member.shape.kind
    {
        let values = texts.iter().map(|text| types::from_text(element, text));
        return values.collect::<Result<_, _>>().map(Value::Array).map(Some);
    }
    types::from_text(member.shape, first).map(Some)
}
