//! The API operations that create, change and delete stacks. They only store a pending stack
//! operation, which the `work` module then executes.

use hearth_kit::{Context, Error, Identity, NewDocument, transact};

use crate::definition::{DefinitionInput, prepare};
use crate::documents::{
    DeletedStack, Operation, OperationKind, Stack, StackSettings, StackTimestamps,
};
use crate::model::{
    CancelUpdateStackInput, ContinueUpdateRollbackInput, ContinueUpdateRollbackOutput,
    CreateStackInput, CreateStackOutput, DeleteStackInput, DeploymentConfig, RollbackStackInput,
    RollbackStackOutput, UpdateStackInput, UpdateStackOutput, UpdateTerminationProtectionInput,
    UpdateTerminationProtectionOutput, codes,
};
use crate::names::check_stack;
use crate::steps::{OperationPhase, in_progress_status};
use crate::work::{check_idle, event};
use crate::{events, exports, invalid, preview, stack_outputs};

/// The maximum number of stacks per account: "2000".
const STACKS_MAX: u32 = 2_000;

/// Returns a stack by its name or id. A deleted one is only found by its id.
pub(crate) async fn find(cx: &Context, name: &str) -> Result<Option<Stack>, Error> {
    let is_own = |stack: &Stack| stack.request.is_none();
    if !name.starts_with("arn:") {
        let found = cx.get::<Stack>(name).await?.map(|found| found.value);
        return Ok(found.filter(is_own));
    }
    let mut parts = name.split('/').skip(1);
    let (plain, unique) = (
        parts.next().unwrap_or_default(),
        parts.next().unwrap_or_default(),
    );
    if let Some(found) = cx.get::<Stack>(plain).await?
        && found.value.id == name
    {
        return Ok(Some(found.value));
    }
    let deleted = cx.get::<DeletedStack>(unique).await?;
    Ok(deleted.map(|found| found.value.0).filter(is_own))
}

/// Returns a stack that exists.
pub(crate) async fn live(cx: &Context, name: &str) -> Result<Stack, Error> {
    let found = find(cx, name).await?.filter(|stack| !stack.is_deleted());
    found.ok_or_else(|| invalid(format!("Stack [{name}] does not exist")))
}

/// Generates the id of a new stack.
pub(crate) fn new_id(cx: &Context, name: &str) -> String {
    cx.arn("cloudformation", &format!("stack/{name}/{}", cx.uuid()))
}

/// Checks that CloudFormation can use a role. Without a role, the operation has the permissions of
/// the caller, even after the caller's session has expired.
pub(crate) fn check_role(cx: &Context, role: Option<&String>) -> Result<(), Error> {
    let Some(role) = role else {
        let has_own = matches!(
            &cx.caller.identity,
            Identity::Role {
                policies: Some(_),
                ..
            } | Identity::Federated { .. }
        );
        if has_own {
            let text = "The caller has session policies. Specify a role for the stack (RoleARN).";
            return Err(invalid(text));
        }
        return Ok(());
    };
    if cx.assume_role(role, crate::access::PRINCIPAL, "").is_ok() {
        return Ok(());
    }
    Err(invalid(format!(
        "Role {role} is invalid or cannot be assumed"
    )))
}

/// Builds an operation on behalf of the caller.
pub(crate) fn operation(cx: &Context, kind: OperationKind, token: Option<String>) -> Operation {
    Operation {
        id: cx.uuid(),
        kind,
        token,
        caller: (&cx.caller).into(),
        started_ms: cx.platform.unix_ms(),
        ..Operation::default()
    }
}

/// Whether a failed operation stays as it is. That is the default of express mode, on which CDK relies.
pub(crate) fn disables_rollback(config: Option<&DeploymentConfig>) -> bool {
    config.is_some_and(|config| {
        let is_express = config.mode.as_deref() == Some("EXPRESS");
        config.disable_rollback.unwrap_or(is_express)
    })
}

pub(crate) async fn create_stack(
    cx: &Context,
    input: CreateStackInput,
) -> Result<CreateStackOutput, Error> {
    create(cx, input, None).await
}

