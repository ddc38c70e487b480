//! Records the progress of a stack operation. Each status change of a resource is stored together
//! with a stack event.

use std::sync::atomic::Ordering;

use hearth_kit::cloudformation::ResourceType;
use hearth_kit::{CallError, Context, Error, NewDocument};
use serde_json::{Map, Value};

use crate::documents::{Event, PhysicalResource, Resource};
use crate::functions::text;
use crate::run::{OperationRun, PendingChange};
use crate::steps::ResourceAction;
use crate::{events, notices, ownership};

/// The longest property that is kept as an attribute. The limit is Hearth's own.
const ATTRIBUTE_MAX_BYTES: usize = 256;
/// The maximum length of a stored failure message. The limit is Hearth's own: services may quote
/// whole inputs, and a document that is too long would keep the operation from completing.
const REASON_MAX_BYTES: usize = 4_096;
/// The fixed text that precedes the error message in a failure reason. `CODE` precedes the error
/// code.
const RETURNED: &str = "Resource handler returned message: ";
const CODE: &str = "HandlerErrorCode: ";

/// Returns the resource handler error code for a failure. Source:
/// <https://docs.aws.amazon.com/cloudformation-cli/latest/userguide/resource-type-test-contract-errors.html>
fn handler_code(failure: &CallError) -> &'static str {
    let has = |part: &str| failure.code.contains(part);
    match failure.status {
        _ if has("AlreadyExists") || has("AlreadyOwnedByYou") => "AlreadyExists",
        _ if has("Conflict") || has("InUse") => "ResourceConflict",
        _ if failure.is_not_found() => "NotFound",
        _ if has("AccessDenied") || has("Unauthorized") => "AccessDenied",
        _ if has("Throttl") || has("TooManyRequests") => "Throttling",
        _ if has("LimitExceeded") => "ServiceLimitExceeded",
        _ if has("NotStabilized") => "NotStabilized",
        500.. => "ServiceInternalError",
        403 => "AccessDenied",
        _ => "InvalidRequest",
    }
}

/// Truncates a failure message to the stored length.
pub(crate) fn truncate_reason(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(REASON_MAX_BYTES));
    text
}

/// Returns the message and the code of a reason.
pub(crate) fn split_reason(reason: &str) -> (&str, &str) {
    let whole = (reason, "GeneralServiceException");
    let parts = reason.strip_prefix(RETURNED).and_then(|rest| {
        let (message, code) = rest.rsplit_once(CODE)?;
        let (message, _) = message.rsplit_once(" (RequestToken: ")?;
        Some((message.trim_matches('"'), code.trim_end_matches(')')))
    });
    parts.unwrap_or(whole)
}

/// Adds the short properties of a resource to its attributes, since `Fn::GetAtt` can read both.
fn with_properties(
    mut created: PhysicalResource,
    properties: &Map<String, Value>,
) -> PhysicalResource {
    for (name, value) in properties {
        let provided = text(value);
        let is_short =
            !value.is_object() && !value.is_array() && provided.len() <= ATTRIBUTE_MAX_BYTES;
        // Keep the attribute that the resource type itself reported, instead of overwriting it with
        // a property that has an unresolved dynamic reference.
        let is_reported = created.attributes.contains_key(name) && provided.contains("{{resolve:");
        if is_short && !is_reported {
            created.attributes.insert(name.clone(), value.clone());
        }
    }
    created
}

