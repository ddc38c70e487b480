//! The condition keys of a request: its tags, the input members that policies can test, and the
//! tags of its resources.
//!
//! [`Service::authorize`](crate::Service::authorize) adds them to every authorization query that a
//! service makes. Reading a resource's tags may need IO, so they are first treated as unknown,
//! which never grants access. They are read only if the request is then denied.

use std::collections::BTreeMap;

use hearth_aws_protocol::model::Operation;
use hearth_aws_protocol::shape::Shape;
use hearth_core::Arn;
use hearth_core::policy::{KNOWN, RESOURCE_TAGS, needs_resource};
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Map, Value};

use crate::authority::ConditionContext;
use crate::{AccessQuery, Context, Error, PermissionEvaluator, Permissions};

/// The tags of a resource, by key.
pub type Tags = BTreeMap<String, String>;

/// A service's condition keys in lower case, each with the path of the input member that supplies
/// its values: `("lambda:subnetids", "VpcConfig.SubnetIds")`. A path through a list applies to all
/// its items.
///
/// For an operation without that member, the key is unknown. An empty path declares that the key is
/// absent unless the service's own authorization sets it.
pub type ConditionKeys = &'static [(&'static str, &'static str)];

/// The members with the tags that a request sets or removes.
const TAG_MEMBERS: [&str; 6] = [
    "Tags",
    "tags",
    "TagKeys",
    "tagKeys",
    "UserPoolTags",
    "TagSpecifications.Tags",
];
/// The maximum number of resources per request whose tags are read. It leaves room for
/// `DeleteAlarms`, which can name 100 alarms.
const RESOURCES_MAX: usize = 128;

/// The maximum number of policy evaluations for one request. The limit is needed because a request
/// is authorized before the lengths of its lists are validated.
const QUESTIONS_MAX: usize = 10_000;

/// The maximum number of values of one input member that are added to a condition key. Dropping the
/// rest is safe, because every policy denies a request with this many values as oversized.
const VALUES_MAX: usize = 10_000;

/// Returns the values at a path of members, at most [`VALUES_MAX`].
fn values_at<'a>(members: &'a Map<String, Value>, path: &str) -> Vec<&'a Value> {
    let (first, rest) = path.split_once('.').unwrap_or((path, ""));
    let values = match members.get(first) {
        None => &[],
        Some(Value::Array(items)) => items.as_slice(),
        Some(one) => std::slice::from_ref(one),
    };
    if rest.is_empty() {
        return values.iter().take(VALUES_MAX).collect();
    }
    let inner = values.iter().filter_map(Value::as_object);
    inner
        .flat_map(|inner| values_at(inner, rest))
        .take(VALUES_MAX)
        .collect()
}

/// Returns the condition keys that the input of an operation sets.
fn request_keys(
    table: ConditionKeys,
    operation: &Operation,
    input: &Map<String, Value>,
) -> ConditionContext {
    let mut condition_keys = ConditionContext::default();
    let members = operation.input.map(Shape::members).unwrap_or_default();
    for &(key, path) in table {
        let first = path.split('.').next();
        if path.is_empty() || members.iter().any(|member| Some(member.name) == first) {
            condition_keys.declare(key);
        }
        for value in values_at(input, path) {
            match value {
                Value::String(text) => condition_keys.add(key, text.clone()),
                Value::Bool(_) | Value::Number(_) => condition_keys.add(key, value.to_string()),
                Value::Null | Value::Array(_) | Value::Object(_) => {}
            }
        }
    }
    condition_keys.declare("aws:requesttag/");
    condition_keys.declare("aws:tagkeys");
    for path in TAG_MEMBERS {
        let is_map = input.get(path).is_some_and(Value::is_object);
        for tags in values_at(input, path) {
            add_request_tags(&mut condition_keys, tags, is_map);
        }
    }
    condition_keys
}

/// Adds the condition keys for a request's tags. `tags` is a map of tags, one tag with a key and a
/// value, or the key of a tag to remove.
fn add_request_tags(condition_keys: &mut ConditionContext, tags: &Value, is_map: bool) {
    let text = |names: [&str; 3]| names.iter().find_map(|name| tags.get(name)?.as_str());
    match tags {
        Value::String(key) => condition_keys.add("aws:tagkeys", key.clone()),
        Value::Object(map) if is_map => {
            for (key, value) in map.iter().take(VALUES_MAX) {
                condition_keys.add_request_tag(key, value.as_str().unwrap_or_default());
            }
        }
        _ => condition_keys.add_request_tag(
            text(["Key", "TagKey", "key"]).unwrap_or_default(),
            text(["Value", "TagValue", "value"]).unwrap_or_default(),
        ),
    }
}

/// Whether a request sets tags on the resource that it creates.
pub(crate) fn has_tags(input: &Map<String, Value>) -> bool {
    let mut all = TAG_MEMBERS.iter().flat_map(|path| values_at(input, path));
    all.any(|tags| tags.as_object().is_some_and(|tags| !tags.is_empty()))
}

