//! The background worker for pending operations. Each gateway scans all stacks, claims the
//! operations that no gateway is running, and sends a heartbeat every few seconds. An operation
//! whose heartbeat stops is taken over.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::{Pin, pin};
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::{Either, select};
use futures::stream::FuturesUnordered;
use hearth_core::ids::AccountId;
use hearth_kit::cloudformation::StackInfo;
use hearth_kit::{BackgroundTaskFuture, Context, Error, NewDocument, StoredDocument, transact};
use parking_lot::Mutex;

use crate::access::PRINCIPAL;
use crate::documents::{ChangeSet, Event, OperationKind, Output, Resource, Stack, StackDefinition};
use crate::lease::{Heartbeat, OperationLease, TAKEOVER_MS};
use crate::record::truncate_reason;
use crate::run::{Failures, OperationRun};
use crate::steps::{OperationOutcome, OperationPhase, final_status};
use crate::template::Template;
use crate::text::StoredText;
use crate::{change_sets, events, exports, invalid, notices, requests};

/// The interval between two scans of all stacks.
const POLL_INTERVAL_MS: u64 = 200;
const POLL_INTERVAL: Duration = Duration::from_millis(POLL_INTERVAL_MS);
/// The maximum attempts of an operation while the controllers do not respond, one second apart.
const ATTEMPTS: u32 = 600;

/// A stack of an account.
type StackKey = (AccountId, String);

/// Runs operations until the gateway exits.
pub(crate) fn work(cx: Context) -> BackgroundTaskFuture {
    Box::pin(async move {
        let me = cx.uuid();
        let mut running: FuturesUnordered<Pin<Box<dyn Future<Output = StackKey> + Send>>> =
            FuturesUnordered::new();
        let mut taken: BTreeSet<StackKey> = BTreeSet::new();
        // Each operation's last heartbeat, and the milliseconds for which it has been the last.
        let mut silent: BTreeMap<StackKey, (Heartbeat, u64)> = BTreeMap::new();
        loop {
            let version = cx.platform.mirror().version();
            let stacks = cx.platform.mirror().all_accounts_documents::<Stack>();
            let due = stacks.into_iter().filter(|(_, stack)| stack.is_busy());
            let due = due.filter(|(account, _)| cx.platform.mirror().is_account_active(account));
            let due: Vec<_> = due
                .map(|(account, stack)| ((account, stack.name.clone()), stack))
                .collect();
            silent.retain(|key, _| due.iter().any(|(known, _)| known == key));
            if due.is_empty() && running.is_empty() {
                cx.platform.mirror().changed_since(version).await;
                cx.platform.tick(POLL_INTERVAL).await;
                continue;
            }
            for (key, stack) in due {
                let Some(operation) = stack.operation.as_ref().filter(|_| !taken.contains(&key))
                else {
                    continue;
                };
                let heartbeat = Heartbeat::from(operation);
                let unchanged = silent.get(&key).filter(|(last, _)| *last == heartbeat);
                let silent_ms = unchanged.map_or(0, |(_, ms)| ms + POLL_INTERVAL_MS);
                if operation.owner.is_empty() || silent_ms >= TAKEOVER_MS {
                    taken.insert(key.clone());
                    let cx = cx.in_account(&key.0);
                    running.push(Box::pin(run_as_task(cx, key, me.clone(), heartbeat)));
                } else {
                    silent.insert(key, (heartbeat, silent_ms));
                }
            }
            // Operations that have ended are collected until the next scan.
            let mut wait = cx.platform.wait(POLL_INTERVAL);
            while let Either::Left((ended, _)) = select(running.next(), &mut wait).await {
                let Some(key) = ended else {
                    wait.await;
                    break;
                };
                taken.remove(&key);
            }
        }
    })
}

/// Runs an operation as a task of its account, so that it delays no heartbeat of another account.
async fn run_as_task(cx: Context, key: StackKey, me: String, seen: Heartbeat) -> StackKey {
    let operation = Box::pin(run_operation(cx.clone(), key.1.clone(), me, seen));
    if let Err(error) = cx.run_task(operation).await {
        tracing::warn!(stack = key.1, %error, "a stack operation did not complete");
    }
    key
}

/// Claims an operation whose last heartbeat was `seen`, and runs it until it ends or is taken over.
async fn run_operation(cx: Context, name: String, me: String, seen: Heartbeat) {
    let lease = match OperationLease::acquire(&cx, &name, &me, &seen).await {
        Ok(Some(lease)) => lease,
        Ok(None) => return,
        Err(error) => {
            tracing::info!(stack = name, %error, "a stack operation was not claimed");
            return;
        }
    };
    let attempts = async {
        for _ in 0..ATTEMPTS {
            // Each attempt resumes from the stored state.
            let Err(error) = lease.guard(Box::pin(steps(&cx, &lease))).await else {
                return;
            };
            let error = error.log_text();
            tracing::info!(stack = name, error, "a stack operation was interrupted");
            cx.platform.wait(Duration::from_secs(1)).await;
        }
    };
    // The operation of a suspended account stops as if its gateway had failed. It is taken over
    // when the account is resumed.
    let running = select(Box::pin(lease.keep_alive()), Box::pin(attempts));
    select(running, pin!(cx.interruption())).await;
}

