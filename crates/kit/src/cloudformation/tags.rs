//! Tagging for all resource types. After each create or update, one shared step reconciles the
//! resource's tags.

use serde_json::{Value, json};

use super::resource_state::as_tags;
use super::{PhysicalResource, ResourceJob};
use crate::CallError;

/// The form of the tags in the operation that adds them.
#[derive(Clone, Copy, Debug)]
pub enum TagFormat {
    /// A list with `Key` and `Value`. The service's model converts it to a map if necessary.
    List,
    /// A map from key to value. It is used for services that may run on external servers, for which
    /// Hearth has no API model to convert a list.
    Map,
    /// A list with `TagKey` and `TagValue`.
    PrefixedList,
}

/// The operations that list, add and remove the tags of a service's resources.
#[derive(Clone, Copy, Debug)]
pub struct TagOperations {
    /// The service's signing name, as in SigV4 credential scopes.
    pub service: &'static str,
    pub list: &'static str,
    pub add: &'static str,
    pub remove: &'static str,
    /// The member that names the resource.
    pub member: &'static str,
    /// The value of the member `ResourceType`, if the operations have it.
    pub resource_type: Option<&'static str>,
    /// The form of the tags that are added.
    pub format: TagFormat,
    /// Whether the operation that creates a resource accepts its tags.
    pub is_set_by_creation: bool,
}

impl TagOperations {
    /// Returns the operations with the names that most services use.
    pub const fn standard(service: &'static str) -> Self {
        Self::listed_by(service, "ListTagsForResource", "ResourceArn")
    }

    /// Returns the standard tag operations, but with the given list operation and the given input
    /// member that names the resource.
    pub const fn listed_by(
        service: &'static str,
        list: &'static str,
        member: &'static str,
    ) -> Self {
        Self::named(service, [list, "TagResource", "UntagResource"], member)
    }

    /// Returns tag operations with custom names, in the order list, add, remove.
    pub const fn named(
        service: &'static str,
        names: [&'static str; 3],
        member: &'static str,
    ) -> Self {
        Self {
            service,
            list: names[0],
            add: names[1],
            remove: names[2],
            member,
            resource_type: None,
            format: TagFormat::List,
            is_set_by_creation: true,
        }
    }

    /// Returns the target for the resource with a name or an ARN.
    pub fn for_resource(self, resource: &str) -> TagTarget {
        let mut input = json!({ self.member: resource });
        if let Some(kind) = self.resource_type {
            input["ResourceType"] = kind.into();
        }
        TagTarget {
            operations: self,
            input,
        }
    }
}

/// The tag operations of one resource, with the input that names the resource.
#[derive(Clone, Debug)]
pub struct TagTarget {
    operations: TagOperations,
    input: Value,
}

impl TagTarget {
    /// Returns the tags as a map.
    pub(super) async fn read(&self, job: &ResourceJob<'_>) -> Result<Value, CallError> {
        let TagOperations { service, list, .. } = self.operations;
        let mut response = job.call(service, list, self.input.clone()).await?;
        response.retain(|name, _| ["TagList", "Tags", "tags"].contains(&name.as_str()));
        Ok(as_tags(
            response.values().next().unwrap_or(&Value::Null),
            true,
        ))
    }
}

/// Gives a resource the tags of the template and the stack, and removes the tags that were dropped
/// from those. Tags that others have added are kept.
///
/// # Errors
/// The service's errors.
pub async fn reconcile_tags(
    job: &ResourceJob<'_>,
    physical: &PhysicalResource,
) -> Result<(), CallError> {
    let kind = job.cx.platform.resource_types().get(job.kind);
    let Some(target) = kind.and_then(|kind| (kind.tags)(job, physical)) else {
        return Ok(());
    };
    let (operations, mut input) = (target.operations, target.input.clone());
    let desired = job.tags();
    if job.id() == physical.id {
        if !job.changed.contains("Tags") {
            return Ok(());
        }
        let current = target.read(job).await?;
        let keys = current.as_object().into_iter().flat_map(|tags| tags.keys());
        let is_stale = |key: &&String| {
            !desired.contains_key(*key) && !key.starts_with("aws:") && job.owns("Tags", key)
        };
        let stale: Vec<&String> = keys.filter(is_stale).collect();
        if !stale.is_empty() {
            let mut input = input.clone();
            input["TagKeys"] = json!(stale);
            job.call(operations.service, operations.remove, input)
                .await?;
        }
    } else if job.before.is_none() && operations.is_set_by_creation {
        return Ok(());
    }
    if !desired.is_empty() {
        let pair = |(key, value)| json!({ "TagKey": key, "TagValue": value });
        input["Tags"] = match operations.format {
            TagFormat::List => job.tag_list(),
            TagFormat::Map => job.tag_map(),
            TagFormat::PrefixedList => desired.iter().map(pair).collect(),
        };
        job.call(operations.service, operations.add, input).await?;
    }
    Ok(())
}
