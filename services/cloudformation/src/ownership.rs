//! The parts of services that the resources of a stack own. Two logical resources can stand for the
//! same thing, for example during an update that renames one. The deletion of the old one must then
//! leave that thing alone.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use crate::documents::Physical;
use crate::functions::text;
use crate::types::Type;

/// The digest of a property whose state in the service is not known. It equals no real digest.
const UNKNOWN: &str = "?";
/// The member of a handle with the id of the resource whose settings this one has overwritten.
pub(crate) const PREDECESSOR: &str = "Predecessor";
/// The most failed updates in a row that a record remembers.
const ATTEMPTS_MAX: usize = 4;
/// The properties to which other resources and clients add entries too, each with the member that
/// names an entry.
const SHARED: [(&str, &str); 5] = [
    ("Groups", ""),
    ("ManagedPolicyArns", ""),
    ("Policies", "PolicyName"),
    ("Tags", "Key"),
    ("Targets", "Id"),
];

/// The names of entries, by property.
pub(crate) type Entries = BTreeMap<String, BTreeSet<String>>;

/// Returns the entries that a resource adds to shared lists.
pub(crate) fn entries(
    properties: &Map<String, Value>,
    stack_tags: &BTreeMap<String, String>,
) -> Entries {
    let mut all = Entries::new();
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

impl Physical {
    /// Records that the state of some properties is unknown, so that the next update sets them.
    pub(crate) fn invalidate(&mut self, properties: impl IntoIterator<Item = String>) {
        let unknown = properties.into_iter();
        self.digests
            .extend(unknown.map(|name| (name, UNKNOWN.to_owned())));
    }

    /// Records entries that an update is about to add.
    pub(crate) fn add_entries(&mut self, added: Entries) {
        if let Some(entries) = &mut self.entries {
            for (property, names) in added {
                entries.entry(property).or_default().extend(names);
            }
        }
    }

    /// Records the handle of an update that failed.
    pub(crate) fn add_attempt(&mut self, handle: Map<String, Value>) {
        if self.attempts.len() == ATTEMPTS_MAX {
            self.attempts.remove(0);
        }
        self.attempts.push(handle);
    }

    /// Returns the handle of the last complete change, then those of the failed updates.
    pub(crate) fn handles(&self) -> impl Iterator<Item = &Map<String, Value>> {
        std::iter::once(&self.handle).chain(&self.attempts)
    }
}

/// Returns the part of a physical resource that another one of its type does not own too.
pub(crate) fn without(kind: &Type, mut own: Physical, other: &Physical) -> Option<Physical> {
    if kind.is_custom() {
        return Some(own);
    }
    if !kind.rules().is_attachment {
        // Other ids are unique only within the parent that the handle names.
        let is_same_parent = own.id.starts_with("arn:") || own.handle == other.handle;
        return (own.id != other.id || !is_same_parent).then_some(own);
    }
    let is_same_name = |(name, value): (&String, &Value)| {
        value.is_array() || other.handle.get(name) == Some(value)
    };
    if !own.handle.iter().all(is_same_name) {
        return Some(own);
    }
    let mut is_left = !own.attempts.is_empty();
    for (name, value) in &mut own.handle {
        if let (Value::Array(items), Some(Value::Array(taken))) = (value, other.handle.get(name)) {
            items.retain(|item| !taken.contains(item));
            is_left |= !items.is_empty();
        }
    }
    is_left.then_some(own)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::types::Types;

    #[test]
    fn a_deletion_leaves_what_another_resource_owns() {
        let left = |kind: &str, own: Value, other: Value| {
            let [own, other] = [own, other].map(|one| serde_json::from_value(one).unwrap());
            let left = without(Types::all().get(kind).unwrap(), own, &other);
            left.map(|left| Value::Object(left.handle))
        };
        let queues = |id: &str, all: &[&str]| json!({ "id": id, "handle": { "Queues": all } });
        let policy = "AWS::SQS::QueuePolicy";
        assert_eq!(left(policy, queues("1", &["a"]), queues("2", &["a"])), None);
        assert_eq!(
            left(policy, queues("1", &["a", "b"]), queues("2", &["a"])),
            Some(json!({ "Queues": ["b"] }))
        );
        let stage = |api: &str| json!({ "id": "prod", "handle": { "RestApiId": api } });
        assert!(left("AWS::ApiGateway::Stage", stage("a"), stage("b")).is_some());
        assert!(left("AWS::ApiGateway::Stage", stage("a"), stage("a")).is_none());
        assert!(left("Custom::Thing", stage("a"), stage("a")).is_some());
    }
}
