//! Detects policy documents with a duplicate JSON key. They must be rejected because JSON parsers
//! keep only the last duplicate. For example, of two `StringEquals` in a `Condition` only the
//! second would apply, which would allow more than the author intended.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};

/// "Individual elements must not contain multiple instances of the same key." An error names the
/// repeated key and its location. Source:
/// <https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_policies_grammar.html>
pub(super) fn check(text: &str) -> Result<(), String> {
    let read = crate::json::from_str::<UniqueKeysJson>(text);
    read.map(drop).map_err(|error| error.to_string())
}

/// Any JSON without duplicate keys. Its contents are discarded.
struct UniqueKeysJson;

impl<'de> Deserialize<'de> for UniqueKeysJson {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(Self)
    }
}

impl<'de> Visitor<'de> for UniqueKeysJson {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_i64<E>(self, _: i64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_u64<E>(self, _: u64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_f64<E>(self, _: f64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_str<E>(self, _: &str) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut all: A) -> Result<Self, A::Error> {
        while all.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut all: A) -> Result<Self, A::Error> {
        let mut known = BTreeSet::new();
        while let Some((name, _)) = all.next_entry::<String, Self>()? {
            if let Some(name) = known.replace(name) {
                return Err(A::Error::custom(format_args!("{name} is there twice")));
            }
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_members_of_one_element_exclude_each_other() {
        let twice = "a is there twice";
        for (text, expected) in [
            (r#"{"a":{"a":[1,-1,{"a":null}],"b":"a"},"b":1.5}"#, ""),
            (r#"[{"a":1},{"a":true}]"#, ""),
            (r#"{"a":1,"b":{},"a":1}"#, twice),
            (r#"{"b":[{"a":{},"b":1,"a":{}}]}"#, twice),
        ] {
            let found = check(text).err().unwrap_or_default();
            assert_eq!(found.split(" at ").next(), Some(expected), "{text}");
        }
    }
}
