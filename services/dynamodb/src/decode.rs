//! Reads the body of a request into its type of the API model. Unknown members are dropped.
//!
//! The model's constraints are checked on an outline of the request, which has no attribute values.
//! As a `serde_json::Value`, those would take fifty times the memory of their text.

use std::fmt;
use std::sync::LazyLock;

use hearth_aws_protocol::model::{Input, Model};
use hearth_aws_protocol::shape::{Shape, ShapeKind};
use hearth_aws_protocol::validate::{reject_violations, violations};
use hearth_bounded::Allowance;
use serde::Deserializer;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor,
};
use serde_json::{Map, Value};

use crate::error::invalid;
use crate::value::{INVALID_VALUE, TOO_DEEP};
use crate::{RequestError, Result, tables};

static MODEL: LazyLock<Model> = LazyLock::new(|| Model::read(include_str!("../model.json")));

/// The memory of an outline, in units of about 130 bytes. A transaction with 100 actions of 500
/// placeholders each fits.
const OUTLINE_UNITS: usize = 100_000;
/// The units of an object or a list. Other values take one.
const COLLECTION_UNITS: usize = 8;

/// The memory of a decoded value without its text, and of all expressions of a request.
const VALUE_BYTES: usize = 128;
const EXPRESSIONS_MAX_BYTES: usize = 16 << 20;
/// The memory that a byte of an expression or of a tiny value can take.
const GROWTH_MAX: usize = 32;

/// Returns about the most memory that decoding and executing a body takes, in bytes.
pub fn decoded_size(body: &[u8]) -> usize {
    let largest = GROWTH_MAX * body.len();
    if largest <= EXPRESSIONS_MAX_BYTES {
        return largest;
    }
    let values = body.iter().filter(|byte| b",{".contains(byte)).count();
    largest.min(2 * body.len() + VALUE_BYTES * values + EXPRESSIONS_MAX_BYTES)
}

/// Returns the shape of an operation's input, if this crate has the operation.
pub fn input_shape(operation: &str) -> Option<&'static Shape> {
    MODEL.operation(operation)?.input
}

/// Decodes the input of an operation. It takes at most 13 MB, and about twenty times the size of the body.
///
/// # Errors
/// The body is not JSON of the input's shape, violates a constraint of the model, or has an invalid
/// attribute value.
pub fn decode<I: Input>(body: &[u8]) -> Result<I> {
    check::<I>(&mut serde_json::Deserializer::from_slice(body))?;
    decode_values(body)
}

/// Decodes a text without the model's checks. It takes about twenty times the size of the text.
pub(crate) fn decode_values<T: DeserializeOwned>(text: &[u8]) -> Result<T> {
    serde_json::from_slice(text).map_err(|error| rejection(&error))
}

/// Like [`decode`], for a request that is parsed already.
///
/// # Errors
/// The members are not of the input's shape, or violate a constraint of the model.
pub fn decode_members<I: Input>(members: &Map<String, Value>) -> Result<I> {
    check::<I>(members)?;
    decode_unmodeled(members)
}

/// Checks the types and the constraints of an input.
fn check<'de, I: Input>(input: impl Deserializer<'de, Error = serde_json::Error>) -> Result<()> {
    let shape = MODEL.shape(I::SHAPE).expect("inputs come from the model");
    let outliner = Outliner {
        shape,
        units: &Allowance::new(OUTLINE_UNITS),
    };
    let outline = outliner.deserialize(input);
    let Value::Object(members) = outline.map_err(|error| rejection(&error))? else {
        let message = "The body must be a JSON object.";
        return Err(RequestError::Serialization(message.to_owned()));
    };

    // The model allows any text as a table's name, because it may be an ARN.
    if let Some(name) = members.get("TableName").and_then(Value::as_str)
        && !name.is_empty()
        && !name.starts_with("arn:")
    {
        tables::check_table_name(name)?;
    }
    reject_violations(&violations(shape, &members, None)).map_err(|error| invalid(error.message()))
}

