//! Changes of single resources, as the Cloud Control API requests them. Each change runs as an
//! operation on a hidden stack with one resource, so it is as durable as any other stack operation.
//! Only this module can see these stacks.

use std::collections::BTreeMap;

pub use hearth_kit::cloudformation::{ResourceState, Schema};
use hearth_kit::{CallError, Context, Error, NewDocument, StoredDocument as Document, page, uuid};
use serde_json::{Map, Value, json};

use crate::definition::{DefinitionInput, prepare};
use crate::documents::{
    CloudControlRequest, DeletedStack, Event, OperationKind, PhysicalResource, Resource, Stack,
    StackSettings, StackTimestamps,
};
use crate::import::importable;
use crate::record::split_reason;
use crate::run::OperationRun;
use crate::stacks::{check_role, operation};
use crate::steps::OperationPhase;
use crate::text::StoredText;

/// The prefix of the stack names. Generated resource names start with it too.
const PREFIX: &str = "cloudcontrol";
/// "Resource operation requests expire after 7 days."
const REQUEST_RETENTION_MS: u64 = 7 * 24 * 3_600_000;
/// Deleted stacks are shown for 90 days.
const STACK_RETENTION_MS: u64 = 90 * 24 * 3_600_000;
/// The most deleted stacks that an account keeps, and the most completed requests. No API removes
/// them, so they must not fill its share of the store. The limit is Hearth's own.
const RETAINED_MAX: usize = 1_000;
/// The time for which clients can read an outcome, however many newer ones there are.
const RETENTION_MIN_MS: u64 = 3_600_000;
/// The number of documents deleted per transaction.
const AT_ONCE: usize = 50;

/// The change that a Cloud Control API request applies to one resource.
#[derive(Clone, Debug)]
pub enum Change {
    /// Creates a resource with these properties.
    Create(Map<String, Value>),
    /// Updates a previously read resource to these properties.
    Update(ResourceState, Map<String, Value>),
    /// Deletes a previously read resource.
    Delete(ResourceState),
}

impl Change {
    /// Sorts all properties, so that the digest of a request does not depend on their order.
    fn sort(&mut self) {
        let sort = |members: &mut Map<String, Value>| {
            members.sort_keys();
            members.values_mut().for_each(Value::sort_all_objects);
        };
        match self {
            Self::Create(properties) => sort(properties),
            Self::Update(found, properties) => {
                sort(&mut found.properties);
                sort(properties);
            }
            Self::Delete(found) => sort(&mut found.properties),
        }
    }
}

/// The progress of a change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestProgress {
    /// The id of the request.
    pub token: String,
    /// The type of the resource.
    pub kind: String,
    /// The identifier of the resource, if it is known already.
    pub identifier: Option<String>,
    /// `CREATE`, `UPDATE` or `DELETE`.
    pub action: &'static str,
    /// The status of the request, such as `IN_PROGRESS`.
    pub status: &'static str,
    /// The time of the request in milliseconds since 1970.
    pub started_ms: u64,
    /// The message and the code of a failure.
    pub failure: Option<(String, String)>,
}

/// Why a request is rejected.
#[derive(Debug)]
pub enum RequestRejection {
    /// The request's token was already used for a different request.
    TokenConflict,
    /// Any other error, such as invalid properties.
    Other(Error),
}

impl From<Error> for RequestRejection {
    fn from(error: Error) -> Self {
        Self::Other(error)
    }
}

/// Returns the context of a role, or that of the caller.
///
/// # Errors
/// The role does not trust CloudFormation.
pub fn role_or_caller_context(cx: &Context, role: Option<&String>) -> Result<Context, Error> {
    check_role(cx, role)?;
    match role {
        Some(role) => {
            let assumed = cx.assume_role(role, crate::access::PRINCIPAL, "");
            assumed.map_err(|failure| Error::access_denied(failure.message))
        }
        None => Ok(cx.via("cloudformation")),
    }
}

/// Returns whether Hearth supports a resource type, and the type's schema if its resources can be
/// read. Only readable types can be changed without a stack.
pub fn lookup_type(cx: &Context, kind: &str) -> (bool, Option<&'static Schema>) {
    let schema = importable(cx, kind).map(|kind| &kind.schema);
    (cx.platform.resource_types().get(kind).is_some(), schema)
}

