//! Deserializes the types of an API model from parsed JSON.
//!
//! `serde_json::from_value` also reads a structure from an array, so it compiles a second reader for
//! each of the models' many structures. In AWS's protocols a structure is always an object.

use std::convert::Infallible;
use std::fmt;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Deserializer, Expected, IntoDeserializer, Visitor};
use serde_json::{Error, Value};

/// Deserializes a type of an API model. The keys of its maps must be `String`s.
///
/// # Errors
/// The value is not of this type.
pub fn from_member<T: DeserializeOwned>(value: Value) -> Result<T, Error> {
    T::deserialize(MemberValue(value))
}

struct MemberValue(Value);

impl MemberValue {
    fn entry((name, value): (String, Value)) -> (String, Self) {
        (name, Self(value))
    }
}

impl<'de> Deserializer<'de> for MemberValue {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.0.deserialize_any(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.is_null() {
            return visitor.visit_none();
        }
        visitor.visit_some(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let Value::Array(items) = self.0 else {
            return Err(invalid_type(&self.0, &visitor));
        };
        visitor.visit_seq(SeqDeserializer::<_, Error>::new(
            items.into_iter().map(Self),
        ))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let Value::Object(members) = self.0 else {
            return Err(invalid_type(&self.0, &visitor));
        };
        let entries = members.into_iter().map(Self::entry);
        visitor.visit_map(MapDeserializer::<_, Error>::new(entries))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_map(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.deserialize_newtype_struct(name, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.deserialize_enum(name, variants, visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf
        unit unit_struct tuple tuple_struct identifier ignored_any
    }
}

impl IntoDeserializer<'_, Error> for MemberValue {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Returns serde_json's error for a value of another type than the expected one.
fn invalid_type(value: &Value, expected: &dyn Expected) -> Error {
    struct Rejecting<'a>(&'a dyn Expected);
    impl Visitor<'_> for Rejecting<'_> {
        type Value = Infallible;
        fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            Expected::fmt(self.0, formatter)
        }
    }
    let Err(error) = value.deserialize_any(Rejecting(expected));
    error
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    struct Node {
        size: Option<i32>,
        list: Option<Vec<Node>>,
        map: Option<BTreeMap<String, String>>,
    }

    #[test]
    fn values_and_errors_are_those_of_serde_json() {
        for value in [
            json!({"size": 1, "list": [{"size": null}], "map": {"a": "b"}, "other": [{}]}),
            json!({"size": 1.5}),
            json!({"list": {}}),
            json!({"list": [null]}),
            json!({"map": {"a": []}}),
            json!("text"),
        ] {
            let text = |error: Error| error.to_string();
            let expected = serde_json::from_value::<Node>(value.clone()).map_err(text);
            assert_eq!(from_member::<Node>(value).map_err(text), expected);
        }
        assert!(from_member::<Node>(json!([1, null, null])).is_err());
    }
}
