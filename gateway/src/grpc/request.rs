//! Builds the HTTP request of an AWS operation, as an SDK would. The service's model says where
//! each member belongs.

use bytes::Bytes;
use hearth_aws_protocol::ApiError;
use hearth_aws_protocol::model::{Model, Protocol};
use hearth_aws_protocol::shape::{Location, Shape};
use http::Request;
use http::header::CONTENT_TYPE;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Map, Value};

/// An operation with its input.
#[derive(Debug)]
pub(super) struct AwsRequest {
    pub(super) service: &'static str,
    operation: &'static str,
    members: Map<String, Value>,
    payload: Option<Bytes>,
}

impl AwsRequest {
    pub(super) fn lambda(operation: &'static str) -> Self {
        Self {
            service: "lambda",
            operation,
            members: Map::new(),
            payload: None,
        }
    }

    pub(super) fn logs(operation: &'static str) -> Self {
        Self {
            service: "logs",
            ..Self::lambda(operation)
        }
    }

    /// Returns a request with the operation of a gRPC method, such as `/hearth.v1.Functions/GetAlias`.
    /// It names no valid resource.
    pub(super) fn placeholder(path: &str) -> Option<Self> {
        let request = match path.rsplit_once('/')?.1 {
            "InvokeEvent" => Self::lambda("Invoke"),
            "InvokeStream" => Self::lambda("InvokeWithResponseStream"),
            "FilterLogEvents" => Self::logs("FilterLogEvents"),
            "TailLogs" => Self::logs("StartLiveTail"),
            name => Self::lambda(hearth_lambda::MODEL.operation(name)?.name),
        };
        Some(request.member("FunctionName", " ").member("Name", " "))
    }

    pub(super) fn member(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.members.insert(name.to_owned(), value.into());
        self
    }

    pub(super) fn members(mut self, members: Map<String, Value>) -> Self {
        self.members.extend(members);
        self
    }

    pub(super) fn optional(self, name: &str, value: Option<impl Into<Value>>) -> Self {
        match value {
            Some(value) => self.member(name, value),
            None => self,
        }
    }

    /// Adds a text unless it is empty, which protobuf does not distinguish from unset.
    pub(super) fn text(self, name: &str, text: String) -> Self {
        self.optional(name, (!text.is_empty()).then_some(text))
    }

    /// Adds a number unless it is zero, which protobuf does not distinguish from unset.
    pub(super) fn number(self, name: &str, number: impl Into<i64>) -> Self {
        self.optional(name, Some(number.into()).filter(|number| *number != 0))
    }

    /// Adds the members that select a page of one of Lambda's lists.
    pub(super) fn page(self, size: u32, token: String) -> Self {
        self.number("MaxItems", size).text("Marker", token)
    }

    pub(super) fn payload(mut self, payload: Bytes) -> Self {
        self.payload = Some(payload);
        self
    }

    pub(super) fn has_payload(&self) -> bool {
        self.payload.is_some()
    }

    /// Encodes the request in restJson1 or awsJson.
    pub(super) fn encode(mut self, model: &Model) -> Result<Request<Bytes>, ApiError> {
        let operation = model.operation(self.operation);
        let operation = operation.ok_or_else(|| ApiError::not_implemented(self.operation))?;
        let mut request = Request::builder().method(operation.method);
        let mut uri = operation.uri.to_owned();
        for member in operation.input.into_iter().flat_map(Shape::members) {
            let mut take = || match self.members.remove(member.name)? {
                Value::String(text) => Some(text),
                other => Some(other.to_string()),
            };
            let escape = |text: String| utf8_percent_encode(&text, NON_ALPHANUMERIC).to_string();
            match member.location {
                Location::Uri(label) => {
                    let missing = || ApiError::validation(format!("{label} must not be empty."));
                    let value = take().ok_or_else(missing)?;
                    uri = uri.replace(&format!("{{{label}}}"), &escape(value));
                }
                Location::Query(name) => {
                    if let Some(value) = take() {
                        let separator = if uri.contains('?') { '&' } else { '?' };
                        uri = format!("{uri}{separator}{name}={}", escape(value));
                    }
                }
                Location::Header(name) => {
                    if let Some(value) = take() {
                        request = request.header(name, value.as_bytes());
                    }
                }
                Location::Body | Location::Payload | Location::StatusCode => {}
            }
        }
        if let Protocol::Json {
            version,
            target_prefix,
        } = model.protocol
        {
            request = request
                .header(CONTENT_TYPE, format!("application/x-amz-json-{version}"))
                .header(
                    "x-amz-target",
                    format!("{target_prefix}.{}", operation.name),
                );
        }
        let body = match self.payload {
            Some(payload) => payload,
            None => Value::Object(self.members).to_string().into(),
        };
        let invalid = |error| format!("A field is too long or has a control character: {error}.");
        let request = request.uri(uri).body(body);
        request.map_err(|error| ApiError::validation(invalid(error)))
    }
}

#[cfg(test)]
mod tests {
    use hearth_lambda::MODEL;

    use super::*;

    /// No value may select another operation or set another member.
    #[test]
    fn all_operations_are_decoded_as_they_were_encoded() {
        let in_url = |location| matches!(location, Location::Uri(_) | Location::Query(_));
        for value in [
            "f",
            "..",
            "a/aliases",
            "arn:a/b?Qualifier=1&List=ALL#",
            "{Name} +%2F",
        ] {
            for operation in MODEL.operations {
                let Some(input) = operation.input.filter(|_| !operation.uri.contains('+')) else {
                    continue;
                };
                let mut request = AwsRequest::lambda(operation.name);
                for member in input.members() {
                    let is_text = matches!(member.name, "Marker" | "Qualifier");
                    if matches!(member.location, Location::Uri(_))
                        || is_text && in_url(member.location)
                    {
                        request = request.member(member.name, value);
                    }
                }
                let sent = request.members.clone();
                let (parts, body) = request.encode(&MODEL).unwrap().into_parts();
                let route = MODEL.route(&parts, &body).unwrap();
                assert_eq!(route.operation.name, operation.name, "{value}");
                // A label that is a number has no such value.
                if let Ok(members) = MODEL.members(&route, &parts, &body) {
                    for (name, value) in &sent {
                        assert_eq!(members.named.get(name), Some(value), "{}", operation.name);
                    }
                }
            }
        }
    }
}