impl OperationRun<'_> {
    /// Returns a context that records in a journal everything that a resource's change creates. If
    /// the gateway dies, another gateway can delete those things and start over. The
    /// `AWS::CloudFormation::*` types are not undone this way, because they handle interruptions
    /// themselves.
    pub(crate) async fn journaling(
        &self,
        name: &str,
        kind: &ResourceType,
        is_interrupted: bool,
    ) -> Result<Context, Error> {
        let phase = if self.operation.is_rollback {
            "back"
        } else {
            "on"
        };
        let journal = format!("{}/{name}/{phase}", self.stack.unique());
        let is_own = kind.name.starts_with("AWS::CloudFormation::");
        if is_interrupted && !is_own {
            self.cx.undo(&journal).await?;
        }
        Ok(Context {
            journal: (!is_own).then(|| journal.into()),
            ..self.cx.clone()
        })
    }

    /// Records a physical resource that was created or updated.
    pub(crate) async fn complete(
        &self,
        change: PendingChange,
        verb: &str,
        mut physical: PhysicalResource,
    ) -> Result<(), Error> {
        let (name, kind, mut resource) = (&change.name, change.kind, change.resource);
        // A custom resource's attributes come only from its function.
        if !kind.handlers.attributes.contains(&"*") {
            if let ResourceAction::Update(changed) = &change.planned_action {
                let is_removed =
                    |name: &String| changed.contains(name) && !change.properties.contains_key(name);
                let attributes = &mut physical.attributes;
                attributes.retain(|name, _| {
                    !is_removed(name) || kind.handlers.attributes.contains(&&**name)
                });
            }
            physical = with_properties(physical, &change.properties);
        }
        physical.digests = change.digests;
        physical.entries = Some(ownership::entries(
            &change.properties,
            &self.stack_info.tags,
        ));
        physical.attempts.clear();
        self.invalidate_predecessors(name, kind, &physical).await?;
        // Both the planned action and the id are needed to detect a replacement, because an update
        // may return a different physical resource, and a replacement may keep the same id.
        let is_replacement = change.planned_action == ResourceAction::Replace && !kind.is_custom();
        let before = resource.physical.take();
        if let Some(before) = before.filter(|one| is_replacement || one.id != physical.id)
            && ownership::without(kind, before.clone(), &physical).is_some()
        {
            resource.replaced = Some(before);
        }
        (resource.physical, resource.drift) = (Some(physical), None);
        if verb == "CREATE" {
            let started = Some("Resource creation Initiated".to_owned());
            self.event(name, &resource, "CREATE_IN_PROGRESS", started)
                .await?;
        }
        self.store(
            name,
            &mut resource,
            &format!("{verb}_COMPLETE"),
            crate::compatibility::warning(
                self.cx.platform.resource_types(),
                kind,
                &change.properties,
            ),
        )
        .await
    }

    /// Marks as outdated the resources that are leaving the stack and that the `new` physical
    /// resource has overwritten, so that a rollback applies their properties again.
    async fn invalidate_predecessors(
        &self,
        name: &str,
        kind: &ResourceType,
        new: &PhysicalResource,
    ) -> Result<(), Error> {
        let is_overwritten = |(other, resource): &(&String, &Resource)| {
            let is_shared = |old: &PhysicalResource| {
                let predecessor = new.handle.get(hearth_kit::cloudformation::PREDECESSOR);
                predecessor.is_some_and(|id| *id == old.id)
                    || ownership::without(kind, old.clone(), new).is_none_or(|left| left != *old)
            };
            *other != name
                && resource.kind == kind.name
                && self.template.resource(other).is_none()
                && resource.physical.as_ref().is_some_and(is_shared)
        };
        let overwritten: Vec<(String, Resource)> = {
            let resources = self.resources();
            let found = resources.iter().filter(is_overwritten);
            found
                .map(|(name, one)| (name.clone(), one.clone()))
                .collect()
        };
        for (other, mut resource) in overwritten {
            if let Some(old) = &mut resource.physical {
                let changed = kind.changed(&old.digests, &new.digests).into_iter();
                old.invalidate(changed.filter(|name| !kind.is_replaced_by(name)));
            }
            self.store_without_event(&other, resource).await?;
        }
        Ok(())
    }

    /// Stores a resource with a new status, and the event about it.
    pub(crate) async fn store(
        &self,
        name: &str,
        resource: &mut Resource,
        status: &str,
        reason: Option<String>,
    ) -> Result<(), Error> {
        resource.status = status.to_owned();
        resource.reason.clone_from(&reason);
        resource.changed_ms = self.cx.platform.unix_ms();
        let document = format!("{}/{name}", self.stack.unique());
        let event = self.build_event(name, resource, status, reason);
        let mut plan = self.cx.plan();
        plan.write(NewDocument::new(&document, resource))?;
        plan.write(NewDocument::new(&self.event_name(), &event))?;
        self.cx.commit(plan).await?;
        notices::publish_event(self.cx, self.stack, &event).await;
        self.resources().insert(name.to_owned(), resource.clone());
        Ok(())
    }

    /// Formats a failure reason as AWS does.
    pub(crate) fn reason(&self, failure: &CallError) -> String {
        // Some of AWS's errors have only a code.
        let message = match failure.message.as_str() {
            "" => &failure.code,
            _ => &failure.message,
        };
        let (message, code) = (truncate_reason(message.clone()), handler_code(failure));
        let id = &self.operation.id;
        format!("{RETURNED}\"{message}\" (RequestToken: {id}, {CODE}{code})")
    }

    /// Records that a resource's change cannot even be started.
    pub(crate) async fn record_rejection(&self, name: &str, reason: &str) -> Result<(), Error> {
        let mut resource = self.resources().get(name).cloned().unwrap_or_default();
        let verb = if resource.physical.is_some() {
            "UPDATE"
        } else {
            "CREATE"
        };
        let declared = self
            .template
            .resource(name)
            .map(|declared| declared.kind.to_owned());
        resource.kind = declared.unwrap_or_default();
        self.store(
            name,
            &mut resource,
            &format!("{verb}_FAILED"),
            Some(reason.to_owned()),
        )
        .await
    }

    /// Stores a resource without an event.
    pub(crate) async fn store_without_event(
        &self,
        name: &str,
        resource: Resource,
    ) -> Result<(), Error> {
        let mut plan = self.cx.plan();
        plan.write(NewDocument::new(
            &format!("{}/{name}", self.stack.unique()),
            &resource,
        ))?;
        self.cx.commit(plan).await?;
        self.resources().insert(name.to_owned(), resource);
        Ok(())
    }

    /// Stores only an event.
    pub(crate) async fn event(
        &self,
        name: &str,
        resource: &Resource,
        status: &str,
        reason: Option<String>,
    ) -> Result<(), Error> {
        let event = self.build_event(name, resource, status, reason);
        let mut plan = self.cx.plan();
        plan.write(NewDocument::new(&self.event_name(), &event))?;
        self.cx.commit(plan).await?;
        notices::publish_event(self.cx, self.stack, &event).await;
        Ok(())
    }

    fn build_event(
        &self,
        name: &str,
        resource: &Resource,
        status: &str,
        reason: Option<String>,
    ) -> Event {
        Event {
            id: format!("{name}-{}", self.cx.uuid()),
            resource: name.to_owned(),
            kind: resource.kind.clone(),
            physical_id: resource
                .physical
                .as_ref()
                .map(|one| one.id.clone())
                .unwrap_or_default(),
            status: status.to_owned(),
            reason,
            token: self.operation.token.clone(),
        }
    }

    /// Returns the name of the next event's document.
    pub(crate) fn event_name(&self) -> String {
        let now_ms = self.cx.platform.unix_ms();
        let later = |last: u64| Some(events::next_number(last, now_ms));
        let last = self
            .last_event
            .try_update(Ordering::Relaxed, Ordering::Relaxed, later);
        events::document(
            self.stack.unique(),
            // Harmless: the update function always returns a value.
            events::next_number(last.unwrap_or(0), now_ms),
        )
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_secret_is_an_attribute_only_if_the_type_reports_it() {
        let reference = "{{resolve:secretsmanager:s}}";
        let reported =
            hearth_kit::cloudformation::physical("p", json!({ "Value": "hunter2" }), Value::Null);
        let provided = json!({ "Description": reference, "Value": reference });
        let attributes = with_properties(reported, provided.as_object().unwrap()).attributes;
        assert_eq!(
            Value::from(attributes),
            json!({ "Description": reference, "Value": "hunter2" })
        );
    }

    #[test]
    fn a_long_text_of_a_failure_is_cut() {
        assert_eq!(truncate_reason("short".to_owned()), "short");
        let text = "a".to_owned() + &"é".repeat(REASON_MAX_BYTES);
        assert_eq!(truncate_reason(text).len(), REASON_MAX_BYTES - 1);
    }
}