/// Decodes members without the model's checks: those of DynamoDB Streams, whose model this crate does
/// not have, those that were checked as another type, and those of a gateway's own requests.
///
/// # Errors
/// The members are not of this type.
pub fn decode_unmodeled<I: DeserializeOwned>(members: &Map<String, Value>) -> Result<I> {
    I::deserialize(members).map_err(|error| rejection(&error))
}

/// Converts a deserialization error. These have only a text, so a test provokes each that is matched.
fn rejection(error: &serde_json::Error) -> RequestError {
    let text = error.to_string();
    let text = text
        .rsplit_once(" at line ")
        .map_or(&*text, |(text, _)| text);
    match text.strip_prefix(INVALID_VALUE) {
        Some(message) => invalid(message),
        None if text.starts_with("missing field") => invalid(text),
        None if text.starts_with("recursion limit") => invalid(TOO_DEEP),
        None => RequestError::Serialization(text.to_owned()),
    }
}

/// Reads the outline of a value with a shape. Items and attribute values are empty objects in it.
#[derive(Clone, Copy)]
struct Outliner<'a> {
    shape: &'static Shape,
    units: &'a Allowance,
}

impl Outliner<'_> {
    fn spend<E: Error>(self, units: usize) -> Result<(), E> {
        let spent = self.units.spend(units);
        spent.map_err(|_| E::custom(format!("{INVALID_VALUE}The request has too many values")))
    }

    /// Returns the outline of a value that is not a collection.
    fn scalar<E: Error>(self, value: impl Into<Value>) -> Result<Value, E> {
        let value = value.into();
        let is_expected = match self.shape.kind {
            ShapeKind::String { .. } => value.is_string(),
            ShapeKind::Integer { .. } | ShapeKind::Long { .. } => value.is_i64(),
            ShapeKind::Double { .. } | ShapeKind::Timestamp => value.is_number(),
            ShapeKind::Boolean => value.is_boolean(),
            _ => false,
        };
        if is_expected {
            Ok(value)
        } else {
            Err(self.unexpected())
        }
    }

    fn unexpected<E: Error>(self) -> E {
        E::custom(format!("A value is not of the type {}", self.shape.name))
    }
}

impl<'de> DeserializeSeed<'de> for Outliner<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<Value, D::Error> {
        self.spend::<D::Error>(1)?;
        let content = match self.shape.kind {
            ShapeKind::Map { value, .. } => value,
            _ => self.shape,
        };
        if content.name != "AttributeValue" {
            return input.deserialize_any(self);
        }
        let skipped: Option<IgnoredAny> = serde::Deserialize::deserialize(input)?;
        Ok(skipped.map_or(Value::Null, |_| Map::new().into()))
    }
}

impl<'de> Visitor<'de> for Outliner<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.shape.name)
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        self.scalar(value)
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Value, E> {
        self.scalar(value)
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Value, E> {
        self.scalar(value)
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        self.scalar(value)
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Value, E> {
        self.scalar(value)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut input: A) -> Result<Value, A::Error> {
        let ShapeKind::List { member: shape, .. } = self.shape.kind else {
            return Err(self.unexpected());
        };
        self.spend::<A::Error>(COLLECTION_UNITS)?;
        let mut elements = Vec::new();
        while let Some(element) = input.next_element_seed(Self { shape, ..self })? {
            elements.push(element);
        }
        Ok(elements.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut input: A) -> Result<Value, A::Error> {
        let shape_of = |name: &str| match self.shape.kind {
            ShapeKind::Map { value, .. } => Some(value),
            _ => {
                let mut members = self.shape.members().iter();
                members.find(|one| one.name == name).map(|one| one.shape)
            }
        };
        if !matches!(
            self.shape.kind,
            ShapeKind::Map { .. } | ShapeKind::Structure { .. }
        ) {
            return Err(self.unexpected());
        }
        self.spend::<A::Error>(COLLECTION_UNITS)?;

        let mut members = Map::new();
        while let Some(name) = input.next_key::<String>()? {
            let Some(shape) = shape_of(&name) else {
                input.next_value::<IgnoredAny>()?;
                continue;
            };
            let value = input.next_value_seed(Self { shape, ..self })?;
            if members.insert(name, value).is_some() {
                return Err(Error::custom("An object has a duplicate key"));
            }
        }
        Ok(members.into())
    }
}
