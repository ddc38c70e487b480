//! The JSON of items and attribute values, which is the same on the wire and in the store.

use std::fmt;

use base64::display::Base64Display;
use base64::prelude::BASE64_STANDARD;
use hearth_aws_protocol::Blob;
use serde::de::{Error, IgnoredAny, MapAccess, Visitor};
use serde::ser::SerializeMap as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{AttributeValue, Item, Scalar, ScalarType};
use crate::Number;
use crate::error::INVALID_PARAMETER;

/// The start of the message of a deserialization error for well-formed JSON. AWS's message follows.
pub(crate) const INVALID_VALUE: &str = "invalid attribute value: ";

fn invalid_value<E: Error>(message: impl fmt::Display) -> E {
    E::custom(format!("{INVALID_VALUE}{message}"))
}

/// Writes the value as it is on the wire.
impl fmt::Display for Scalar {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::String(text) => formatter.write_str(text),
            Self::Number(number) => formatter.write_str(number.as_str()),
            Self::Binary(bytes) => Base64Display::new(bytes, &BASE64_STANDARD).fmt(formatter),
        }
    }
}

impl Serialize for Scalar {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl Serialize for AttributeValue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(1))?;
        map.serialize_key(self.type_name())?;
        match self {
            Self::Scalar(scalar) => map.serialize_value(scalar),
            Self::Set(elements) => map.serialize_value(elements),
            Self::Bool(value) => map.serialize_value(value),
            Self::Null => map.serialize_value(&true),
            Self::List(elements) => map.serialize_value(elements),
            Self::Map(members) => map.serialize_value(members),
        }?;
        map.end()
    }
}

impl Serialize for Item {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl<'de> Deserialize<'de> for Number {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(invalid_value)
    }
}

/// A type descriptor.
#[derive(Deserialize)]
#[serde(field_identifier, rename_all = "UPPERCASE")]
enum Descriptor {
    S,
    N,
    B,
    Ss,
    Ns,
    Bs,
    Bool,
    Null,
    L,
    M,
    #[serde(other)]
    Unknown,
}

fn binary(blob: Blob) -> Scalar {
    Scalar::Binary(Vec::from(blob.0).into())
}

/// Reads the next member of an attribute value. Returns `None` if it is null or unknown.
fn read_member<'de, A: MapAccess<'de>>(
    descriptor: &Descriptor,
    map: &mut A,
) -> Result<Option<AttributeValue>, A::Error> {
    fn set<T, E: Error>(
        kind: ScalarType,
        elements: Option<Vec<T>>,
        to_scalar: fn(T) -> Scalar,
    ) -> Result<Option<AttributeValue>, E> {
        let set =
            elements.map(|all| AttributeValue::set(kind, all.into_iter().map(to_scalar).collect()));
        set.transpose().map_err(invalid_value)
    }

    let scalar = |scalar: Option<Scalar>| scalar.map(AttributeValue::Scalar);
    Ok(match descriptor {
        Descriptor::S => scalar(map.next_value::<Option<_>>()?.map(Scalar::String)),
        Descriptor::N => scalar(map.next_value::<Option<_>>()?.map(Scalar::Number)),
        Descriptor::B => scalar(map.next_value::<Option<_>>()?.map(binary)),
        Descriptor::Ss => {
            set::<_, A::Error>(ScalarType::String, map.next_value()?, Scalar::String)?
        }
        Descriptor::Ns => {
            set::<_, A::Error>(ScalarType::Number, map.next_value()?, Scalar::Number)?
        }
        Descriptor::Bs => set::<_, A::Error>(ScalarType::Binary, map.next_value()?, binary)?,
        Descriptor::Bool => map.next_value::<Option<_>>()?.map(AttributeValue::Bool),
        Descriptor::Null => match map.next_value::<Option<bool>>()? {
            Some(false) => {
                return Err(invalid_value(format_args!(
                    "{INVALID_PARAMETER}: Null attribute value types must have the value of true"
                )));
            }
            value => value.map(|_| AttributeValue::Null),
        },
        Descriptor::L => {
            // A boxed slice has no spare capacity.
            let elements = map.next_value::<Option<Box<[AttributeValue]>>>()?;
            elements.map(|elements| AttributeValue::List(elements.into_vec()))
        }
        Descriptor::M => map.next_value::<Option<_>>()?.map(AttributeValue::Map),
        Descriptor::Unknown => map.next_value::<IgnoredAny>().map(|_| None)?,
    })
}

struct AttributeValueVisitor;

impl<'de> Visitor<'de> for AttributeValueVisitor {
    type Value = AttributeValue;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an attribute value")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<AttributeValue, A::Error> {
        let rejected = |problem: &str| {
            invalid_value(format_args!(
                "Supplied AttributeValue {problem}, must contain exactly one of the supported datatypes"
            ))
        };
        let mut found = None;
        while let Some(descriptor) = map.next_key()? {
            if let Some(value) = read_member(&descriptor, &mut map)?
                && found.replace(value).is_some()
            {
                return Err(rejected("has more than one datatypes set"));
            }
        }
        found.ok_or_else(|| rejected("is empty"))
    }
}

impl<'de> Deserialize<'de> for AttributeValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(AttributeValueVisitor)
    }
}

struct ItemVisitor;

impl<'de> Visitor<'de> for ItemVisitor {
    type Value = Item;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a map of attribute values")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Item, A::Error> {
        let mut attributes = Vec::new();
        while let Some(attribute) = map.next_entry()? {
            attributes.push(attribute);
        }
        Item::new(attributes).map_err(invalid_value)
    }
}

impl<'de> Deserialize<'de> for Item {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(ItemVisitor)
    }
}
