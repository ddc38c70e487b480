//! A digest of a JSON value that is computed while it is read, so that no tree is built.

use std::collections::BTreeMap;
use std::fmt;

use aws_lc_rs::digest::{Context, SHA256};
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// The SHA-256 of a value. It does not depend on white space, escapes or the order of members.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct JsonDigest(pub(super) [u8; 32]);

impl JsonDigest {
    /// Hashes the parts of a value. `kind` keeps values of different types apart.
    fn of(kind: u8, parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        let mut context = Context::new(&SHA256);
        context.update(&[kind]);
        for part in parts {
            context.update(part.as_ref());
        }
        let mut digest = Self::default();
        digest.0.copy_from_slice(context.finish().as_ref());
        digest
    }
}

impl<'de> Deserialize<'de> for JsonDigest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(DigestVisitor)
    }
}

struct DigestVisitor;

impl<'de> Visitor<'de> for DigestVisitor {
    type Value = JsonDigest;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<JsonDigest, E> {
        Ok(JsonDigest::default())
    }

    fn visit_bool<E>(self, value: bool) -> Result<JsonDigest, E> {
        Ok(JsonDigest::of(b'b', [[u8::from(value)]]))
    }

    fn visit_i64<E>(self, value: i64) -> Result<JsonDigest, E> {
        Ok(JsonDigest::of(b'n', [value.to_string()]))
    }

    fn visit_u64<E>(self, value: u64) -> Result<JsonDigest, E> {
        Ok(JsonDigest::of(b'n', [value.to_string()]))
    }

    fn visit_f64<E>(self, value: f64) -> Result<JsonDigest, E> {
        Ok(JsonDigest::of(b'n', [value.to_string()]))
    }

    fn visit_str<E>(self, value: &str) -> Result<JsonDigest, E> {
        Ok(JsonDigest::of(b's', [value]))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<JsonDigest, A::Error> {
        let mut elements = Vec::new();
        while let Some(JsonDigest(element)) = list.next_element()? {
            elements.push(element);
        }
        Ok(JsonDigest::of(b'[', elements))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<JsonDigest, A::Error> {
        let mut members = BTreeMap::new();
        while let Some((JsonDigest(name), JsonDigest(value))) = object.next_entry()? {
            members.insert(name, value);
        }
        let parts = members.into_iter().flat_map(<[_; 2]>::from);
        Ok(JsonDigest::of(b'{', parts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(text: &str) -> [u8; 32] {
        serde_json::from_str::<JsonDigest>(text).unwrap().0
    }

    #[test]
    fn only_equal_values_have_equal_digests() {
        assert_eq!(
            digest(r#"{"a":[1,{"b":true,"c":null}],"d":"e"}"#),
            digest(r#"{ "d": "\u0065", "a": [1, {"c": null, "b": true}] }"#)
        );
        let texts = r#"null true false 1 -1 1.5 "1" "" [] {} [[]] [null] [1,2] [2,1] ["a","b"] ["ab"]
            {"a":"b"} {"b":"a"} {"a":{"b":1}} {"a":{},"b":1}"#;
        let digests: Vec<_> = texts.split_whitespace().map(digest).collect();
        for (at, one) in digests.iter().enumerate() {
            assert!(!digests[..at].contains(one), "value {at}");
        }
    }
}