/// Runs all steps of an operation, and of the rollback that may follow.
async fn steps(owner: &Context, lease: &OperationLease<'_>) -> Result<(), Error> {
    loop {
        let Some(found) = owner.get::<Stack>(lease.stack).await? else {
            return Ok(());
        };
        let stack = &found.value;
        let Some(operation) = stack
            .operation
            .as_ref()
            .filter(|operation| operation.owner == lease.owner)
        else {
            return Ok(());
        };
        let cx = &identity(owner, stack);
        let nothing = StackDefinition::default();
        let interrupts_creation =
            operation.kind == OperationKind::Delete && operation.target != nothing;
        let target = match (operation.kind, operation.is_rollback) {
            _ if interrupts_creation => &operation.target,
            // Rolling back a creation targets an empty definition.
            (OperationKind::Delete, _) | (OperationKind::Create, true) => &nothing,
            (_, true) => &stack.current,
            (_, false) => &operation.target,
        };
        let mut memory = owner.reservation();
        let template = Template::load_into(&mut memory, owner, stack, target).await?;
        let run = OperationRun {
            cx,
            stack,
            operation,
            template: &template,
            exports: exports::all(owner).await?,
            stack_info: StackInfo {
                id: stack.id.clone(),
                // Strip the token suffix that the stack name of a Cloud Control request has.
                name: stack.name.split('/').next().unwrap_or_default().to_owned(),
                tags: if operation.is_rollback {
                    stack.current.tags.clone()
                } else {
                    operation.target.tags.clone()
                },
                notification_arns: stack.settings.notification_arns.clone(),
                operation_id: operation.id.clone(),
                is_rollback: operation.is_rollback || stack.settings.is_parent_rollback,
                lock: Default::default(),
            },
            resources: Mutex::new(resources(owner, stack).await?),
            last_event: AtomicU64::new(events::last(owner, stack.unique()).await?),
        };
        if interrupts_creation {
            run.complete_interrupted().await?;
            let clear_target = |stack: &mut Stack| {
                if let Some(operation) = &mut stack.operation {
                    operation.target = StackDefinition::default();
                }
            };
            change(owner, &run, &stack.status, None, clear_target).await?;
        } else if let Some((end, failures, outputs)) = phases(owner, &run).await? {
            return finish(owner, lease, &run, end, &failures, outputs).await;
        }
    }
}

/// Runs the phases of an operation. Returns the result, or `None` if a rollback follows.
async fn phases(
    owner: &Context,
    run: &OperationRun<'_>,
) -> Result<Option<(OperationOutcome, Failures, Vec<Output>)>, Error> {
    let operation = run.operation;
    // After the cleanup has started, no gateway may roll the update back.
    let is_committed = run.stack.status == "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS";
    if operation.kind != OperationKind::Delete && !is_committed {
        status(owner, run, OperationPhase::Bring).await?;
        let failures = run.apply_template().await?;
        if !failures.is_empty() {
            return fail(owner, run, failures).await;
        }
    }
    let is_forward = operation.kind != OperationKind::Delete && !operation.is_rollback;
    let outputs = match exports::outputs(run) {
        Ok(outputs) => outputs,
        // Harmless: the update can no longer roll back, so the stack keeps its outputs.
        Err(_) if is_committed => run.stack.outputs.clone(),
        // Harmless: a deletion or a rollback must complete even without outputs.
        Err(_) if !is_forward => Vec::new(),
        Err(text) => return fail(owner, run, vec![(String::new(), text)]).await,
    };
    if is_forward
        && !is_committed
        && let Some(text) = exports::conflict(owner, run.stack, &outputs).await?
    {
        return fail(owner, run, vec![(String::new(), text)]).await;
    }
    let mut failures = Failures::new();
    let has_cleanup = operation.kind != OperationKind::Create || operation.is_rollback;
    if has_cleanup && !run.stack.settings.is_cleanup_deferred {
        // Publish the new outputs before the cleanup, so that other stacks cannot import values of
        // resources that are about to be deleted.
        let publish = |stack: &mut Stack| {
            if is_forward {
                stack.outputs.clone_from(&outputs);
            }
        };
        change(
            owner,
            run,
            run.status(OperationPhase::CleanUp),
            None,
            publish,
        )
        .await?;
        failures = run.clean_up().await?;
    }
    // Failed deletions do not fail an update. They are only reported in stack events.
    let must_be_clean = operation.kind != OperationKind::Update;
    let end = if must_be_clean && !failures.is_empty() {
        OperationOutcome::Failed
    } else {
        OperationOutcome::Complete
    };
    Ok(Some((end, failures, outputs)))
}

