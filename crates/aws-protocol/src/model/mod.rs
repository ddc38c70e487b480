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
    /// The service's name in credential scopes.
    pub name: &'static str,
    /// The service's ID in lowercase without spaces: `apigatewayv2`. It is unique, but two services
    /// may share a name in credential scopes, as those of API Gateway do.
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
    /// The same API in an older protocol, which the service speaks too.
    pub older: Option<Box<Model>>,
    /// The prefix of error names in bodies. Empty if they have none.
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
    /// awsQuery: the input is a form, and the output is XML.
    Query {
        namespace: &'static str,
        /// The names of lists and maps without a wrapper element.
        flat: Option<&'static FlattenedNames>,
    },
    /// ec2Query: as awsQuery, but members have other names on the wire, and lists in forms have no
    /// element of their own.
    Ec2 { namespace: &'static str },
    /// restJson1: the members are in path, query, headers and JSON.
    RestJson,
}

impl Protocol {
    /// Whether requests are forms.
    pub fn has_forms(self) -> bool {
        matches!(self, Self::Query { .. } | Self::Ec2 { .. })
    }
}

/// The encoding of flattened lists and maps, which have no wrapper element: each of their elements
/// has a name that is not in the model, as in `Attribute.1.Name`.
#[derive(Debug, PartialEq, Eq)]
pub struct FlattenedNames {
    /// The members, each with the name of its elements. Elements that are structures have the name of
    /// their shape.
    pub names: &'static [(&'static str, &'static str)],
    /// The members whose keys are called `Key`. Others are called `Name`.
    pub keyed: &'static [&'static str],
    /// The member that the request URL supplies.
    pub address: &'static str,
}

impl FlattenedNames {
    /// Returns the name of a member's elements.
    pub(crate) fn name(&self, member: &'static str, element: &'static Shape) -> &'static str {
        if matches!(element.kind, ShapeKind::Structure { .. }) {
            return element.name;
        }
        self.entry_name(member)
    }

    /// Returns the name of the entries of a map.
    pub(crate) fn entry_name(&self, member: &'static str) -> &'static str {
        let mut names = self.names.iter();
        names
            .find(|(name, _)| *name == member)
            .map_or(member, |(_, name)| name)
    }

    /// Returns the name of the keys of a map.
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
    /// The model's template of the path and the query.
    pub uri: &'static str,
    /// The template's path, split at its slashes.
    pub segments: &'static [Segment],
    /// Query parameters that must be present with this value.
    pub query: &'static [(&'static str, &'static str)],
    /// The status of a success.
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
    /// One path segment.
    Label(&'static str),
    /// One or more path segments.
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

    /// Adds the query protocol, in the variant with flattened lists and maps.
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

    /// Returns the model in the protocol of a request.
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

    /// Returns the name of an error in bodies.
    pub(crate) fn error_type(&self, error: &ApiError) -> String {
        let (name, _) = error.code().in_json();
        match self.error_prefix {
            "" => name.to_owned(),
            // Constraint validation is shared by all services.
            _ if error.code() == codes::VALIDATION => format!("com.amazon.coral.validate#{name}"),
            prefix => format!("{prefix}{name}"),
        }
    }

    /// Returns the shape with this name.
    pub fn shape(&self, name: &str) -> Option<&'static Shape> {
        let found = self.shapes.binary_search_by(|one| one.name.cmp(name));
        found.ok().map(|index| self.shapes[index])
    }

    /// Returns the operation with this name.
    pub fn operation(&self, name: &str) -> Option<&'static Operation> {
        let found = self.operations.binary_search_by(|one| one.name.cmp(name));
        found.ok().map(|index| &self.operations[index])
    }
}

/// The error codes of a service, unless its model names others.
const INVALID: ErrorCode = codes::VALIDATION;
const MALFORMED: ErrorCode = codes::SERIALIZATION;

/// A typed input. Members that are not the raw payload come from JSON by their model names.
pub trait Input: DeserializeOwned {
    /// The name of its shape.
    const SHAPE: &'static str;

    /// Takes the raw body. Only inputs with a blob as their payload keep it.
    fn set_payload(&mut self, _payload: Bytes) {}
}

/// A typed output.
pub trait Output: Serialize {
    /// The name of its shape.
    const SHAPE: &'static str;

    /// Returns the raw body of an output with a blob as its payload.
    fn payload(&self) -> Option<Bytes> {
        None
    }
}

/// The output of an operation without one.
impl Output for () {
    const SHAPE: &'static str = "";
}
