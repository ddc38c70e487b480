//! The parser of JSON request bodies. It rejects documents that two parsers could read differently,
//! and it limits their size. `serde_json::Value` would accept duplicate keys, and takes about 700
//! bytes for each object.

use std::cell::Cell;
use std::fmt;

use hearth_aws_protocol::ApiError;
use hearth_aws_protocol::shape::{Shape, ShapeKind};
use serde::de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserializer, Serialize, Serializer};
use serde_json::{Map, Number, Value};

/// The maximum number of JSON values in a request body. A DynamoDB attribute counts as two values.
/// The nesting depth needs no limit here, because serde_json limits it to 128.
const VALUES_MAX: usize = 1 << 18;
/// The maximum memory for one value without its text.
const VALUE_BYTES: usize = 96;

/// The maximum number of values that become a `serde_json::Value`. The largest valid request that is
/// not on items has 2,000, in 500 records for Kinesis.
const CONVERTED_VALUES_MAX: usize = 1 << 12;

/// A JSON value.
#[derive(Debug, PartialEq)]
pub(super) enum Json {
    Null,
    Bool(bool),
    Number(Number),
    Text(Box<str>),
    List(Box<[Json]>),
    /// The members, sorted by their unique names.
    Object(Box<[(Box<str>, Json)]>),
}

/// Returns the maximum memory that the parsed and the rewritten form of a body use, in bytes.
pub(super) fn memory_for(body_bytes: usize) -> usize {
    2 * body_bytes + VALUE_BYTES * VALUES_MAX.min(body_bytes / 2)
}

impl Json {
    /// Parses a body, which must be an object.
    pub(super) fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let mut input = serde_json::Deserializer::from_slice(body);
        let parsed = Parser(&Cell::new(VALUES_MAX)).deserialize(&mut input);
        let parsed = parsed.and_then(|parsed| input.end().map(|()| parsed));
        Self::top_level(parsed)
    }

    /// Converts a value that is parsed already, within the same limits. It must be an object.
    pub(super) fn from_value(value: Value) -> Result<Self, ApiError> {
        Self::top_level(Parser(&Cell::new(VALUES_MAX)).deserialize(value))
    }

    fn top_level(parsed: serde_json::Result<Self>) -> Result<Self, ApiError> {
        match parsed.map_err(|error| ApiError::serialization(error.to_string()))? {
            object @ Self::Object(_) => Ok(object),
            _ => Err(ApiError::serialization("The body must be a JSON object.")),
        }
    }

    /// Returns about the size of the value as JSON text.
    pub(super) fn text_bytes(&self) -> usize {
        let members = self.members().iter();
        let members = members.map(|(name, value)| name.len() + value.text_bytes());
        let parts = members.chain(self.elements().iter().map(Self::text_bytes));
        4 + self.as_str().map_or(0, str::len) + parts.sum::<usize>()
    }

    /// Builds an object. `None` if two members have the same name.
    pub(super) fn object(mut members: Vec<(Box<str>, Self)>) -> Option<Self> {
        members.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        let is_unique = members.windows(2).all(|pair| pair[0].0 != pair[1].0);
        is_unique.then(|| Self::Object(members.into()))
    }

    /// Returns the members of an object. Other values have none.
    pub(super) fn members(&self) -> &[(Box<str>, Self)] {
        match self {
            Self::Object(members) => members,
            _ => &[],
        }
    }

    /// Returns the elements of a list. Other values have none.
    pub(super) fn elements(&self) -> &[Self] {
        match self {
            Self::List(elements) => elements,
            _ => &[],
        }
    }

    /// Returns a member. As in AWS's protocols, a missing member is the same as `null`.
    pub(super) fn get(&self, name: &str) -> &Self {
        let members = self.members();
        let found = members.binary_search_by(|(known, _)| (**known).cmp(name));
        found.map_or(&Self::Null, |index| &members[index].1)
    }

    pub(super) fn get_mut(&mut self, name: &str) -> Option<&mut Self> {
        let Self::Object(members) = self else {
            return None;
        };
        let member = members.iter_mut().find(|(known, _)| **known == *name);
        member.map(|(_, value)| value)
    }

    pub(super) fn has(&self, name: &str) -> bool {
        !matches!(self.get(name), Self::Null)
    }

    pub(super) fn as_str(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Returns a member that is a string.
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.get(name).as_str()
    }

    /// Returns a member that must be a string.
    pub(super) fn required(&self, name: &str) -> Result<&str, ApiError> {
        self.text(name).ok_or_else(|| invalid(name))
    }

    /// Returns a member that must be a string if it is present.
    pub(super) fn optional(&self, name: &str) -> Result<Option<&str>, ApiError> {
        self.has(name).then(|| self.required(name)).transpose()
    }

    pub(super) fn remove(&mut self, name: &str) {
        if let Self::Object(members) = self {
            let all = std::mem::take(members).into_iter();
            *members = all.filter(|(known, _)| **known != *name).collect();
        }
    }

    /// Removes the members that a shape does not have, at any depth.
    pub(super) fn drop_unknown(&mut self, shape: &Shape) {
        match (self, &shape.kind) {
            (Self::List(all), ShapeKind::List { member, .. }) => {
                all.iter_mut().for_each(|one| one.drop_unknown(member));
            }
            (Self::Object(all), ShapeKind::Map { value, .. }) => {
                all.iter_mut().for_each(|(_, one)| one.drop_unknown(value));
            }
            // The decoder has checked these, and they can be most of a request.
            _ if shape.name == "AttributeValue" => {}
            (Self::Object(all), ShapeKind::Structure { .. }) => {
                let known = std::mem::take(all)
                    .into_iter()
                    .filter_map(|(name, mut value)| {
                        let member = shape.members().iter().find(|one| *one.name == *name)?;
                        value.drop_unknown(member.shape);
                        Some((name, value))
                    });
                *all = known.collect();
            }
            _ => {}
        }
    }

    /// Returns the members of an object, without copying their text.
    pub(super) fn into_members(self) -> Result<Map<String, Value>, ApiError> {
        if self.count_values() > CONVERTED_VALUES_MAX {
            return Err(ApiError::serialization("The request has too many values."));
        }
        match self.into_value() {
            Value::Object(members) => Ok(members),
            _ => Err(ApiError::serialization("The body must be a JSON object.")),
        }
    }

    fn count_values(&self) -> usize {
        let members = self.members().iter().map(|(_, value)| value);
        let parts = members.chain(self.elements());
        1 + parts.map(Self::count_values).sum::<usize>()
    }

    fn into_value(self) -> Value {
        match self {
            Self::Null => Value::Null,
            Self::Bool(value) => value.into(),
            Self::Number(number) => number.into(),
            Self::Text(text) => text.into_string().into(),
            Self::List(elements) => elements.into_iter().map(Self::into_value).collect(),
            Self::Object(members) => {
                let members = members.into_iter();
                members
                    .map(|(name, value)| (name, value.into_value()))
                    .collect()
            }
        }
    }

    /// Adds a member to an object, or replaces it.
    pub(super) fn insert(&mut self, name: &str, text: &str) {
        self.remove(name);
        if let Self::Object(members) = self {
            let mut all = std::mem::take(members).into_vec();
            let at = all.partition_point(|(known, _)| **known < *name);
            all.insert(at, (name.into(), Self::Text(text.into())));
            *members = all.into();
        }
    }

    /// Replaces the value of an existing member.
    pub(super) fn replace(&mut self, name: &str, text: &str) {
        if let Some(value) = self.get_mut(name) {
            *value = Self::Text(text.into());
        }
    }
}