/// Creates a stack. `parent` is the id of the stack that it is nested in.
pub(crate) async fn create(
    cx: &Context,
    input: CreateStackInput,
    parent: Option<&str>,
) -> Result<CreateStackOutput, Error> {
    let name = input.stack_name;
    check_stack(&name)?;
    check_role(cx, input.role_arn.as_ref())?;
    if cx.get::<Stack>(&name).await?.is_some() {
        return Err(exists(&name));
    }
    let request = DefinitionInput {
        body: input.template_body,
        url: input.template_url,
        parameters: input.parameters.unwrap_or_default(),
        tags: Some(input.tags.unwrap_or_default()),
        capabilities: input.capabilities.unwrap_or_default(),
        needs_expand: true,
        role_arn: input.role_arn.clone(),
        ..DefinitionInput::default()
    };
    let mut prepared = prepare(cx, request, None).await?;
    let id = new_id(cx, &name);
    let named = Stack {
        id: id.clone(),
        name: name.clone(),
        ..Stack::default()
    };
    let role = input.role_arn.as_ref();
    prepared.definition.stack_outputs =
        stack_outputs::read(cx, role, &named, &prepared.template, &prepared.definition).await?;

    let unique = id.rsplit('/').next().unwrap_or_default().to_owned();
    let on_failure = input.on_failure;
    let mut operation = operation(cx, OperationKind::Create, input.client_request_token);
    operation.target = prepared.store(cx, &unique).await?;
    operation.disable_rollback = input.disable_rollback == Some(true)
        || on_failure.as_deref() == Some("DO_NOTHING")
        || disables_rollback(input.deployment_config.as_ref());
    let root = match parent {
        Some(parent) => {
            let outer = find(cx, parent)
                .await?
                .and_then(|stack| stack.settings.parent);
            Some((
                parent.to_owned(),
                outer.map_or_else(|| parent.to_owned(), |(_, root)| root),
            ))
        }
        None => None,
    };
    let stack = Stack {
        id: id.clone(),
        name: name.clone(),
        status: "CREATE_IN_PROGRESS".to_owned(),
        times: StackTimestamps {
            created_ms: cx.platform.unix_ms(),
            ..StackTimestamps::default()
        },
        settings: StackSettings {
            role_arn: input.role_arn,
            notification_arns: input.notification_ar_ns.unwrap_or_default(),
            timeout_minutes: input
                .timeout_in_minutes
                .and_then(|minutes| u32::try_from(minutes).ok()),
            is_protected: input.enable_termination_protection == Some(true),
            disable_rollback: operation.disable_rollback,
            on_failure,
            origin: cx.request.origin.clone(),
            parent: root,
            ..StackSettings::default()
        },
        operation: Some(operation),
        ..Stack::default()
    };
    store_new(cx, &stack, "User Initiated").await?;
    Ok(CreateStackOutput {
        stack_id: Some(id),
        ..CreateStackOutput::default()
    })
}

fn exists(name: &str) -> Error {
    Error::new(
        codes::ALREADY_EXISTS,
        format!("Stack [{name}] already exists"),
    )
}

/// Stores a new stack with its first event.
pub(crate) async fn store_new(cx: &Context, stack: &Stack, reason: &str) -> Result<(), Error> {
    let mut plan = cx.plan();
    let text = format!("Limit for stack has been exceeded ({STACKS_MAX}).");
    plan.require_fewer_than::<Stack>("", STACKS_MAX, Error::new(codes::LIMIT_EXCEEDED, text));
    plan.create(NewDocument::new(&stack.name, stack))?;
    let token = stack
        .operation
        .as_ref()
        .and_then(|operation| operation.token.clone());
    let number = events::next_number(0, cx.platform.unix_ms());
    plan.write(NewDocument::new(
        &events::document(stack.unique(), number),
        &event(
            cx,
            stack,
            stack.status.as_str(),
            Some(reason.to_owned()),
            token,
        ),
    ))?;
    if cx.commit(plan).await? {
        Ok(())
    } else {
        Err(exists(&stack.name))
    }
}

pub(crate) async fn update_stack(
    cx: &Context,
    input: UpdateStackInput,
) -> Result<UpdateStackOutput, Error> {
    update(cx, input, CleanupTiming::Immediate).await
}

/// The point at which an update deletes its old resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CleanupTiming {
    Immediate,
    /// The parent stack starts the cleanup when it can no longer roll back.
    Deferred,
}

