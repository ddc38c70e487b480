//! Tracks which parts of a physical resource each logical resource of a stack owns. Two logical
//! resources can refer to the same physical resource, for example during an update that renames the
//! logical id. Deleting the old logical resource must then leave the shared parts alone.

use std::collections::{BTreeMap, BTreeSet};

use hearth_kit::cloudformation::{ResourceType, SharedListEntries};
use serde_json::{Map, Value};

use crate::documents::PhysicalResource;
use crate::functions::text;

/// The list properties to which other resources and API clients can also add entries, each with the
/// member that names an entry.
const SHARED: [(&str, &str); 5] = [
    ("Groups", ""),
    ("ManagedPolicyArns", ""),
    ("Policies", "PolicyName"),
    ("Tags", "Key"),
    ("Targets", "Id"),
];

/// Returns the entries that a resource adds to shared lists.
pub(crate) fn entries(
    properties: &Map<String, Value>,
    stack_tags: &BTreeMap<String, String>,
) -> SharedListEntries {
    let mut all = SharedListEntries::new();
    for (property, key) in SHARED {
        let name = |item: &Value| text(item.get(key).unwrap_or(item));
        // A global table has its tags in the replica.
        let of_replica = || properties.get("Replicas")?[0].get(property);
        let mut names: BTreeSet<String> = match properties.get(property).or_else(of_replica) {
            Some(Value::Array(items)) => items.iter().map(name).collect(),
            Some(Value::Object(members)) => members.keys().cloned().collect(),
            _ => BTreeSet::new(),
        };
        if property == "Tags" {
            names.extend(stack_tags.keys().cloned());
        }
        if !names.is_empty() {
            all.insert(property.to_owned(), names);
        }
    }
    all
}

/// Returns the part of `current` that `other`, a physical resource of the same type, does not also
/// own. Returns `None` if nothing is left.
pub(crate) fn without(
    kind: &ResourceType,
    mut current: PhysicalResource,
    other: &PhysicalResource,
) -> Option<PhysicalResource> {
    if kind.is_custom() {
        return Some(current);
    }
    if !kind.rules.is_attachment {
        // An id that is not an ARN is unique only within its parent resource, so compare the
        // handles too, which name the parent.
        let is_same_parent = current.id.starts_with("arn:") || current.handle == other.handle;
        return (current.id != other.id || !is_same_parent).then_some(current);
    }
    let is_same_name = |(name, value): (&String, &Value)| {
        value.is_array() || other.handle.get(name) == Some(value)
    };
    if !current.handle.iter().all(is_same_name) {
        return Some(current);
    }
    let mut is_left = !current.attempts.is_empty();
    for (name, value) in &mut current.handle {
        if let (Value::Array(items), Some(Value::Array(taken))) = (value, other.handle.get(name)) {
            items.retain(|item| !taken.contains(item));
            is_left |= !items.is_empty();
        }
    }
    is_left.then_some(current)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_deletion_leaves_what_another_resource_owns() {
        let left = |kind: &str, current: Value, other: Value| {
            let [current, other] = [current, other].map(|one| serde_json::from_value(one).unwrap());
            let left = without(
                crate::tests::resource_types().get(kind).unwrap(),
                current,
                &other,
            );
            left.map(|left| Value::Object(left.handle))
        };
        let queues = |id: &str, all: &[&str]| json!({ "id": id, "handle": { "Queues": all } });
        let policy = "AWS::SQS::QueuePolicy";
        assert_eq!(left(policy, queues("1", &["a"]), queues("2", &["a"])), None);
        assert_eq!(
            left(policy, queues("1", &["a", "b"]), queues("2", &["a"])),
            Some(json!({ "Queues": ["b"] }))
        );
        let stage = |api: &str| json!({ "id": "prod", "handle": { "ApiId": api } });
        assert!(left("AWS::ApiGatewayV2::Stage", stage("a"), stage("b")).is_some());
        assert!(left("AWS::ApiGatewayV2::Stage", stage("a"), stage("a")).is_none());
        assert!(left("Custom::Thing", stage("a"), stage("a")).is_some());
    }
}