/// Returns the error for a member that is missing or malformed.
pub(super) fn invalid(member: &str) -> ApiError {
    ApiError::validation(format!("The parameter '{member}' is missing or invalid."))
}

impl Serialize for Json {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Null => out.serialize_unit(),
            Self::Bool(value) => out.serialize_bool(*value),
            Self::Number(number) => number.serialize(out),
            Self::Text(text) => out.serialize_str(text),
            Self::List(elements) => out.collect_seq(elements),
            Self::Object(members) => out.collect_map(members.iter().map(|(k, v)| (k, v))),
        }
    }
}

/// The parser of one value, with the number of values that the document may still have.
#[derive(Clone, Copy)]
struct Parser<'a>(&'a Cell<usize>);

impl<'de> DeserializeSeed<'de> for Parser<'_> {
    type Value = Json;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<Json, D::Error> {
        let Some(left) = self.0.get().checked_sub(1) else {
            let text = format!("The request has more than {VALUES_MAX} values");
            return Err(Error::custom(text));
        };
        self.0.set(left);
        input.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Parser<'_> {
    type Value = Json;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Json, E> {
        Ok(Json::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Json, E> {
        Ok(Json::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Json, E> {
        Ok(Json::Number(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Json, E> {
        Ok(Json::Number(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Json, E> {
        Ok(Number::from_f64(value).map_or(Json::Null, Json::Number))
    }

    fn visit_str<E>(self, value: &str) -> Result<Json, E> {
        Ok(Json::Text(value.into()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut input: A) -> Result<Json, A::Error> {
        let mut elements = Vec::with_capacity(1);
        while let Some(element) = input.next_element_seed(self)? {
            elements.push(element);
        }
        Ok(Json::List(elements.into()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut input: A) -> Result<Json, A::Error> {
        let mut members = Vec::with_capacity(1);
        while let Some(name) = input.next_key()? {
            members.push((name, input.next_value_seed(self)?));
        }
        Json::object(members).ok_or_else(|| Error::custom("An object has a duplicate key"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_and_oversized_documents_are_rejected() {
        let many = format!(r#"{{"a":[{}0]}}"#, "0,".repeat(VALUES_MAX));
        let deep = format!(r#"{{"a":{}}}"#, "[".repeat(100_000));
        for body in [
            &br#"{"TableName":"a","TableName":"b"}"#[..],
            br#"{"TableName":"a","T\u0061bleName":"b"}"#,
            br#"{"Key":{"id":1,"id":2}}"#,
            b"{\"TableName\":\"a\",\"x\":\"\xff\"}",
            br#"{"TableName":"a"} {}"#,
            br#"["a"]"#,
            many.as_bytes(),
            deep.as_bytes(),
        ] {
            assert!(Json::parse(body).is_err());
        }
    }

    #[test]
    fn a_document_is_written_as_it_was_read() {
        let text = r#"{"a":[1,-2,1700000000.123,null,true],"b":{"c":"\n"}}"#;
        let parsed = Json::parse(text.as_bytes()).unwrap();
        assert_eq!(serde_json::to_string(&parsed).unwrap(), text);
    }
}