/// Reads a resource. `identifier` has the properties of its identifier.
///
/// # Errors
/// The errors of the resource's service. A missing resource is `None`.
pub async fn read(
    cx: &Context,
    kind: &str,
    identifier: &Map<String, Value>,
) -> Result<Option<ResourceState>, CallError> {
    match importable(cx, kind) {
        Some(kind) => kind.read(cx, identifier).await,
        None => Ok(None),
    }
}

/// Lists the resources of a type with some of their properties, and the token of the next page.
/// `model` has the properties that locate them.
///
/// # Errors
/// The errors of the resources' service.
pub async fn list(
    cx: &Context,
    kind: &str,
    model: &Map<String, Value>,
    token: Option<&str>,
) -> Result<(Vec<Map<String, Value>>, Option<String>), CallError> {
    match importable(cx, kind) {
        Some(of) => of.list(cx, model, token).await,
        None => Ok((Vec::new(), None)),
    }
}

/// Whether changing a property requires replacing the resource.
pub fn requires_replacement(cx: &Context, kind: &str, property: &str) -> bool {
    let fixed = cx.platform.resource_types().get(kind);
    fixed.is_some_and(|kind| kind.is_replaced_by(property))
}

/// Starts a change. `token` is the caller's own id of the request, and a repeated request has the
/// same one.
///
/// # Errors
/// The properties are invalid, or the controllers do not respond.
pub async fn begin(
    cx: &Context,
    kind: &str,
    mut change: Change,
    role: Option<String>,
    token: Option<String>,
) -> Result<RequestProgress, RequestRejection> {
    change.sort();
    let digest = uuid::from_text(&format!("{kind} {change:?}"));
    let unique = match &token {
        Some(token) => uuid::from_text(&format!("{} {token}", cx.account())),
        None => cx.uuid(),
    };
    let (action, found, properties) = match change {
        Change::Create(properties) => (OperationKind::Create, None, properties),
        Change::Update(found, properties) => (OperationKind::Update, Some(found), properties),
        Change::Delete(found) => (OperationKind::Delete, Some(found), Map::new()),
    };
    let known = found.as_ref().zip(schema(cx, kind));
    let identifier = known.map(|(found, schema)| schema.identifier(&found.properties));
    let request = CloudControlRequest {
        kind: kind.to_owned(),
        action,
        identifier: identifier.unwrap_or_default(),
        digest,
        ..CloudControlRequest::default()
    };
    if let Some(known) = stack(cx, &unique).await? {
        let known_digest = known.request.as_ref().map(|one| &one.digest);
        return if known_digest == Some(&request.digest) {
            Ok(shown(&known))
        } else {
            Err(RequestRejection::TokenConflict)
        };
    }
    let noun = kind.rsplit("::").next().unwrap_or_default();
    let mut stack = new_stack(cx, &unique, role, request);
    let mut running = operation(cx, action, token);
    let mut plan = cx.plan();
    if let Some(found) = found {
        let before = writable(cx, kind, found.properties);
        let of_type = cx.platform.resource_types().get(kind);
        let digests = of_type.map(|kind| kind.digests(&before, &BTreeMap::new()));
        let resource = Resource {
            kind: kind.to_owned(),
            status: "CREATE_COMPLETE".to_owned(),
            token: cx.uuid(),
            physical: Some(PhysicalResource {
                digests: digests.unwrap_or_default(),
                ..found.physical
            }),
            ..Resource::default()
        };
        plan.write(NewDocument::new(&format!("{unique}/{noun}"), &resource))?;
        if action == OperationKind::Update {
            stack.current = template(cx, kind, noun, before, &unique).await?;
        }
    }
    if action != OperationKind::Delete {
        let after = writable(cx, kind, properties);
        running.target = template(cx, kind, noun, after, &unique).await?;
    }
    crate::steps::in_progress_status(&running, OperationPhase::Bring).clone_into(&mut stack.status);
    stack.operation = Some(running);
    plan.create(NewDocument::new(&stack.name, &stack))?;
    if cx.commit(plan).await? {
        Ok(shown(&stack))
    } else {
        Err(RequestRejection::Other(hearth_kit::too_many_writers()))
    }
}

