//! The events of stacks, and stacks that were deleted.

use hearth_kit::{Context, Error, NewDocument, StoredDocument, page, timestamp, transact};

use crate::documents::{ChangeSet, DeletedStack, Event, Resource, Stack};
use crate::model::{DescribeStackEventsInput, DescribeStackEventsOutput, StackEvent};
use crate::stacks::find;
use crate::text::StoredText;

/// The number of event sequence numbers per millisecond.
const PER_MS: u64 = 1_000;
/// The number of events per page.
const PAGE: usize = 100;

/// Returns the name of an event's document. Names of newer events come first.
pub(crate) fn document(unique: &str, number: u64) -> String {
    format!("{unique}/{:016x}", u64::MAX - number)
}

/// Returns the number of the event after `last`. It is greater even if this gateway's clock is
/// behind, so the event neither replaces nor precedes an earlier one.
pub(crate) fn next_number(last: u64, now_ms: u64) -> u64 {
    (now_ms * PER_MS).max(last + PER_MS)
}

/// Returns the number in the name of an event's document.
fn number(document: &str) -> u64 {
    let number = document.rsplit('/').next().unwrap_or_default();
    u64::MAX - u64::from_str_radix(number, 16).unwrap_or(u64::MAX)
}

/// Returns the number of a stack's last event.
///
/// # Errors
/// The controllers do not respond.
pub(crate) async fn last(cx: &Context, unique: &str) -> Result<u64, Error> {
    let (found, _) = cx.scan::<Event>(&format!("{unique}/"), None, 1).await?;
    Ok(found.first().map_or(0, |newest| number(&newest.name)))
}

/// Moves a deleted stack, with its last event, to a document that is only found by its id. The data
/// that belongs to the stack is deleted first, so nothing is left over if the gateway dies.
///
/// # Errors
/// The controllers do not respond.
pub(crate) async fn archive_deleted_stack(
    cx: &Context,
    name: &str,
    event: Option<(String, Event)>,
    end: impl Fn(&mut Stack) + Send,
) -> Result<(), Error> {
    let Some(found) = cx.get::<Stack>(name).await? else {
        return Ok(());
    };
    let unique = found.value.unique().to_owned();
    let prefix = format!("{unique}/");
    let mut names = (Vec::new(), Vec::new());
    cx.each(&prefix, |found: StoredDocument<ChangeSet>| {
        names.0.push(found.name)
    })
    .await?;
    cx.each(&prefix, |found: StoredDocument<Resource>| {
        names.1.push(found.name)
    })
    .await?;
    for some in names.0.chunks(50) {
        let mut plan = cx.plan();
        some.iter().for_each(|name| plan.remove::<ChangeSet>(name));
        cx.commit(plan).await?;
    }
    for some in names.1.chunks(50) {
        let mut plan = cx.plan();
        some.iter().for_each(|name| plan.remove::<Resource>(name));
        cx.commit(plan).await?;
    }
    let current = &found.value.current;
    let retained = [&current.original, &current.processed];
    let is_request = found.value.request.is_some();
    StoredText::delete_unused(cx, &unique, if is_request { &[] } else { &retained }).await?;
    transact!(cx, |plan| {
        let Some(mut found) = cx.get::<Stack>(name).await? else {
            return Ok(());
        };
        if found.value.unique() != unique {
            return Ok(());
        }
        end(&mut found.value);
        found.value.operation = None;
        if let Some((name, event)) = &event {
            plan.write(NewDocument::new(name, event))?;
        }
        plan.write(NewDocument::new(
            &unique,
            &DeletedStack(found.value.clone()),
        ))?;
        plan.delete(&found);
    })
}

/// Lists the events of a stack, the newest first.
pub(crate) async fn describe_stack_events(
    cx: &Context,
    input: DescribeStackEventsInput,
) -> Result<DescribeStackEventsOutput, Error> {
    let name = input.stack_name;
    let stack = find(cx, &name)
        .await?
        .ok_or_else(|| crate::invalid(format!("Stack [{name}] does not exist")))?;
    let after = input.next_token.as_deref().and_then(page::after);
    let shown = |found: StoredDocument<Event>| {
        // Derive the timestamp from the event's sequence number. No two events of an operation get
        // the same timestamp, so that clients can sort them.
        let at_ms = number(&found.name) / PER_MS;
        let event = found.value;
        Some(StackEvent {
            stack_id: Some(stack.id.clone()),
            event_id: Some(event.id),
            stack_name: Some(stack.name.clone()),
            logical_resource_id: Some(event.resource),
            physical_resource_id: Some(event.physical_id),
            resource_type: Some(event.kind),
            timestamp: Some(timestamp(at_ms)),
            resource_status: Some(event.status),
            resource_status_reason: event.reason,
            client_request_token: event.token,
            ..StackEvent::default()
        })
    };
    let prefix = format!("{}/", stack.unique());
    let (events, next_token) = cx.list(&prefix, after, PAGE, shown).await?;
    Ok(DescribeStackEventsOutput {
        stack_events: Some(events),
        next_token,
    })
}
