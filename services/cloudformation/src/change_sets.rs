//! Change sets: definitions that are reviewed before they are executed.

use hearth_kit::{Context, Error, NewDocument, StoredDocument, page, timestamp};
use serde_json::{Value, json};

use crate::definition::{DefinitionInput, prepare};
use crate::documents::{ChangeSet, OperationKind, Stack, StackSettings, StackTimestamps};
use crate::model::{
    Change as Shown, ChangeSetSummary, CreateChangeSetInput, CreateChangeSetOutput,
    DeleteChangeSetInput, DeleteChangeSetOutput, DescribeChangeSetInput, DescribeChangeSetOutput,
    ExecuteChangeSetInput, ExecuteChangeSetOutput, ListChangeSetsInput, ListChangeSetsOutput,
    ResourceChange, ResourceChangeDetail, ResourceTargetDefinition, ResourceToImport, codes,
};
use crate::names::check_stack;
use crate::preview::{self, Change, PropertyChange};
use crate::stacks::{
    begin, check_role, check_updatable, disables_rollback, find, new_id, operation, store_new,
};
use crate::template::Template;
use crate::text::StoredText;
use crate::{TRANSFORM_FAILED, access, describe, import, invalid, stack_outputs};

/// The number of changes per page.
const PAGE: usize = 100;
/// AWS's message for a change set that changes nothing. Tools match on it.
const NOTHING: &str = "The submitted information didn't contain changes. Submit different information to create a change set.";

pub(crate) async fn create_change_set(
    cx: &Context,
    input: CreateChangeSetInput,
) -> Result<CreateChangeSetOutput, Error> {
    let (name, set) = (input.stack_name, input.change_set_name);
    check_role(cx, input.role_arn.as_ref())?;
    if let Some(mode) = input.deployment_mode {
        return Err(invalid(format!(
            "Hearth does not support the deployment mode {mode}. To revert drift, deploy a change of the property, or set it with its service's API."
        )));
    }
    let found = find(cx, &name).await?.filter(|stack| !stack.is_deleted());
    let is_import = input.change_set_type.as_deref() == Some("IMPORT");
    let is_creation = is_creation(input.change_set_type.as_deref(), found.as_ref());
    let settings = StackSettings {
        role_arn: input.role_arn,
        notification_arns: input.notification_ar_ns.unwrap_or_default(),
        on_failure: input.on_stack_failure,
        disable_rollback: disables_rollback(input.deployment_config.as_ref()),
        ..StackSettings::default()
    };
    let stack = target(cx, found, is_creation, &name, &set, &settings)?;
    let document = format!("{}/{set}", stack.unique());
    // A new change set may reuse the name of one that was already executed.
    let known = cx.get::<ChangeSet>(&document).await?;
    if known.is_some_and(|known| !known.value.is_executed()) {
        let text = format!("ChangeSet {set} already exists");
        return Err(Error::new(codes::ALREADY_EXISTS, text));
    }
    let request = DefinitionInput {
        body: input.template_body,
        url: input.template_url,
        use_previous: input.use_previous_template == Some(true),
        parameters: input.parameters.unwrap_or_default(),
        tags: input.tags.or_else(|| is_creation.then(Vec::new)),
        capabilities: input.capabilities.unwrap_or_default(),
        needs_expand: false,
        role_arn: settings.role_arn.clone(),
    };
    let id = cx.arn("cloudformation", &format!("changeSet/{set}/{}", cx.uuid()));
    let kinds = [OperationKind::Update, OperationKind::Create];
    let mut change_set = ChangeSet {
        id: id.clone(),
        name: set,
        status: "CREATE_COMPLETE".to_owned(),
        execution: "AVAILABLE".to_owned(),
        created_ms: cx.platform.unix_ms(),
        description: input.description,
        kind: kinds[usize::from(is_creation)],
        settings,
        ..ChangeSet::default()
    };
    let imports = is_import.then(|| input.resources_to_import.unwrap_or_default());
    let imports_existing = input.import_existing_resources == Some(true);
    fill(
        cx,
        request,
        imports,
        imports_existing,
        &stack,
        &mut change_set,
    )
    .await?;
    if cx.get::<Stack>(&stack.name).await?.is_none() {
        store_new(cx, &stack, "User Initiated").await?;
    }
    let mut plan = cx.plan();
    plan.write(NewDocument::new(&document, &change_set))?;
    cx.commit(plan).await?;
    Ok(CreateChangeSetOutput {
        id: Some(id),
        stack_id: Some(stack.id),
    })
}