/// A caller's permissions with the condition keys of one request.
pub(crate) struct RequestPermissions {
    caller: Permissions,
    /// The service that the request is for. The request's condition keys apply only to this
    /// service's actions.
    service: &'static str,
    keys: ConditionContext,
    resources: Mutex<ResourceTags>,
}

#[derive(Default)]
struct ResourceTags {
    /// For each resource whose tags were read, the condition keys for those tags.
    loaded: BTreeMap<String, ConditionContext>,
    /// The resource of the last authorization query that was denied while the resource's tags were
    /// unknown.
    requested: Option<String>,
    /// The number of authorization queries so far.
    questions: usize,
}

impl RequestPermissions {
    /// Wraps a caller's permissions so that they also evaluate resource tags. No condition keys
    /// from a request's input are added.
    pub(crate) fn new(caller: Permissions) -> Self {
        Self {
            caller,
            service: "",
            keys: ConditionContext::default(),
            resources: Mutex::default(),
        }
    }

    /// Adds the condition keys from an operation's input.
    pub(crate) fn with_input(
        mut self,
        service: &'static str,
        table: ConditionKeys,
        operation: &Operation,
        input: &Map<String, Value>,
    ) -> Self {
        self.service = service;
        self.keys = request_keys(table, operation, input);
        self
    }

    fn resources(&self) -> MutexGuard<'_, ResourceTags> {
        self.resources.lock()
    }

    /// Reads the resource tags that were unknown in the last denied authorization query. Returns
    /// whether the authorization should be retried.
    pub(crate) async fn load_tags(&self, cx: &Context) -> Result<bool, Error> {
        let requested = self.resources().requested.take();
        let Some(resource) = requested.filter(|_| self.resources().loaded.len() < RESOURCES_MAX)
        else {
            return Ok(false);
        };
        let mut condition_keys = ConditionContext::default();
        if let Some(arn) = Arn::parse(&resource) {
            let owner = arn.owner().unwrap_or_else(|| cx.account().clone());
            if let Some(tags) = cx.platform.tags(&cx.in_account(&owner), arn).await? {
                condition_keys.add_resource_tags(arn.service, &tags);
            }
        }
        self.resources().loaded.insert(resource, condition_keys);
        Ok(true)
    }

    fn evaluate<T>(
        &self,
        question: &AccessQuery<'_>,
        query: impl FnOnce(&AccessQuery<'_>) -> T,
        is_allowed: impl FnOnce(&T) -> bool,
    ) -> T {
        let mut resources = self.resources();
        resources.questions += 1;
        let mut context = question.context.to_vec();
        if question.action.split(':').next() == Some(self.service) {
            context.extend(self.keys.iter());
        }
        let tags = resources.loaded.get(question.resource);
        context.extend(tags.into_iter().flat_map(ConditionContext::iter));
        if question.resource == "*" && !needs_resource(question.action) {
            context.push((KNOWN, RESOURCE_TAGS));
        }
        let lacks_tags = tags.is_none() && !context.contains(&(KNOWN, RESOURCE_TAGS));
        let result = query(&AccessQuery {
            context: &context,
            ..*question
        });
        if lacks_tags && !is_allowed(&result) {
            resources.requested = Some(question.resource.to_owned());
        }
        result
    }
}

impl PermissionEvaluator for RequestPermissions {
    fn check(&self, question: &AccessQuery<'_>) -> Result<(), Error> {
        if self.resources().questions >= QUESTIONS_MAX {
            return Err(Error::validation("The request names too many resources."));
        }
        self.evaluate(
            question,
            |full| self.caller.check_access(full),
            Result::is_ok,
        )
    }

    fn resource_policy_allows(&self, question: &AccessQuery<'_>) -> bool {
        self.evaluate(
            question,
            |full| self.caller.resource_policy_allows(full),
            |is_allowed| *is_allowed,
        )
    }
}

impl Context {
    /// Checks a permission that a handler needs in addition to the one for its operation. Unlike
    /// [`Permissions::check_access`], this reads the resource's tags if policies need them.
    ///
    /// # Errors
    /// The policies do not allow the action, or the tags cannot be read.
    pub async fn authorize(&self, question: &AccessQuery<'_>) -> Result<(), Error> {
        let permissions = RequestPermissions::new(self.permissions.clone());
        let checked = permissions.check(question);
        if checked.is_err() && permissions.load_tags(self).await? {
            permissions.check(question)
        } else {
            checked
        }
    }

    /// Returns the tags of a document, for [`Service::with_resource_tags`](crate::Service::with_resource_tags).
    /// A missing document has no tags.
    pub async fn tags<T: crate::DocumentType>(&self, name: &str) -> Result<Option<Tags>, Error> {
        let found = self.get::<T>(name).await?;
        Ok(Some(found.map(|found| found.tags).unwrap_or_default()))
    }
}
