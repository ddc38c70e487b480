//! API entities in AWS's response format: JSON objects with the members of the model.
//!
//! API Gateway has dozens of entity types, which clients create as a whole and update member by
//! member with patches. So they are stored as AWS returns them. Requests are served from typed
//! forms, which `frontend` builds from a deployment.

use std::ops::{Deref, DerefMut};

use hearth_aws_protocol::model::Output;
use hearth_kit::Context;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// An API entity, as a JSON object.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Entity(Map<String, Value>);

impl Deref for Entity {
    type Target = Map<String, Value>;
    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Entity {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl Output for Entity {
    const SHAPE: &'static str = "Entity";
}

/// Keeps the non-null members of a JSON object.
impl From<Value> for Entity {
    fn from(value: Value) -> Self {
        match value {
            Value::Object(mut members) => {
                members.retain(|_, value| !value.is_null());
                Self(members)
            }
            _ => Self::default(),
        }
    }
}

impl From<Entity> for Value {
    fn from(entity: Entity) -> Self {
        Self::Object(entity.0)
    }
}

impl Entity {
    /// Returns a string member.
    pub(crate) fn text(&self, member: &str) -> Option<&str> {
        self.0.get(member)?.as_str()
    }

    /// Whether a member is true.
    pub(crate) fn is(&self, member: &str) -> bool {
        self.0.get(member).and_then(Value::as_bool) == Some(true)
    }

    /// Sets a member. Null removes it.
    pub(crate) fn set(&mut self, member: &str, value: impl Into<Value>) {
        match value.into() {
            Value::Null => {
                self.0.remove(member);
            }
            value => {
                self.0.insert(member.to_owned(), value);
            }
        }
    }

    /// Returns only the named members.
    pub(crate) fn only(&self, members: &[&str]) -> Self {
        let chosen = self
            .0
            .iter()
            .filter(|(name, _)| members.contains(&name.as_str()));
        Self(
            chosen
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect(),
        )
    }

    /// Returns an object member, creating it if needed.
    pub(crate) fn map_mut(&mut self, member: &str) -> &mut Map<String, Value> {
        let value = self.0.entry(member).or_insert_with(|| json!({}));
        if !value.is_object() {
            *value = json!({});
        }
        match value {
            Value::Object(map) => map,
            _ => unreachable!("the value was converted to an object"),
        }
    }

    /// Returns a member that is an object.
    pub(crate) fn map(&self, member: &str) -> Option<&Map<String, Value>> {
        self.0.get(member)?.as_object()
    }

    /// Removes a member that is an empty object.
    pub(crate) fn drop_empty(&mut self, member: &str) {
        if self.map(member).is_some_and(Map::is_empty) {
            self.0.remove(member);
        }
    }

    /// Returns the entity with its tags, as AWS returns it from updates and reads.
    pub(crate) fn with_tags(
        mut self,
        tags: &std::collections::BTreeMap<String, String>,
        if_empty: bool,
    ) -> Self {
        if if_empty || !tags.is_empty() {
            self.set("tags", json!(tags));
        }
        self
    }
}

/// One page of a list.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct EntityPage {
    /// The entities on the page.
    pub(crate) items: Vec<Entity>,
    /// The token of the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) position: Option<String>,
}

impl Output for EntityPage {
    const SHAPE: &'static str = "Items";
}

/// The maximum page size: "The maximum number of returned results per page. The default value is 25
/// and the maximum value is 500."
/// <https://docs.aws.amazon.com/apigateway/latest/api/API_GetResources.html>
const PAGE_MAX: usize = 500;
const PAGE: usize = 25;

/// Returns the page size.
pub(crate) fn limit(request: Option<i32>) -> usize {
    let request = request.and_then(|request| usize::try_from(request).ok());
    request
        .filter(|request| *request > 0)
        .map_or(PAGE, |request| request.min(PAGE_MAX))
}

/// Returns a page of entities in key order. An invalid position token starts from the beginning.
pub(crate) fn page(
    all: impl IntoIterator<Item = (String, Entity)>,
    position: Option<&str>,
    requested_limit: Option<i32>,
) -> EntityPage {
    let limit = limit(requested_limit);
    let sorted = hearth_kit::page::SortedPage::new(position, false, limit);
    let sorted = sorted.or_else(|| hearth_kit::page::SortedPage::new(None, false, limit));
    let Some(mut sorted) = sorted else {
        return EntityPage::default();
    };
    for (key, item) in all {
        sorted.push(key, item);
    }
    let (items, position) = sorted.finish();
    EntityPage { items, position }
}

/// Returns a random id of lowercase letters and digits, like AWS's ids.
pub(crate) fn new_id(cx: &Context, length: usize) -> String {
    const LETTERS: &[u8; 36] = b"abcdefghijklmnopqrstuvwxyz0123456789";
    let mut id = String::new();
    while id.len() < length {
        let mut bytes = [0; 16];
        cx.platform.fill_random(&mut bytes);
        // Discard bytes of 252 and above to avoid modulo bias, because 252 is the largest multiple
        // of 36 that fits in a byte.
        let fair = bytes.iter().filter(|byte| **byte < 252);
        let letters = fair.map(|byte| char::from(LETTERS[usize::from(byte % 36)]));
        id.extend(letters.take(length - id.len()));
    }
    id
}

/// Returns the current time in whole seconds, the precision of AWS's API timestamps.
pub(crate) fn now(cx: &Context) -> Value {
    (cx.platform.unix_ms() / 1_000).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_have_25_items_unless_a_client_requests_another_number() {
        let all = || (0..60).map(|n| (format!("{n:02}"), Entity::from(json!({ "n": n }))));
        let first = page(all(), None, None);
        assert_eq!(first.items.len(), 25);
        let second = page(all(), first.position.as_deref(), Some(500));
        assert_eq!((second.items.len(), second.position), (35, None));
        assert_eq!(second.items[0]["n"], 25);
        assert_eq!(page(all(), Some("?"), Some(0)).items.len(), 25);
    }
}