/// Whether a change set creates a new stack.
fn is_creation(kind: Option<&str>, found: Option<&Stack>) -> bool {
    let is_under_review = |stack: &Stack| stack.status == "REVIEW_IN_PROGRESS";
    match kind {
        Some("IMPORT") => found.is_none_or(is_under_review),
        kind => kind == Some("CREATE"),
    }
}

/// Adds the definition and its changes to a change set, or the reason why it cannot be executed.
async fn fill(
    cx: &Context,
    request: DefinitionInput,
    imports: Option<Vec<ResourceToImport>>,
    imports_existing: bool,
    stack: &Stack,
    change_set: &mut ChangeSet,
) -> Result<(), Error> {
    let fail = |change_set: &mut ChangeSet, reason: String| {
        "FAILED".clone_into(&mut change_set.status);
        "UNAVAILABLE".clone_into(&mut change_set.execution);
        change_set.reason = Some(reason);
    };
    match prepare(cx, request, Some(stack)).await {
        // On AWS the transform runs after the response, so its failure fails the change set instead
        // of the request.
        Err(error) if error.reason() == Some(TRANSFORM_FAILED) => {
            fail(change_set, error.message().to_owned())
        }
        Err(error) => return Err(error),
        Ok(mut prepared) => {
            let mut changes = preview::changes(cx, stack, &prepared).await?;
            let reader = || access::stack_context(cx, role_of(change_set, stack), &stack.id);
            if let Some(provided) = imports {
                let imports = import::identifiers(cx, &prepared.template, provided)?;
                import::check(&reader()?, &mut changes, &imports).await?;
                prepared.definition.imports = imports;
            } else if imports_existing {
                import::check_free(&reader()?, &changes).await?;
            }
            let is_update = change_set.kind == OperationKind::Update;
            let is_same = is_update && changes.is_empty();
            if is_same && !preview::is_new(cx, stack, &prepared).await? {
                fail(change_set, NOTHING.to_owned());
            }
            change_set.changes =
                StoredText::store(cx, stack.unique(), &preview::serialize_changes(&changes))
                    .await?;
            change_set.target = prepared.store(cx, stack.unique()).await?;
        }
    }
    Ok(())
}

/// Returns the role with which a change set is executed, if any.
fn role_of<'a>(change_set: &'a ChangeSet, stack: &'a Stack) -> Option<&'a String> {
    let own = change_set.settings.role_arn.as_ref();
    own.or(stack.settings.role_arn.as_ref())
}

/// Returns the stack that a change set is for. The first change set creates the stack.
fn target(
    cx: &Context,
    found: Option<Stack>,
    is_creation: bool,
    name: &str,
    set: &str,
    settings: &StackSettings,
) -> Result<Stack, Error> {
    match found {
        Some(stack) if is_creation && stack.status != "REVIEW_IN_PROGRESS" => {
            let text = format!(
                "Stack [{name}] already exists and cannot be created again with the changeSet [{set}]."
            );
            Err(invalid(text))
        }
        Some(stack) if is_creation => Ok(stack),
        Some(stack) => {
            check_updatable(&stack)?;
            Ok(stack)
        }
        None if !is_creation => Err(invalid(format!("Stack [{name}] does not exist"))),
        None => {
            check_stack(name)?;
            Ok(Stack {
                id: new_id(cx, name),
                name: name.to_owned(),
                status: "REVIEW_IN_PROGRESS".to_owned(),
                times: StackTimestamps {
                    created_ms: cx.platform.unix_ms(),
                    ..StackTimestamps::default()
                },
                settings: settings.clone(),
                ..Stack::default()
            })
        }
    }
}

