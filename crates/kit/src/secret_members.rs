//! The secret members of stored types ([`DocumentType::SECRET`]). They are moved from the body of a
//! document to its secret part, which is encrypted on every disk and in every backup.

use hearth_core::store::{DocumentType, JsonBody};
use serde_json::{Error, Value};

/// Returns the body of a document, and the text of its secret part if the type has secret members.
pub(crate) fn split<T: DocumentType>(value: &T) -> Result<(JsonBody, Option<String>), Error> {
    // The condition is constant, so that the rest is compiled only for types with secret members.
    if const { T::SECRET.is_empty() } {
        return Ok((JsonBody::from_value(value)?, None));
    }
    let (mut body, mut secret) = (serde_json::to_value(value)?, Value::Null);
    for member in T::SECRET {
        let path: Vec<&str> = member.split('.').collect();
        put(&mut secret, take(&mut body, &path));
    }
    let secret = (!secret.is_null()).then(|| secret.to_string());
    Ok((JsonBody::from_value(&body)?, secret))
}

/// Deserializes a document's body, and merges in the secret members from its secret part. A body
/// that still contains its secret members inline can be read too.
pub(crate) fn join<T: DocumentType>(
    body: &JsonBody,
    secret: &mut Option<String>,
) -> Result<T, Error> {
    if const { T::SECRET.is_empty() } {
        return body.read();
    }
    let Some(secret) = secret.take() else {
        return body.read();
    };
    let mut value: Value = body.read()?;
    put(&mut value, serde_json::from_str(&secret)?);
    serde_json::from_value(value)
}

/// Removes the member at a path from a value. Returns a value of the same structure with only that
/// member, or null if the member is missing.
fn take(value: &mut Value, path: &[&str]) -> Value {
    let Some((name, rest)) = path.split_first() else {
        return value.take();
    };
    match value {
        Value::Array(items) => {
            let taken: Vec<Value> = items.iter_mut().map(|item| take(item, path)).collect();
            if taken.iter().all(Value::is_null) {
                return Value::Null;
            }
            Value::Array(taken)
        }
        Value::Object(members) => {
            let Some(inner) = members.get_mut(*name) else {
                return Value::Null;
            };
            let taken = take(inner, rest);
            if rest.is_empty() {
                members.remove(*name);
            }
            if taken.is_null() {
                return taken;
            }
            Value::from_iter([(*name, taken)])
        }
        _ => Value::Null,
    }
}

/// Merges a part that [`take`] extracted back into a value of the same structure.
fn put(value: &mut Value, part: Value) {
    match (value, part) {
        (_, Value::Null) => {}
        (Value::Object(members), Value::Object(part)) => {
            for (name, part) in part {
                put(members.entry(name).or_insert(Value::Null), part);
            }
        }
        (Value::Array(items), Value::Array(part)) => {
            let pairs = items.iter_mut().zip(part);
            pairs.for_each(|(item, part)| put(item, part));
        }
        (value, part) => *value = part,
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    #[serde(default)]
    struct Login {
        name: String,
        password: String,
        keys: Vec<Key>,
        hint: Option<String>,
    }

    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    #[serde(default)]
    struct Key {
        id: u64,
        text: Option<String>,
    }

    impl DocumentType for Login {
        const KIND: &'static str = "test/login";
        const SECRET: &'static [&'static str] = &["password", "keys.text", "hint", "none.at.all"];
    }

    fn login(id: u64, key: Option<&str>) -> Login {
        Login {
            name: "ann".to_owned(),
            password: "hush".to_owned(),
            keys: vec![
                Key { id, text: None },
                Key {
                    id: 2,
                    text: key.map(str::to_owned),
                },
            ],
            hint: None,
        }
    }

    #[test]
    fn secret_members_are_in_the_secret_part_alone() {
        for value in [login(1, Some("hush")), login(1, None), Login::default()] {
            let (body, mut secret) = split(&value).unwrap();
            let output = serde_json::to_string(&body).unwrap();
            assert!(!output.contains("hush"), "{output}");
            let public: Login = body.read().unwrap();
            assert_eq!((&public.name, &*public.password), (&value.name, ""));
            assert_eq!(public.keys.len(), value.keys.len());
            assert_eq!(join::<Login>(&body, &mut secret).unwrap(), value);
            assert_eq!(secret, None, "the value has it");
        }
    }

    #[test]
    fn a_body_with_all_members_stays_readable() {
        let value = login(1, Some("hush"));
        let body = JsonBody::from_value(&value).unwrap();
        assert_eq!(join::<Login>(&body, &mut None).unwrap(), value);
    }
}
