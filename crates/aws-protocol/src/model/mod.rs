//! The model of a service: its protocol, its operations and the shapes of their members.
//!
//! A model is data. `cargo xtask models` writes it beside the service's code, and [`Model::read`]
//! reads it once, at the first request.

mod read;
pub mod source;

use bytes::Bytes;
use http::request::Parts;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codes;
use crate::error::{ApiError, ErrorCode};
use crate::protocol::rpc_cbor;
use crate::shape::{Shape, ShapeKind};

/// The API of a service, as AWS's model describes it.
#[derive(Debug)]
pub struct Model {
    /// The service's signing name, as it appears in SigV4 credential scopes.
    pub name: &'static str,
    /// The service's ID in lowercase without spaces, such as `apigatewayv2`. Unlike `name`, it is
    /// unique: API Gateway's two services, for example, share one signing name.
    pub client: &'static str,
    /// The version of the API.
    pub version: &'static str,
    pub protocol: Protocol,
    /// All operations, alphabetically.
    pub operations: &'static [Operation],
    /// All shapes that inputs and outputs are made of, alphabetically.
    pub shapes: &'static [&'static Shape],
    /// The error code for an input that violates a constraint.
    pub invalid: ErrorCode,
    /// The error code for a body that is not JSON.
    pub malformed: ErrorCode,
    /// The same API in an older protocol that the service also supports.
    pub older: Option<Box<Model>>,
    /// The prefix that is put before an error's name in response bodies. Empty if the service uses
    /// none.
    pub error_prefix: &'static str,
}

/// A protocol of AWS's APIs, with the values that a service needs to speak it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// awsJson1.0 or awsJson1.1: the operation is in a header, and the input and the output are
    /// JSON.
    Json {
        version: &'static str,
        /// The part of `X-Amz-Target` before the dot.
        target_prefix: &'static str,
    },
    /// smithy-rpc-v2-cbor: the operation is in the path, and the input and the output are CBOR.
    Cbor {
        /// The name of the service in paths.
        service: &'static str,
    },
    /// awsQuery: the input is form-encoded, and the output is XML.
    Query {
        namespace: &'static str,
        /// The element names of flattened lists and maps, if the service uses them.
        flat: Option<&'static FlattenedNames>,
    },
    /// ec2Query: like awsQuery, but members have different names on the wire, and lists in requests
    /// are always flattened.
    Ec2 { namespace: &'static str },
    /// restJson1: the members are in path, query, headers and JSON.
    RestJson,
}

impl Protocol {
    /// Whether requests in this protocol are form-encoded.
    pub fn has_forms(self) -> bool {
        matches!(self, Self::Query { .. } | Self::Ec2 { .. })
    }
}

/// The wire names for flattened lists and maps in the query protocol. These have no wrapper
/// element, and their elements have names that are not in the API model, such as `Attribute` in
/// `Attribute.1.Name`.
#[derive(Debug, PartialEq, Eq)]
pub struct FlattenedNames {
    /// Pairs of a flattened member's name and the wire name of its elements. Elements that are
    /// structures are named after their shape instead.
    pub names: &'static [(&'static str, &'static str)],
    /// The flattened maps whose key field is called `Key` on the wire. In all other maps it is
    /// called `Name`.
    pub keyed: &'static [&'static str],
    /// The name of the input member that is filled in from the request's URL, when a client sends
    /// the request to a resource's own URL.
    pub address: &'static str,
}

impl FlattenedNames {
    /// Returns the wire name of the elements of a flattened list.
    pub(crate) fn name(&self, member: &'static str, element: &'static Shape) -> &'static str {
        if matches!(element.kind, ShapeKind::Structure { .. }) {
            return element.name;
        }
        self.entry_name(member)
    }

    /// Returns the wire name of the entries of a flattened map.
    pub(crate) fn entry_name(&self, member: &'static str) -> &'static str {
        let mut names = self.names.iter();
        names
            .find(|(name, _)| *name == member)
            .map_or(member, |(_, name)| name)
    }

    /// Returns the wire name of a flattened map's key field: `Key` or `Name`.
    pub(crate) fn key(&self, member: &str) -> &'static str {
        if self.keyed.contains(&member) {
            "Key"
        } else {
            "Name"
        }
    }
}