/// Starts the rollback after failures, or returns the result if the operation has no rollback.
async fn fail(
    owner: &Context,
    run: &OperationRun<'_>,
    failures: Failures,
) -> Result<Option<(OperationOutcome, Failures, Vec<Output>)>, Error> {
    if run.operation.is_rollback || run.operation.disable_rollback {
        return Ok(Some((OperationOutcome::Failed, failures, Vec::new())));
    }
    roll_back(owner, run, &failures).await?;
    Ok(None)
}

/// Returns the context of the role or the caller that the operation runs as.
fn identity(owner: &Context, stack: &Stack) -> Context {
    let anonymous = || owner.in_account(owner.account());
    // Harmless: without its role the operation has no permissions, so its steps fail.
    let mut cx = match (&stack.settings.role_arn, &stack.operation) {
        (Some(role), _) => owner
            .assume_role(role, PRINCIPAL, &stack.id)
            .inspect_err(|error| {
                tracing::info!(stack = %stack.id, %error, "the stack's role cannot be assumed");
            })
            .unwrap_or_else(|_| anonymous()),
        (None, Some(operation)) => owner.resume_as(&operation.caller).via("cloudformation"),
        (None, None) => anonymous(),
    };
    cx.request.origin.clone_from(&stack.settings.origin);
    cx
}

pub(crate) async fn resources(
    cx: &Context,
    stack: &Stack,
) -> Result<BTreeMap<String, Resource>, Error> {
    let mut resources = BTreeMap::new();
    let prefix = format!("{}/", stack.unique());
    cx.each(&prefix, |found: StoredDocument<Resource>| {
        let name = found.name[prefix.len()..].to_owned();
        resources.insert(name, found.value);
    })
    .await?;
    Ok(resources)
}

/// Sets the stack's in-progress status for a phase, unless the stack already has that status.
async fn status(
    owner: &Context,
    run: &OperationRun<'_>,
    phase: OperationPhase,
) -> Result<(), Error> {
    let status = run.status(phase);
    change(owner, run, status, None, |_| {}).await
}

async fn roll_back(
    owner: &Context,
    run: &OperationRun<'_>,
    failures: &Failures,
) -> Result<(), Error> {
    let reason = truncate_reason(failure_summary(run, failures)) + " Rollback requested by user.";
    let mut operation = run.operation.clone();
    operation.is_rollback = true;
    let status = crate::steps::in_progress_status(&operation, OperationPhase::Bring);
    change(owner, run, status, Some(reason), |stack| {
        if let Some(operation) = &mut stack.operation {
            operation.is_rollback = true;
            operation.skipped.clear();
        }
        if let Some(request) = &mut stack.request {
            request.failure = failures.first().map(|(_, reason)| reason.clone());
        }
    })
    .await
}

/// Returns the message that summarizes an operation's failures.
fn failure_summary(run: &OperationRun<'_>, failures: &Failures) -> String {
    let names: Vec<&str> = failures
        .iter()
        .map(|(name, _)| name.as_str())
        .filter(|name| !name.is_empty())
        .collect();
    if names.is_empty() {
        return failures
            .iter()
            .map(|(_, reason)| reason.as_str())
            .collect::<Vec<_>>()
            .join(" ");
    }
    let verb = match run.operation.kind {
        OperationKind::Create => "create",
        OperationKind::Update => "update",
        OperationKind::Delete => "delete",
    };
    format!(
        "The following resource(s) failed to {verb}: [{}].",
        names.join(", ")
    )
}

/// Changes the stack, and stores the event about a new status in the same transaction, because
/// clients such as SAM CLI wait for the event and not for the status.
async fn change(
    owner: &Context,
    run: &OperationRun<'_>,
    status: &str,
    reason: Option<String>,
    mut change: impl FnMut(&mut Stack) + Send,
) -> Result<(), Error> {
    let token = run.operation.token.clone();
    let event = event(owner, run.stack, status, reason, token);
    let is_new = transact!(owner, |plan| {
        let Some(mut found) = owner.get::<Stack>(&run.stack.name).await? else {
            return Ok(());
        };
        // A creation that a deletion has interrupted must not overwrite that deletion.
        let stored = found.value.operation.as_ref();
        if stored.is_none_or(|operation| operation.id != run.operation.id) {
            return Err(invalid("Another operation has replaced this one."));
        }
        let is_new = found.value.status != status;
        status.clone_into(&mut found.value.status);
        found.value.reason.clone_from(&event.reason);
        change(&mut found.value);
        plan.replace(&found)?;
        if is_new {
            plan.write(NewDocument::new(&run.event_name(), &event))?;
        }
        is_new
    })?;
    if is_new {
        notices::publish_event(owner, run.stack, &event).await;
    }
    Ok(())
}