/// Returns a change set by its name or ARN, with its stack.
pub(crate) async fn find_change_set(
    cx: &Context,
    stack: Option<&str>,
    name: &str,
) -> Result<(Stack, StoredDocument<ChangeSet>), Error> {
    let missing = || {
        Error::new(
            codes::CHANGE_SET_NOT_FOUND,
            format!("ChangeSet [{name}] does not exist"),
        )
    };
    if let Some(of) = stack {
        let stack = find(cx, of).await?.filter(|stack| !stack.is_deleted());
        let stack = stack.ok_or_else(|| invalid(format!("Stack [{of}] does not exist")))?;
        let plain = name.split('/').nth(1).unwrap_or(name);
        let found = cx
            .get::<ChangeSet>(&format!("{}/{plain}", stack.unique()))
            .await?;
        let found = found.filter(|found| !name.starts_with("arn:") || found.value.id == name);
        return Ok((stack, found.ok_or_else(missing)?));
    }
    if !name.starts_with("arn:") {
        return Err(invalid(
            "StackName must be specified if ChangeSetName is not specified as an ARN.",
        ));
    }
    let mut found = None;
    cx.each("", |one: StoredDocument<ChangeSet>| {
        if one.value.id == name {
            found = Some(one);
        }
    })
    .await?;
    let found = found.ok_or_else(missing)?;
    let unique = found.name.split('/').next().unwrap_or_default();
    let stacks = cx.platform.mirror().all::<Stack>(cx.account(), "");
    let stack = stacks
        .into_iter()
        .find(|(_, stack)| stack.unique() == unique);
    let (_, stack) = stack.ok_or_else(missing)?;
    Ok((Stack::clone(&stack), found))
}

/// Converts a change to response format. `has_values` includes the property values.
fn to_response_change(change: Change, has_values: bool) -> Shown {
    let detail = |detail: PropertyChange| {
        let kind = match (&detail.before, &detail.after) {
            (None, _) => "Add",
            (_, None) => "Remove",
            _ => "Modify",
        };
        let always = if detail.is_replacing {
            "Always"
        } else {
            "Never"
        };
        let certain = if detail.is_static {
            "Static"
        } else {
            "Dynamic"
        };
        ResourceChangeDetail {
            target: Some(ResourceTargetDefinition {
                attribute: Some("Properties".to_owned()),
                path: has_values.then(|| format!("/Properties/{}", detail.name)),
                attribute_change_type: has_values.then(|| kind.to_owned()),
                before_value: detail.before.filter(|_| has_values),
                after_value: detail.after.filter(|_| has_values),
                name: Some(detail.name),
                requires_recreation: Some(always.to_owned()),
                ..ResourceTargetDefinition::default()
            }),
            evaluation: Some(certain.to_owned()),
            change_source: Some(detail.source),
            causing_entity: detail.cause,
        }
    };
    let context = |properties: Option<Value>| {
        let properties = properties.filter(|_| has_values);
        properties.map(|properties| json!({ "Properties": properties }).to_string())
    };
    let is_modification = change.action == "Modify";
    Shown {
        type_: Some("Resource".to_owned()),
        resource_change: Some(ResourceChange {
            policy_action: change.policy,
            action: Some(change.action),
            logical_resource_id: Some(change.name),
            physical_resource_id: change.physical_id,
            resource_type: Some(change.kind),
            replacement: change.replacement,
            scope: Some(if is_modification {
                vec!["Properties".to_owned()]
            } else {
                Vec::new()
            }),
            details: Some(change.details.into_iter().map(detail).collect()),
            before_context: context(change.before),
            after_context: context(change.after),
            ..ResourceChange::default()
        }),
        ..Shown::default()
    }
}