/// One operation of a service.
#[derive(Debug)]
pub struct Operation {
    pub name: &'static str,
    pub method: &'static str,
    /// The URI template from the API model, with its path and query.
    pub uri: &'static str,
    /// The template's path, split at its slashes.
    pub segments: &'static [Segment],
    /// The query parameters that a request must have to match this operation, each with its
    /// required value.
    pub query: &'static [(&'static str, &'static str)],
    /// The HTTP status of a successful response.
    pub success: u16,
    /// The shape of the input. `None`: Hearth knows only the operation's name, or the operation has
    /// no input.
    pub input: Option<&'static Shape>,
    pub output: Option<&'static Shape>,
}

/// A part of a path template between two slashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Segment {
    Literal(&'static str),
    /// A named placeholder that matches one path segment.
    Label(&'static str),
    /// A named placeholder that matches one or more path segments.
    Greedy(&'static str),
}

impl Model {
    /// Reads the file of a model.
    ///
    /// The model is never freed: a service keeps it until the process ends.
    ///
    /// # Panics
    /// The text is not a model that `cargo xtask models` wrote. A test reads all of them.
    pub fn read(text: &str) -> Self {
        read::model(text).expect("a test reads every model")
    }

    /// Sets the error code for an input that violates a constraint.
    #[must_use]
    pub fn with_validation_code(mut self, invalid: ErrorCode) -> Self {
        self.invalid = invalid;
        self
    }

    /// Adds support for the query protocol, with flattened lists and maps, as the service's older
    /// protocol.
    #[must_use]
    pub fn with_query_protocol(
        mut self,
        namespace: &'static str,
        flat: &'static FlattenedNames,
    ) -> Self {
        let older = Self {
            protocol: Protocol::Query {
                namespace,
                flat: Some(flat),
            },
            older: None,
            ..self
        };
        self.older = Some(Box::new(older));
        self
    }

    /// Returns this model or one of its older-protocol variants, whichever matches the protocol of
    /// the request.
    pub fn for_request(&self, parts: &Parts) -> &Self {
        let is_spoken = match self.protocol {
            Protocol::Cbor { .. } => rpc_cbor::is_rpc_cbor_request(parts),
            Protocol::Json { .. } => parts.headers.contains_key("x-amz-target"),
            Protocol::Query { .. } | Protocol::Ec2 { .. } | Protocol::RestJson => true,
        };
        match self.older.as_deref() {
            Some(older) if !is_spoken => older.for_request(parts),
            _ => self,
        }
    }

    /// Returns the same API in another protocol.
    fn in_protocol(&self, protocol: Protocol, older: Option<Self>) -> Self {
        Self {
            protocol,
            older: older.map(Box::new),
            ..*self
        }
    }

    /// Returns an error's type as response bodies spell it, with the service's namespace prefix if
    /// it has one.
    pub(crate) fn error_type(&self, error: &ApiError) -> String {
        let (name, _) = error.code().in_json();
        match self.error_prefix {
            "" => name.to_owned(),
            // Validation errors have the namespace of AWS's shared validation framework, not that
            // of the service.
            _ if error.code() == codes::VALIDATION => format!("com.amazon.coral.validate#{name}"),
            prefix => format!("{prefix}{name}"),
        }
    }

    /// Returns the shape with this name.
    pub fn shape(&self, name: &str) -> Option<&'static Shape> {
        let found = self.shapes.binary_search_by(|one| one.name.cmp(name));
        // Harmless: the error of a binary search only means that the name is absent.
        found.ok().map(|index| self.shapes[index])
    }

    /// Returns the operation with this name.
    pub fn operation(&self, name: &str) -> Option<&'static Operation> {
        let found = self.operations.binary_search_by(|one| one.name.cmp(name));
        // Harmless: the error of a binary search only means that the name is absent.
        found.ok().map(|index| &self.operations[index])
    }
}

/// The default error codes for a violated constraint and for a malformed body. A service's model
/// may override them.
const INVALID: ErrorCode = codes::VALIDATION;
const MALFORMED: ErrorCode = codes::SERIALIZATION;

/// The typed input of an operation. It is deserialized from JSON with the API model's member names,
/// except for a raw payload, which is set separately.
pub trait Input: DeserializeOwned {
    /// The name of the input's shape in the API model.
    const SHAPE: &'static str;

    /// Stores the raw request body, if the input has a blob as its payload. Other inputs ignore it.
    fn set_payload(&mut self, _payload: Bytes) {}
}

/// The typed output of an operation.
pub trait Output: Serialize {
    /// The name of the output's shape in the API model.
    const SHAPE: &'static str;

    /// Returns the raw body of an output with a blob as its payload.
    fn payload(&self) -> Option<Bytes> {
        None
    }
}

/// The unit type is the output of operations that return nothing.
impl Output for () {
    const SHAPE: &'static str = "";
}