/// Builds the stack that represents a request.
fn new_stack(
    cx: &Context,
    unique: &str,
    role: Option<String>,
    request: CloudControlRequest,
) -> Stack {
    Stack {
        id: cx.arn("cloudformation", &format!("request/{PREFIX}/{unique}")),
        name: format!("{PREFIX}/{unique}"),
        times: StackTimestamps {
            created_ms: cx.platform.unix_ms(),
            ..StackTimestamps::default()
        },
        settings: StackSettings {
            role_arn: role,
            origin: cx.request.origin.clone(),
            ..StackSettings::default()
        },
        request: Some(request),
        ..Stack::default()
    }
}

/// Returns the schema of a type.
pub(crate) fn schema(cx: &Context, kind: &str) -> Option<&'static Schema> {
    let kind = cx.platform.resource_types().get(kind);
    kind.map(|kind| &kind.schema)
}

/// Removes the read-only properties, which a template must not set.
fn writable(cx: &Context, kind: &str, mut properties: Map<String, Value>) -> Map<String, Value> {
    if let Some(schema) = schema(cx, kind) {
        properties.retain(|name, _| !Schema::lists(&schema.read_only, name));
    }
    properties
}

/// Stores the template of a stack with one resource.
async fn template(
    cx: &Context,
    kind: &str,
    noun: &str,
    properties: Map<String, Value>,
    unique: &str,
) -> Result<crate::documents::StackDefinition, Error> {
    let template = json!({ "Resources": { noun: { "Type": kind, "Properties": properties } } });
    let request = DefinitionInput {
        body: Some(template.to_string()),
        tags: Some(Vec::new()),
        capabilities: vec!["CAPABILITY_NAMED_IAM".to_owned()],
        ..DefinitionInput::default()
    };
    prepare(cx, request, None).await?.store(cx, unique).await
}

/// Returns the identifier of the resource that an operation created.
pub(crate) fn identifier(run: &OperationRun<'_>) -> String {
    let Some(request) = &run.stack.request else {
        return String::new();
    };
    let resources = run.resources();
    let created = resources
        .values()
        .next()
        .and_then(|one| one.physical.as_ref());
    let Some((created, schema)) = created.zip(schema(run.cx, &request.kind)) else {
        return request.identifier.clone();
    };
    let declared = run.template.resources().next();
    let declared = declared
        .and_then(|one| one.properties().as_object())
        .cloned();
    // Use the physical id for identifier properties that the template does not set.
    let own = schema
        .identifier
        .iter()
        .map(|name| (name.clone(), created.id.as_str().into()));
    let mut properties: Map<String, Value> = own.collect();
    properties.extend(declared.unwrap_or_default());
    properties.extend(created.attributes.clone());
    schema.identifier(&properties)
}

/// Returns the stack of a request.
async fn stack(cx: &Context, token: &str) -> Result<Option<Stack>, Error> {
    let running = cx.get::<Stack>(&format!("{PREFIX}/{token}")).await?;
    let found = match running {
        Some(found) => Some(found.value),
        None => cx
            .get::<DeletedStack>(token)
            .await?
            .map(|found| found.value.0),
    };
    Ok(found.filter(|stack| stack.request.is_some()))
}

fn shown(stack: &Stack) -> RequestProgress {
    let request = stack.request.clone().unwrap_or_default();
    let is_complete = stack.status.ends_with("COMPLETE") && request.failure.is_none();
    let status = match (stack.is_busy(), request.is_cancelled) {
        (true, true) => "CANCEL_IN_PROGRESS",
        (true, false) => "IN_PROGRESS",
        _ if is_complete => "SUCCESS",
        (false, true) => "CANCEL_COMPLETE",
        (false, false) => "FAILED",
    };
    let failure = request.failure.as_deref().map(|reason| {
        let (message, code) = split_reason(reason);
        (message.to_owned(), code.to_owned())
    });
    RequestProgress {
        token: stack.unique().to_owned(),
        kind: request.kind,
        identifier: Some(request.identifier).filter(|identifier| !identifier.is_empty()),
        action: match request.action {
            OperationKind::Create => "CREATE",
            OperationKind::Update => "UPDATE",
            OperationKind::Delete => "DELETE",
        },
        status,
        started_ms: stack.times.created_ms,
        failure: failure.filter(|_| status == "FAILED"),
    }
}