/// Starts the update of a stack.
pub(crate) async fn update(
    cx: &Context,
    input: UpdateStackInput,
    cleanup: CleanupTiming,
) -> Result<UpdateStackOutput, Error> {
    let name = input.stack_name;
    let stack = live(cx, &name).await?;
    check_updatable(&stack)?;
    check_role(cx, input.role_arn.as_ref())?;
    let request = DefinitionInput {
        body: input.template_body,
        url: input.template_url,
        use_previous: input.use_previous_template == Some(true),
        parameters: input.parameters.unwrap_or_default(),
        tags: input.tags,
        capabilities: input.capabilities.unwrap_or_default(),
        needs_expand: true,
        role_arn: input.role_arn.clone(),
    };
    let prepared = prepare(cx, request, Some(&stack)).await?;
    // AWS updates a stack with a transform even without changes.
    let has_transform = prepared.is_transformed() && stack.settings.parent.is_none();
    // A template with nested stacks always counts as changed, because the object at a nested
    // stack's template URL may have changed.
    let has_nested = prepared
        .template
        .resources()
        .any(|one| one.kind == crate::nested::TYPE);
    if preview::changes(cx, &stack, &prepared).await?.is_empty()
        && !has_nested
        && !has_transform
        && !preview::is_new(cx, &stack, &prepared).await?
    {
        return Err(invalid("No updates are to be performed.").with_reason(crate::NO_UPDATES));
    }
    let mut operation = operation(cx, OperationKind::Update, input.client_request_token);
    operation.disable_rollback =
        input.disable_rollback == Some(true) || disables_rollback(input.deployment_config.as_ref());
    operation.target = prepared.store(cx, stack.unique()).await?;
    begin(cx, &stack, operation, |stack| {
        if input.role_arn.is_some() {
            stack.settings.role_arn.clone_from(&input.role_arn);
        }
        stack.settings.is_cleanup_deferred = cleanup == CleanupTiming::Deferred;
        let previous = stack
            .settings
            .previous
            .take()
            .unwrap_or_else(|| stack.current.clone());
        stack.settings.previous = (cleanup == CleanupTiming::Deferred).then_some(previous);
        if let Some(arns) = &input.notification_ar_ns {
            stack.settings.notification_arns.clone_from(arns);
        }
    })
    .await?;
    Ok(UpdateStackOutput {
        stack_id: Some(stack.id),
        ..UpdateStackOutput::default()
    })
}

/// Checks that a stack can be updated.
pub(crate) fn check_updatable(stack: &Stack) -> Result<(), Error> {
    check_idle(stack)?;
    let is_broken = [
        "ROLLBACK_COMPLETE",
        "ROLLBACK_FAILED",
        "DELETE_FAILED",
        "UPDATE_ROLLBACK_FAILED",
    ];
    if is_broken.contains(&stack.status.as_str()) {
        let text = format!(
            "Stack:{} is in {} state and can not be updated.",
            stack.id, stack.status
        );
        return Err(invalid(text));
    }
    Ok(())
}

/// Starts an operation by storing it on a stack that has no running operation.
pub(crate) async fn begin(
    cx: &Context,
    stack: &Stack,
    operation: Operation,
    change: impl Fn(&mut Stack),
) -> Result<(), Error> {
    let phase = if operation.kind == OperationKind::Delete {
        OperationPhase::CleanUp
    } else {
        OperationPhase::Bring
    };
    let status = in_progress_status(&operation, phase);
    transact!(cx, |plan| {
        let found = cx.get::<Stack>(&stack.name).await?;
        let mut found =
            found.ok_or_else(|| invalid(format!("Stack [{}] does not exist", stack.name)))?;
        // A deletion may interrupt a running creation. The gateway that runs the creation notices
        // that the stack's operation has changed.
        let is_creation = |running: &Operation| running.kind == OperationKind::Create;
        let is_given_up = operation.kind == OperationKind::Delete
            && found.value.operation.as_ref().is_some_and(is_creation);
        if !is_given_up {
            check_idle(&found.value)?;
        }
        let mut next = operation.clone();
        if let Some(creation) = found.value.operation.take().filter(|_| is_given_up) {
            // The deletion needs the template to complete the steps that it interrupts.
            next.target = creation.target;
        }
        found.value.operation = Some(next);
        status.clone_into(&mut found.value.status);
        found.value.reason = None;
        // The rollback of a failed operation continues with that operation's settings.
        if !operation.is_rollback {
            found.value.settings.is_cleanup_deferred = false;
            found.value.settings.is_parent_rollback = false;
        }
        found.value.settings.origin.clone_from(&cx.request.origin);
        change(&mut found.value);
        plan.replace(&found)?;
        let last = events::last(cx, stack.unique()).await?;
        let number = events::next_number(last, cx.platform.unix_ms());
        let event = event(
            cx,
            &found.value,
            status,
            Some("User Initiated".to_owned()),
            operation.token.clone(),
        );
        plan.write(NewDocument::new(
            &events::document(stack.unique(), number),
            &event,
        ))?;
    })
}

pub(crate) async fn delete_stack(cx: &Context, input: DeleteStackInput) -> Result<(), Error> {
    delete(cx, input, |_| {}).await
}

