//! The record that a stack keeps of a resource.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The placeholder digest of a property whose state in the service is not known. It never matches a
/// real digest, so the next update sets the property.
const UNKNOWN: &str = "?";
/// The key in a resource's handle that holds the id of an earlier resource whose settings this
/// resource has overwritten.
pub const PREDECESSOR: &str = "Predecessor";
/// The maximum number of consecutive failed updates that a record remembers.
const ATTEMPTS_MAX: usize = 4;

/// For each list property that others also add to, such as tags, the names of the entries that the
/// stack has set.
pub type SharedListEntries = BTreeMap<String, BTreeSet<String>>;

/// A physical resource, as it exists in its service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PhysicalResource {
    /// The value of `Ref`.
    pub id: String,
    /// The values of `Fn::GetAtt`.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub attributes: Map<String, Value>,
    /// The resource's handle: the input members, such as ids, that later calls to the service need.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub handle: Map<String, Value>,
    /// The digest of each property, to find changes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub digests: BTreeMap<String, String>,
    /// The entries that the stack has set in lists that others also add to, such as tags. `None` if
    /// they were not recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entries: Option<SharedListEntries>,
    /// The handles of the updates that have failed since the last complete one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attempts: Vec<Map<String, Value>>,
}

impl PhysicalResource {
    /// Returns an attribute as text.
    pub fn attribute(&self, name: &str) -> String {
        self.attributes
            .get(name)
            .map(super::text)
            .unwrap_or_default()
    }

    /// Records that the state of some properties is unknown, so that the next update sets them.
    pub fn invalidate(&mut self, properties: impl IntoIterator<Item = String>) {
        let unknown = properties.into_iter();
        self.digests
            .extend(unknown.map(|name| (name, UNKNOWN.to_owned())));
    }

    /// Records entries that an update is about to add.
    pub fn add_entries(&mut self, added: SharedListEntries) {
        if let Some(entries) = &mut self.entries {
            for (property, names) in added {
                entries.entry(property).or_default().extend(names);
            }
        }
    }

    /// Records the handle of an update that failed.
    pub fn add_attempt(&mut self, handle: Map<String, Value>) {
        if self.attempts.len() == ATTEMPTS_MAX {
            self.attempts.remove(0);
        }
        self.attempts.push(handle);
    }

    /// Returns the handle of the last complete change, then those of the failed updates.
    pub fn handles(&self) -> impl Iterator<Item = &Map<String, Value>> {
        std::iter::once(&self.handle).chain(&self.attempts)
    }
}
