//! Requests and responses of any service in any protocol.

use bytes::Bytes;
use http::Response;
use http::request::Parts;
use serde_json::{Map, Value};

use crate::error::ApiError;
use crate::model::{Input, Model, Operation, Output, Protocol};
use crate::protocol::{json, query, rest_json, rpc_cbor};
use crate::router::{self, Label};
use crate::shape::Shape;
use crate::validate::{self, Violation};
use crate::{cbor, codes, from_member};

/// The operation of a request, and the labels of its path.
#[derive(Clone, Debug)]
pub struct Route {
    pub operation: &'static Operation,
    pub labels: Vec<Label>,
}

/// A decoded input: its members by name, and its raw body if the input shape has a payload member.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct InputMembers {
    pub named: Map<String, Value>,
    pub payload: Option<Bytes>,
}

impl From<Map<String, Value>> for InputMembers {
    fn from(named: Map<String, Value>) -> Self {
        let payload = None;
        Self { named, payload }
    }
}

/// Removes the members that the input shape does not declare. Otherwise authorization could be
/// based on a member that no handler reads.
fn keep_known(input: Option<&Shape>, named: &mut Map<String, Value>) {
    let known = || input.into_iter().flat_map(Shape::members);
    named.retain(|name, _| known().any(|member| member.name == name));
}

impl InputMembers {
    /// Builds the input of an internal call, which did not arrive over HTTP. Such a call passes a
    /// raw payload as an ordinary text member.
    pub fn from_internal_call(operation: &Operation, mut named: Map<String, Value>) -> Self {
        let raw = operation.input.and_then(Shape::raw_payload);
        let payload = raw.and_then(|member| match named.remove(member.name)? {
            Value::String(text) => Some(Bytes::from(text)),
            other => Some(Bytes::from(other.to_string())),
        });
        keep_known(operation.input, &mut named);
        Self { named, payload }
    }

    /// Deserializes the members into the operation's typed input.
    ///
    /// # Errors
    /// A member has the wrong type.
    pub fn into_input<T: Input>(self) -> Result<T, ApiError> {
        let mut input: T = from_member(Value::Object(self.named))
            .map_err(|error| ApiError::serialization(error.to_string()))?;
        if let Some(payload) = self.payload {
            input.set_payload(payload);
        }
        Ok(input)
    }
}

/// Whether a value has the key under which serde_json would parse a string without limits.
fn has_reserved_key(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(has_reserved_key),
        Value::Object(members) => {
            members.contains_key(hearth_bounded::json::RESERVED_NAME)
                || members.values().any(has_reserved_key)
        }
        _ => false,
    }
}

/// A serialized output: its members as JSON text, and its raw body if the output shape has a
/// payload member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SerializedOutput {
    /// The JSON text. Empty for an operation without output.
    pub json: Bytes,
    pub payload: Option<Bytes>,
}

impl SerializedOutput {
    /// Serializes a typed output.
    ///
    /// # Errors
    /// The output cannot be written as JSON.
    pub fn from_output<T: Output>(output: &T) -> Result<Self, ApiError> {
        if T::SHAPE.is_empty() {
            return Ok(Self::default());
        }
        let json = serde_json::to_vec(output).map_err(|error| {
            ApiError::internal_failure("the output cannot be written as JSON").with_source(error)
        })?;
        Ok(Self {
            json: json.into(),
            payload: output.payload(),
        })
    }

    /// Returns the members by their names.
    ///
    /// # Errors
    /// The text is not a JSON object, or is nested too deeply.
    pub fn members(&self) -> Result<Map<String, Value>, ApiError> {
        if self.json.is_empty() {
            return Ok(Map::new());
        }
        let members = serde_json::from_slice::<Option<Map<String, Value>>>(&self.json);
        // The parser's message is omitted, because it may quote a secret.
        let members = members.map_err(|_| {
            ApiError::internal_failure("the output cannot be read as a JSON object")
        })?;
        Ok(members.unwrap_or_default())
    }

    /// Returns the output's members for an internal caller, which does not use HTTP. A raw payload
    /// is included as an ordinary text member.
    ///
    /// # Errors
    /// Those of [`Self::members`].
    pub fn of_call(&self, operation: &Operation) -> Result<Map<String, Value>, ApiError> {
        let mut members = self.members()?;
        let raw = operation.output.and_then(Shape::raw_payload);
        if let (Some(raw), Some(payload)) = (raw, &self.payload) {
            let text = String::from_utf8_lossy(payload).into_owned();
            members.insert(raw.name.to_owned(), text.into());
        }
        Ok(members)
    }
}

impl Model {
    /// Returns the operation of a request. Only the query protocol needs the body.
    ///
    /// # Errors
    /// The service has no such operation.
    pub fn route(&self, parts: &Parts, body: &[u8]) -> Result<Route, ApiError> {
        let model = self.for_request(parts);
        let operation = match model.protocol {
            Protocol::Cbor { .. } => rpc_cbor::operation(model, parts)?,
            Protocol::Json { .. } => json::operation(model, parts)?,
            Protocol::Query { .. } | Protocol::Ec2 { .. } => {
                query::Form::from_request(model, parts, body)?.operation(model)?
            }
            Protocol::RestJson => {
                let (path, query) = (parts.uri.path(), parts.uri.query());
                let found = router::find(self.operations, parts.method.as_str(), path, query);
                let found = found.map(|(operation, labels)| Route { operation, labels });
                return found.ok_or_else(|| {
                    let text = "The requested operation is not recognized by the service.";
                    ApiError::new(codes::UNKNOWN_OPERATION, text)
                });
            }
        };
        let labels = Vec::new();
        Ok(Route { operation, labels })
    }