/// Starts the deletion of a stack, whose settings `change` may adjust.
pub(crate) async fn delete(
    cx: &Context,
    input: DeleteStackInput,
    change: impl Fn(&mut StackSettings),
) -> Result<(), Error> {
    let name = input.stack_name;
    // A stack that does not exist counts as deleted.
    let Some(stack) = find(cx, &name).await?.filter(|stack| !stack.is_deleted()) else {
        return Ok(());
    };
    check_role(cx, input.role_arn.as_ref())?;
    if stack.settings.is_protected {
        let text = format!(
            "Stack [{}] cannot be deleted while TerminationProtection is enabled",
            stack.name
        );
        return Err(invalid(text));
    }
    if let Some(reason) = exports::conflict(cx, &stack, &[]).await? {
        return Err(invalid(reason));
    }
    let is_deleting = |stack: &Stack| {
        stack
            .operation
            .as_ref()
            .is_some_and(|operation| operation.kind == OperationKind::Delete)
    };
    if is_deleting(&stack) {
        return Ok(());
    }
    if stack.status == "REVIEW_IN_PROGRESS" {
        return events::archive_deleted_stack(cx, &stack.name, None, |_| {}).await;
    }
    let mut operation = operation(cx, OperationKind::Delete, input.client_request_token);
    operation.skipped = input.retain_resources.unwrap_or_default();
    if input.deletion_mode.as_deref() == Some("FORCE_DELETE_STACK") {
        let resources = crate::work::resources(cx, &stack).await?.into_iter();
        let failed = resources.filter(|(_, resource)| resource.status == "DELETE_FAILED");
        operation.skipped.extend(failed.map(|(name, _)| name));
    }
    begin(cx, &stack, operation, |stack| {
        change(&mut stack.settings);
        if input.role_arn.is_some() {
            stack.settings.role_arn.clone_from(&input.role_arn);
        }
    })
    .await
}

pub(crate) async fn cancel_update_stack(
    cx: &Context,
    input: CancelUpdateStackInput,
) -> Result<(), Error> {
    let name = input.stack_name;
    let stack = live(cx, &name).await?;
    let cancelled = cx.update::<Stack, _>(&stack.name, |found| {
        // An update cannot be cancelled during its cleanup phase, because resources that a rollback
        // would need are already deleted.
        let is_cleaning = found.value.status.ends_with("CLEANUP_IN_PROGRESS");
        let operation = found.value.operation.as_mut().filter(|_| !is_cleaning);
        let updating = operation
            .filter(|operation| operation.kind == OperationKind::Update && !operation.is_rollback);
        let updating = updating.ok_or_else(|| {
            invalid("CancelUpdateStack cannot be called from current stack status")
        })?;
        updating.is_cancelled = true;
        Ok(())
    });
    cancelled.await.map(drop)
}

/// Starts a rollback of a stack that stopped partway.
async fn roll_back(
    cx: &Context,
    name: &str,
    statuses: &[&str],
    what: &str,
    skipped: Vec<String>,
    token: Option<String>,
) -> Result<String, Error> {
    let stack = live(cx, name).await?;
    if !statuses.contains(&stack.status.as_str()) {
        let text = format!(
            "Stack:{} is in {} state and can not {what}.",
            stack.id, stack.status
        );
        return Err(invalid(text));
    }
    let kind = if stack.status == "CREATE_FAILED" {
        OperationKind::Create
    } else {
        OperationKind::Update
    };
    let mut operation = operation(cx, kind, token);
    operation.is_rollback = true;
    operation.skipped = skipped;
    begin(cx, &stack, operation, |_| {}).await?;
    Ok(stack.id)
}

pub(crate) async fn continue_update_rollback(
    cx: &Context,
    input: ContinueUpdateRollbackInput,
) -> Result<ContinueUpdateRollbackOutput, Error> {
    let name = input.stack_name;
    let skipped = input.resources_to_skip.unwrap_or_default();
    roll_back(
        cx,
        &name,
        &["UPDATE_ROLLBACK_FAILED"],
        "continue update rollback",
        skipped,
        input.client_request_token,
    )
    .await?;
    Ok(ContinueUpdateRollbackOutput::default())
}

pub(crate) async fn rollback_stack(
    cx: &Context,
    input: RollbackStackInput,
) -> Result<RollbackStackOutput, Error> {
    let name = input.stack_name;
    let id = roll_back(
        cx,
        &name,
        &["CREATE_FAILED", "UPDATE_FAILED"],
        "be rolled back",
        Vec::new(),
        input.client_request_token,
    )
    .await?;
    Ok(RollbackStackOutput {
        stack_id: Some(id),
        ..RollbackStackOutput::default()
    })
}

pub(crate) async fn update_termination_protection(
    cx: &Context,
    input: UpdateTerminationProtectionInput,
) -> Result<UpdateTerminationProtectionOutput, Error> {
    let stack = live(cx, &input.stack_name).await?;
    let is_protected = input.enable_termination_protection;
    cx.update::<Stack, _>(&stack.name, |found| {
        found.value.settings.is_protected = is_protected;
        Ok(())
    })
    .await?;
    Ok(UpdateTerminationProtectionOutput {
        stack_id: Some(stack.id),
    })
}
