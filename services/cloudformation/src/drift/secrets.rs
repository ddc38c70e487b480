//! The values that the result of a drift detection must not show.

use std::collections::BTreeMap;

use serde_json::Value;

use super::ResourceDrift;
use crate::documents::{PhysicalResource, Resource};
use crate::dynamic::has_reference;
use crate::functions::{function, resolve};
use crate::scope::TemplateScope;

const MASK: &str = "****";

/// Removes the properties that contain dynamic references from both the expected and the actual
/// state. They cannot be compared, because a reference may resolve to a different value by now.
pub(super) fn remove_references(expected: &mut Value, actual: &mut Value) {
    let Value::Object(members) = expected else {
        return;
    };
    members.retain(|name, value| {
        if !has_reference(value) {
            return true;
        }
        let mut others = actual.as_object_mut().into_iter().flatten();
        let mut absent = Value::Null;
        let other = others.find(|(key, _)| key.eq_ignore_ascii_case(name));
        let other = other.map_or(&mut absent, |(_, other)| other);
        let is_retained = value.is_object() && other.is_object();
        if is_retained {
            remove_references(value, other);
        } else {
            other.take();
        }
        is_retained
    });
}

/// Returns the physical resources with their data attributes masked. Identifiers are not masked.
pub(super) fn without_data(
    resources: &BTreeMap<String, Resource>,
) -> BTreeMap<String, PhysicalResource> {
    let masked = |(name, resource): (&String, &Resource)| {
        let mut physical = resource.physical.clone()?;
        let is_custom = !resource.kind.starts_with("AWS::")
            || resource.kind.starts_with("AWS::CloudFormation::");
        for (name, value) in &mut physical.attributes {
            let is_identifier = ["Arn", "Id", "Name", "Url"]
                .iter()
                .any(|end| name.ends_with(end));
            if is_custom || !is_identifier {
                *value = MASK.into();
            }
        }
        Some((name.clone(), physical))
    };
    resources.iter().filter_map(masked).collect()
}

/// Evaluates each member separately, because a function may fail on a masked value.
fn evaluate(value: &Value, scope: &TemplateScope<'_>) -> Value {
    match value
        .as_object()
        .filter(|members| function(members).is_none())
    {
        Some(members) => members
            .iter()
            .map(|(name, one)| (name.clone(), evaluate(one, scope)))
            .collect(),
        // Harmless: a value that cannot be evaluated is null, which only masks more.
        None => resolve(value, scope).ok().flatten().unwrap_or_default(),
    }
}

/// The JSON pointers of the properties of a resource that are derived from secrets.
#[derive(Debug, Default)]
pub(super) struct SecretPointers(Vec<String>);

impl SecretPointers {
    /// Finds the secret properties by evaluating them twice, with real values and with masked
    /// values. A property that differs is derived from a secret, whichever functions it has passed
    /// through.
    pub(super) fn from_properties(declared: &Value, scopes: [&TemplateScope<'_>; 2]) -> Self {
        let [real, masked] = scopes.map(|scope| evaluate(declared, scope));
        let mut secrets = Self::default();
        secrets.add(String::new(), &real, &masked);
        secrets
    }

    fn add(&mut self, path: String, real: &Value, masked: &Value) {
        match real.as_object().filter(|_| masked.is_object()) {
            _ if real == masked => {}
            Some(members) if members.keys().all(|name| !name.contains(['/', '~'])) => {
                for (name, value) in members {
                    self.add(format!("{path}/{name}"), value, &masked[name]);
                }
            }
            _ => self.0.push(path),
        }
    }

    /// Masks the secrets in a drift result. Differences in secret properties are still reported,
    /// but without their values.
    pub(super) fn hide(&self, drift: &mut ResourceDrift) {
        for secret in &self.0 {
            // If the pointer does not exist in the result, mask its nearest existing parent. A
            // service may report a value in another shape, such as tags as a list.
            let mut path = secret.as_str();
            while drift.expected.pointer(path).is_none() {
                path = path.rsplit_once('/').map_or("", |(outer, _)| outer);
            }
            if path.is_empty() && !secret.is_empty() {
                continue;
            }
            let sides = [&mut drift.expected, &mut drift.actual];
            let mut values: Vec<&mut Value> = sides
                .into_iter()
                .filter_map(|side| side.pointer_mut(path))
                .collect();
            let is_within =
                |inner: &str, outer: &str| format!("{inner}/").starts_with(&format!("{outer}/"));
            for one in &mut drift.differences {
                if is_within(&one.path, path) || is_within(path, &one.path) {
                    one.path.truncate(path.len());
                    values.extend([&mut one.expected, &mut one.actual]);
                }
            }
            for value in values.into_iter().filter(|value| !value.is_null()) {
                *value = MASK.into();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use hearth_kit::cloudformation::Difference;
    use serde_json::json;

    use super::*;

    #[test]
    fn references_are_neither_compared_nor_shown() {
        let mut expected = json!({ "Map": { "A": "{{resolve:ssm-secure:a}}", "B": "b" } });
        let mut actual = json!({ "map": { "A": "secret", "B": "c" } });
        remove_references(&mut expected, &mut actual);
        assert_eq!(expected, json!({ "Map": { "B": "b" } }));
        assert_eq!(actual, json!({ "map": { "A": null, "B": "c" } }));
    }

    #[test]
    fn the_difference_of_a_secret_has_no_values() {
        let mut secrets = SecretPointers::default();
        let real = json!({ "Map": { "A": "pw", "B": "b" }, "Tags": { "a": "pw" } });
        secrets.add(
            String::new(),
            &real,
            &json!({ "Map": { "A": "*", "B": "b" }, "Tags": { "a": "*" } }),
        );
        let with = |value| json!({ "Map": { "A": "pw", "B": "b" }, "Tags": [{ "Value": value }] });
        let (path, expected, actual) = ("/Tags/0/Value".to_owned(), json!("pw"), json!("pw2"));
        let mut drift = ResourceDrift {
            expected: with("pw"),
            actual: with("pw2"),
            differences: vec![Difference {
                path,
                expected,
                actual,
            }],
            ..ResourceDrift::default()
        };
        secrets.hide(&mut drift);
        assert_eq!(
            drift.actual,
            json!({ "Map": { "A": MASK, "B": "b" }, "Tags": MASK })
        );
        assert_eq!(drift.differences[0].path, "/Tags");
        assert!(!json!(drift).to_string().contains("pw"));
    }
}
