//! AWS's schemas of resource types: the properties with their shapes and defaults, and those that
//! identify a resource or cannot be read or changed. `cargo xtask models` writes them.

use serde::Deserialize;
use serde_json::{Map, Value};

use super::{boolean, text};

/// The schema of one resource type.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Schema {
    /// The properties that identify a resource, in the order of its identifier.
    pub identifier: Vec<String>,
    /// The shape of each property: `"boolean"`, `"number"`, `"any"`, a list with the shape of its
    /// items, or an object with the shapes of its members.
    pub properties: Map<String, Value>,
    /// The values of properties that a template leaves out.
    pub defaults: Map<String, Value>,
    /// The properties that the service sets. Nested properties use dot notation.
    pub read_only: Vec<String>,
    /// The properties that are never returned, such as passwords.
    pub write_only: Vec<String>,
    /// The properties that can only be set at creation.
    pub create_only: Vec<String>,
    /// The properties for which some changes require replacement.
    pub conditional_create_only: Vec<String>,
    /// The properties that a template must have.
    pub required: Vec<String>,
    /// Whether tags are a map. Most types have a list.
    pub has_tag_map: bool,
}

impl Schema {
    /// Whether a list of properties contains a name.
    pub fn lists(list: &[String], name: &str) -> bool {
        list.iter().any(|one| one == name)
    }

    /// Parses a resource identifier, which is either its parts separated by `|`, or a JSON object.
    pub fn read_identifier(&self, provided: &str) -> Option<Map<String, Value>> {
        // Harmless: an identifier that is not JSON is split into its parts below.
        if let Ok(Value::Object(parts)) = hearth_core::json::from_str(provided) {
            let is_whole = self.identifier.iter().all(|name| parts.contains_key(name));
            return is_whole.then_some(parts);
        }
        let parts: Vec<&str> = match self.identifier.len() {
            1 => vec![provided],
            _ => provided.split('|').collect(),
        };
        let named = self.identifier.iter().cloned();
        let named = named.zip(parts.iter().map(|part| Value::from(*part)));
        (parts.len() == self.identifier.len()).then(|| named.collect())
    }

    /// Builds the identifier from a resource's properties.
    pub fn identifier(&self, properties: &Map<String, Value>) -> String {
        let parts = self.identifier.iter();
        let parts = parts.map(|name| properties.get(name).map(text).unwrap_or_default());
        parts.collect::<Vec<_>>().join("|")
    }
}

/// Validates a value against its shape. It also converts booleans that are written as strings, and
/// accepts a single value as a list of one.
///
/// # Errors
/// The first mismatch, in the words of AWS's validation. It never quotes a value.
pub(super) fn conform(value: &mut Value, shape: &Value, path: &str) -> Result<(), String> {
    let expected = |kind: &str| Err(format!("{path}: expected type: {kind}"));
    match (shape, value) {
        (_, Value::Null) => {}
        (Value::Array(shapes), value) => {
            if !value.is_array() {
                *value = Value::Array(vec![value.take()]);
            }
            let items = value.as_array_mut().into_iter().flatten().enumerate();
            for ((index, item), shape) in items.zip(shapes.iter().cycle()) {
                conform(item, shape, &format!("{path}/{index}"))?;
            }
        }
        (Value::Object(shapes), Value::Object(members)) => {
            for (name, member) in members {
                let shape = shapes.get(name).ok_or_else(|| extraneous(path, name))?;
                conform(member, shape, &format!("{path}/{name}"))?;
            }
        }
        (Value::Object(_), _) => return expected("JSONObject"),
        (shape, value) if shape == "boolean" => match boolean(value) {
            Some(flag) => *value = flag.into(),
            None => return expected("Boolean"),
        },
        (shape, value) if shape == "number" && text(value).trim().parse::<f64>().is_err() => {
            return expected("Number");
        }
        _ => {}
    }
    Ok(())
}

/// Returns the message about a member that the schema does not have.
pub(super) fn extraneous(path: &str, name: &str) -> String {
    format!("{path}: extraneous key [{name}] is not permitted")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn identifiers_have_two_forms() {
        let of = |names: Value| Schema::deserialize(json!({ "identifier": names })).unwrap();
        let schema = of(json!(["ApiId", "RouteId"]));
        let parts = schema.read_identifier("a|r").unwrap();
        let named = schema.read_identifier(r#"{"RouteId": "r", "ApiId": "a"}"#);
        assert_eq!(
            (named.as_ref(), schema.identifier(&parts)),
            (Some(&parts), "a|r".to_owned())
        );
        for wrong in ["a", "a|b|c", r#"{"ApiId": "a"}"#] {
            assert_eq!(schema.read_identifier(wrong), None, "{wrong}");
        }
        let schema = of(json!(["FunctionName"]));
        assert_eq!(
            schema.read_identifier("a|b").unwrap()["FunctionName"],
            "a|b"
        );
    }
}