    /// Estimates the bytes that the members of a request take in memory, without parsing them.
    pub fn parsed_size(&self, parts: &Parts, body: &[u8]) -> usize {
        match self.for_request(parts).protocol {
            Protocol::Cbor { .. } => cbor::parsed_size(body),
            Protocol::Json { .. } => hearth_bounded::json::parsed_size(body),
            Protocol::RestJson => {
                // Harmless: a request without a route is rejected before its body is parsed.
                let route = self.route(parts, body).ok();
                let input = route.and_then(|route| route.operation.input);
                if input.is_some_and(|shape| shape.raw_payload().is_none()) {
                    hearth_bounded::json::parsed_size(body)
                } else {
                    0
                }
            }
            // Twice the body's size is enough for a form, because it has a limited number of
            // fields, which are copied into the members.
            Protocol::Query { .. } | Protocol::Ec2 { .. } => 2 * body.len(),
        }
    }

    /// Decodes the input members of a request, and checks their types but not their constraints.
    ///
    /// # Errors
    /// The body cannot be parsed, or a member has the wrong type.
    pub fn members(
        &self,
        route: &Route,
        parts: &Parts,
        body: &Bytes,
    ) -> Result<InputMembers, ApiError> {
        let Some(shape) = route.operation.input else {
            return Ok(InputMembers::default());
        };
        let model = self.for_request(parts);
        let (mut named, payload) = match model.protocol {
            Protocol::Cbor { .. } => (rpc_cbor::members(route.operation, body)?, None),
            Protocol::Json { .. } => (json::members(route.operation, body)?, None),
            Protocol::Query { .. } | Protocol::Ec2 { .. } => {
                let form = query::Form::from_request(model, parts, body)?;
                (form.members(route.operation)?, None)
            }
            Protocol::RestJson => {
                rest_json::assemble(shape, &route.labels, parts, body, self.malformed)?
            }
        };
        keep_known(Some(shape), &mut named);
        // The parser of JSON rejects it too, but forms, CBOR and query strings also have maps.
        if named.values().any(has_reserved_key) {
            return Err(ApiError::serialization("A key of a map is reserved."));
        }
        Ok(InputMembers { named, payload })
    }

    /// Checks the constraints of an operation's input.
    ///
    /// # Errors
    /// One message lists all constraints that the members violate.
    pub fn check(&self, operation: &Operation, members: &InputMembers) -> Result<(), ApiError> {
        let Some(shape) = operation.input else {
            return Ok(());
        };
        let payload_bytes = members.payload.as_ref().map(Bytes::len);
        self.reject_violations(&validate::violations(shape, &members.named, payload_bytes))
    }

    /// Rejects an input if it has violations.
    ///
    /// # Errors
    /// One message lists all of them.
    pub fn reject_violations(&self, violations: &[Violation]) -> Result<(), ApiError> {
        validate::reject_violations(violations).map_err(|error| {
            ApiError::new(self.invalid, validate::excerpt(error.message().to_owned()))
        })
    }

    /// Encodes a success response.
    pub fn success(
        &self,
        operation: &Operation,
        output: &SerializedOutput,
        request_id: &str,
    ) -> Response<Bytes> {
        match self.protocol {
            Protocol::Cbor { .. } => rpc_cbor::encode(self, operation, output, request_id),
            Protocol::Json { .. } => json::encode(self, operation, output, request_id),
            Protocol::Query { .. } => query::encode(self, operation, output, request_id),
            Protocol::Ec2 { namespace } => {
                query::ec2::encode(namespace, operation, output, request_id)
            }
            Protocol::RestJson => rest_json::encode(operation, output, request_id),
        }
    }

    /// Encodes an error response in the request's protocol. If the service originally used the
    /// query protocol, the client may request that protocol's HTTP status instead.
    pub fn rejection(&self, parts: &Parts, error: &ApiError, request_id: &str) -> Response<Bytes> {
        let mut response = self.for_request(parts).error_response(error, request_id);
        let mode = parts.headers.get("x-amzn-query-mode");
        if !self.error_prefix.is_empty() && mode.is_some_and(|mode| mode == "true") {
            *response.status_mut() = error.code().in_query().1;
        }
        response
    }

    /// Encodes an error response.
    pub fn error_response(&self, error: &ApiError, request_id: &str) -> Response<Bytes> {
        let response = match self.protocol {
            Protocol::Cbor { .. } => rpc_cbor::encode_error(self, error, request_id),
            Protocol::Json { .. } => json::encode_error(self, error, request_id),
            Protocol::Query { .. } => query::encode_error(self, error, request_id),
            Protocol::Ec2 { .. } => query::ec2::encode_error(error, request_id),
            Protocol::RestJson => rest_json::encode_error(error, request_id),
        };
        error.attach_cause(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_output_is_an_error() {
        let members = |json: &'static str| {
            SerializedOutput {
                json: json.into(),
                payload: None,
            }
            .members()
        };
        assert!(members("").unwrap().is_empty());
        assert_eq!(members(r#"{"A":1}"#).unwrap()["A"], 1);
        assert!(members(r#"{"A":"#).is_err() && members("[1]").is_err());
    }
}