/// Builds an event about the stack itself.
pub(crate) fn event(
    cx: &Context,
    stack: &Stack,
    status: &str,
    reason: Option<String>,
    token: Option<String>,
) -> Event {
    Event {
        id: cx.uuid(),
        resource: stack.name.clone(),
        kind: "AWS::CloudFormation::Stack".to_owned(),
        physical_id: stack.id.clone(),
        status: status.to_owned(),
        reason,
        token,
    }
}

/// Records the outcome of the change set that the operation executed.
async fn record_execution_result(
    owner: &Context,
    stack: &Stack,
    is_done: bool,
) -> Result<(), Error> {
    let id = stack.change_set.as_ref();
    let Some(name) = id.and_then(|id| id.split('/').nth(1)) else {
        return Ok(());
    };
    let execution = if is_done {
        "EXECUTE_COMPLETE"
    } else {
        "EXECUTE_FAILED"
    };
    let document = format!("{}/{name}", stack.unique());
    let noted = owner.update::<ChangeSet, _>(&document, |found| {
        // Update only an executed change set, because a newer one may have reused its name.
        if found.value.is_executed() {
            execution.clone_into(&mut found.value.execution);
        }
        Ok(())
    });
    noted.await.map(drop)
}

/// Completes the operation.
async fn finish(
    owner: &Context,
    lease: &OperationLease<'_>,
    run: &OperationRun<'_>,
    end: OperationOutcome,
    failures: &Failures,
    outputs: Vec<Output>,
) -> Result<(), Error> {
    let (stack, operation) = (run.stack, run.operation);
    let status = final_status(operation, end);
    let reason =
        (end == OperationOutcome::Failed).then(|| truncate_reason(failure_summary(run, failures)));
    let is_done = end == OperationOutcome::Complete && !operation.is_rollback;
    record_execution_result(owner, stack, is_done).await?;
    let now = owner.platform.unix_ms();
    let is_deleted = status == "DELETE_COMPLETE"
        || status == "ROLLBACK_COMPLETE" && stack.settings.on_failure.as_deref() == Some("DELETE")
        || stack.request.is_some();
    let identifier = requests::identifier(run);
    owner.keep(&format!("{}/", stack.unique())).await?;
    let settle = |stack: &mut Stack| {
        stack.operation = None;
        if let Some(request) = &mut stack.request {
            request.identifier.clone_from(&identifier);
            let failure = failures.first().map(|(_, reason)| reason.clone());
            request.failure = request.failure.take().or(failure);
            stack.times.deleted_ms = Some(now);
            return;
        }
        if operation.kind == OperationKind::Delete {
            stack.times.deleted_ms = Some(now);
            return;
        }
        // A stack that could not be created keeps its template for inspection.
        let is_retained = operation.kind == OperationKind::Create
            && operation.target != StackDefinition::default();
        if end == OperationOutcome::Complete && !operation.is_rollback || is_retained {
            stack.current = operation.target.clone();
            stack.current.imports.clear();
            stack.outputs.clone_from(&outputs);
        }
        if operation.kind == OperationKind::Update || operation.is_rollback {
            stack.times.updated_ms = Some(now);
        }
    };
    if is_deleted {
        let event = event(
            owner,
            stack,
            status,
            reason.clone(),
            operation.token.clone(),
        );
        notices::publish_event(owner, stack, &event).await;
        let event = Some((run.event_name(), event));
        let end = |stack: &mut Stack| {
            status.clone_into(&mut stack.status);
            stack.reason.clone_from(&reason);
            settle(stack);
        };
        return events::archive_deleted_stack(owner, &stack.name, event, end).await;
    }
    // Clean up while the stack is still busy, because as soon as it is idle, the next update may
    // store a template that must not be deleted.
    let planned = change_sets::mark_obsolete(owner, stack).await?;
    let retained = [&stack.current, &operation.target]
        .into_iter()
        .chain(&stack.settings.previous);
    let retained = retained.flat_map(|one| [&one.original, &one.processed]);
    let retained: Vec<&StoredText> = retained.chain(&planned).collect();
    StoredText::delete_unused(owner, stack.unique(), &retained).await?;
    let _completion = lease.begin_completion().await;
    change(owner, run, status, reason, settle).await
}

/// Rejects a change to a stack with a running operation.
pub(crate) fn check_idle(stack: &Stack) -> Result<(), Error> {
    if !stack.is_busy() {
        return Ok(());
    }
    let text = format!(
        "Stack:{} is in {} state and can not be updated.",
        stack.id, stack.status
    );
    Err(invalid(text))
}