/// Parses the stored changes of a change set. One whose transform failed has no text.
fn parse_changes(text: &str) -> Result<Vec<Change>, Error> {
    if text.is_empty() {
        return Ok(Vec::new());
    }
    // The parser's error is left out, because it may quote a property value.
    hearth_core::json::from_accepted(text.as_bytes()).map_err(|_| {
        Error::internal_failure("The stored changes of the change set cannot be read.")
    })
}

pub(crate) async fn describe_change_set(
    cx: &Context,
    input: DescribeChangeSetInput,
) -> Result<DescribeChangeSetOutput, Error> {
    let name = input.change_set_name;
    let (stack, found) = find_change_set(cx, input.stack_name.as_deref(), &name).await?;
    let set = found.value;
    let changes = set.changes.load(cx, stack.unique()).await?;
    let mut changes = parse_changes(&changes)?;
    let has_values = input.include_property_values == Some(true);
    changes.retain(|change| !(has_values && change.is_possible));
    let from: usize = match input.next_token.as_deref() {
        Some(token) => {
            let from = page::after(token).and_then(|text| text.parse().ok());
            from.ok_or_else(|| invalid("The NextToken is invalid."))?
        }
        None => 0,
    };
    let next = (from.saturating_add(PAGE) < changes.len())
        .then(|| page::token(&(from + PAGE).to_string()));
    let changes = changes.into_iter().skip(from).take(PAGE);
    let changes = changes.map(|change| to_response_change(change, has_values));
    Ok(DescribeChangeSetOutput {
        change_set_name: Some(set.name),
        change_set_id: Some(set.id),
        stack_id: Some(stack.id),
        stack_name: Some(stack.name),
        description: set.description,
        parameters: describe::parameters(&set.target),
        creation_time: Some(timestamp(set.created_ms)),
        execution_status: Some(set.execution),
        status: Some(set.status),
        status_reason: set.reason,
        notification_ar_ns: Some(set.settings.notification_arns),
        capabilities: Some(set.target.capabilities.clone()),
        tags: describe::tags(&set.target).filter(|tags| !tags.is_empty()),
        rollback_configuration: Some(Default::default()),
        changes: Some(changes.collect()),
        next_token: next,
        include_nested_stacks: Some(false),
        ..DescribeChangeSetOutput::default()
    })
}

/// Sets whether a change set can be executed.
async fn set_execution_status(cx: &Context, document: &str, execution: &str) -> Result<(), Error> {
    let marked = cx.update::<ChangeSet, _>(document, |found| {
        execution.clone_into(&mut found.value.execution);
        Ok(())
    });
    marked.await.map(drop)
}

/// Marks the change sets that were created for an earlier state of a stack as obsolete. Returns the
/// stored texts (templates and change lists) that the stack's change sets refer to.
pub(crate) async fn mark_obsolete(cx: &Context, stack: &Stack) -> Result<Vec<StoredText>, Error> {
    let (prefix, mut all) = (format!("{}/", stack.unique()), Vec::new());
    cx.each(&prefix, |found: StoredDocument<ChangeSet>| all.push(found))
        .await?;
    let mut texts = Vec::new();
    for StoredDocument { name, value, .. } in all {
        if value.execution == "AVAILABLE" {
            set_execution_status(cx, &name, "OBSOLETE").await?;
        }
        texts.extend([value.changes, value.target.original, value.target.processed]);
    }
    Ok(texts)
}