/// Returns the progress of a request, or `None` if there is none with this id.
///
/// # Errors
/// The controllers do not respond.
pub async fn progress(cx: &Context, token: &str) -> Result<Option<RequestProgress>, Error> {
    Ok(stack(cx, token).await?.as_ref().map(shown))
}

/// Returns a page of the matching requests, newest first. Returns `None` if the token does not
/// belong to this list.
///
/// # Errors
/// The controllers do not respond.
pub async fn requests(
    cx: &Context,
    token: Option<&str>,
    limit: usize,
    is_selected: impl Fn(&RequestProgress) -> bool + Send + Sync,
) -> Result<Option<(Vec<RequestProgress>, Option<String>)>, Error> {
    let Some(mut page) = page::SortedPage::new(token, true, limit) else {
        return Ok(None);
    };
    let mut take = |stack: &Stack| {
        let progress = stack.request.is_some().then(|| shown(stack));
        if let Some(progress) = progress.filter(&is_selected) {
            let key = format!("{:020}{}", progress.started_ms, progress.token);
            page.push(key, progress);
        }
    };
    let prefix = format!("{PREFIX}/");
    cx.each(&prefix, |found: Document<Stack>| take(&found.value))
        .await?;
    cx.each("", |found: Document<DeletedStack>| take(&found.value.0))
        .await?;
    Ok(Some(page.finish()))
}

/// Cancels a request that is not complete yet. Returns its progress.
///
/// # Errors
/// The controllers do not respond.
pub async fn cancel(cx: &Context, token: &str) -> Result<Option<RequestProgress>, Error> {
    let name = format!("{PREFIX}/{token}");
    cx.update::<Stack, _>(&name, |found| {
        if let (Some(operation), Some(request)) =
            (&mut found.value.operation, &mut found.value.request)
        {
            (operation.is_cancelled, request.is_cancelled) = (true, true);
        }
        Ok(())
    })
    .await?;
    progress(cx, token).await
}

/// Deletes what is left of old requests and of stacks that were deleted long ago.
///
/// # Errors
/// The controllers do not respond.
pub(crate) async fn delete_expired(cx: &Context) -> Result<(), Error> {
    let now = cx.platform.unix_ms();
    let (mut stacks, mut requests) = (Vec::new(), Vec::new());
    cx.each("", |found: Document<DeletedStack>| {
        let stack = found.value.0;
        let ages = if stack.request.is_some() {
            &mut requests
        } else {
            &mut stacks
        };
        let ended_ms = stack.times.deleted_ms.unwrap_or(stack.times.created_ms);
        ages.push((now.saturating_sub(ended_ms), found.name));
    })
    .await?;
    let mut old = expired(stacks, STACK_RETENTION_MS);
    old.extend(expired(requests, REQUEST_RETENTION_MS));
    for unique in old {
        StoredText::delete_unused(cx, &unique, &[]).await?;
        let mut events = Vec::new();
        cx.each(&format!("{unique}/"), |found: Document<Event>| {
            events.push(found.name)
        })
        .await?;
        for some in events.chunks(AT_ONCE) {
            let mut plan = cx.plan();
            some.iter().for_each(|name| plan.remove::<Event>(name));
            cx.commit(plan).await?;
        }
        let mut plan = cx.plan();
        plan.remove::<DeletedStack>(&unique);
        cx.commit(plan).await?;
    }
    Ok(())
}

/// Returns the names that are too old or too many. Each comes with its age in milliseconds.
fn expired(mut ages: Vec<(u64, String)>, retention_ms: u64) -> Vec<String> {
    ages.sort_unstable();
    let within = |max_ms| ages.partition_point(|(age_ms, _)| *age_ms <= max_ms);
    let retained = within(retention_ms)
        .min(RETAINED_MAX)
        .max(within(RETENTION_MIN_MS));
    ages.drain(retained..).map(|(_, name)| name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_and_surplus_stacks_expire_but_recent_ones_never() {
        let expire = |newest_ms: u64, count: u64| {
            let ages = (0..count).rev().map(|n| (newest_ms + n, n.to_string()));
            expired(ages.collect(), STACK_RETENTION_MS)
        };
        assert_eq!(expire(STACK_RETENTION_MS, 2), ["1"]);
        assert_eq!(expire(RETENTION_MIN_MS, 1_002), ["1000", "1001"]);
        assert!(expire(0, 1_002).is_empty());
    }
}