pub(crate) async fn execute_change_set(
    cx: &Context,
    input: ExecuteChangeSetInput,
) -> Result<ExecuteChangeSetOutput, Error> {
    let name = input.change_set_name;
    let (stack, found) = find_change_set(cx, input.stack_name.as_deref(), &name).await?;
    if found.value.execution != "AVAILABLE" {
        let (kind, status) = match found.value.execution.as_str() {
            "OBSOLETE" => ("execution status", "OBSOLETE"),
            _ => ("status", found.value.status.as_str()),
        };
        let id = &found.value.id;
        let text =
            format!("ChangeSet [{id}] cannot be executed in its current {kind} of [{status}]");
        return Err(Error::new(codes::INVALID_CHANGE_SET_STATUS, text));
    }
    let set = &found.value;
    let template = Template::from_definition(cx, &stack, &set.target).await?;
    let mut operation = operation(cx, set.kind, input.client_request_token);
    operation.target = set.target.clone();
    // The other stacks may have been deployed since the change set was created.
    operation.target.stack_outputs =
        stack_outputs::read(cx, role_of(set, &stack), &stack, &template, &set.target).await?;
    let on_failure = set.settings.on_failure.clone();
    operation.disable_rollback = input.disable_rollback == Some(true)
        || on_failure.as_deref() == Some("DO_NOTHING")
        || set.settings.disable_rollback;
    set_execution_status(cx, &found.name, "EXECUTE_IN_PROGRESS").await?;
    let started = begin(cx, &stack, operation, |stack| {
        stack.change_set = Some(set.id.clone());
        if set.settings.role_arn.is_some() {
            stack.settings.role_arn.clone_from(&set.settings.role_arn);
        }
        stack.settings.on_failure.clone_from(&on_failure);
        stack.times.updated_ms = Some(cx.platform.unix_ms());
    });
    if let Err(error) = started.await {
        set_execution_status(cx, &found.name, "AVAILABLE").await?;
        return Err(error);
    }
    let mut plan = cx.plan();
    // "CloudFormation deletes all other change sets associated with the stack because they aren't valid
    // for the updated stack."
    cx.each(
        &format!("{}/", stack.unique()),
        |other: StoredDocument<ChangeSet>| {
            if other.name != found.name {
                plan.remove::<ChangeSet>(&other.name);
            }
        },
    )
    .await?;
    cx.commit(plan).await?;
    Ok(ExecuteChangeSetOutput::default())
}

pub(crate) async fn delete_change_set(
    cx: &Context,
    input: DeleteChangeSetInput,
) -> Result<DeleteChangeSetOutput, Error> {
    let name = input.change_set_name;
    match find_change_set(cx, input.stack_name.as_deref(), &name).await {
        Ok((_, found)) => {
            let mut plan = cx.plan();
            plan.remove::<ChangeSet>(&found.name);
            cx.commit(plan).await?;
        }
        Err(error) if error.code() == codes::CHANGE_SET_NOT_FOUND => {}
        Err(error) => return Err(error),
    }
    Ok(DeleteChangeSetOutput::default())
}

pub(crate) async fn list_change_sets(
    cx: &Context,
    input: ListChangeSetsInput,
) -> Result<ListChangeSetsOutput, Error> {
    let name = input.stack_name;
    let stack = find(cx, &name).await?;
    let stack = stack.ok_or_else(|| invalid(format!("Stack [{name}] does not exist")))?;
    let mut summaries = Vec::new();
    cx.each(
        &format!("{}/", stack.unique()),
        |found: StoredDocument<ChangeSet>| {
            let set = found.value;
            if set.is_executed() {
                return;
            }
            summaries.push(ChangeSetSummary {
                stack_id: Some(stack.id.clone()),
                stack_name: Some(stack.name.clone()),
                change_set_id: Some(set.id),
                change_set_name: Some(set.name),
                execution_status: Some(set.execution),
                status: Some(set.status),
                status_reason: set.reason,
                creation_time: Some(timestamp(set.created_ms)),
                description: set.description,
                include_nested_stacks: Some(false),
                ..ChangeSetSummary::default()
            });
        },
    )
    .await?;
    Ok(ListChangeSetsOutput {
        summaries: Some(summaries),
        next_token: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrupt_changes_are_an_error() {
        assert!(parse_changes("").unwrap().is_empty());
        assert!(parse_changes("[]").unwrap().is_empty());
        assert!(parse_changes("[{").is_err());
    }
}
