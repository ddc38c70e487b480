//! Nested stacks: a stack as a resource of another one.

use std::time::Duration;

use hearth_kit::{Context, Error, Failure};
use serde_json::{Map, Value, json};

use crate::documents::{Kind, Output, Physical, Stack};
use crate::functions::text;
use crate::model::{
    ContinueUpdateRollbackInput, CreateStackInput, DeleteStackInput, Parameter, Tag,
    UpdateStackInput,
};
use crate::stacks::{self, Cleanup};
use crate::types::Job;

pub(crate) const TYPE: &str = "AWS::CloudFormation::Stack";
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The longest operation: a day.
const LOOKS_MAX: u32 = 432_000;
const CAPABILITIES: [&str; 3] = [
    "CAPABILITY_IAM",
    "CAPABILITY_NAMED_IAM",
    "CAPABILITY_AUTO_EXPAND",
];

fn parameters(job: &Job<'_>) -> Vec<Parameter> {
    let given = job.property("Parameters").and_then(Value::as_object);
    let one = |(key, value): (&String, &Value)| Parameter {
        parameter_key: Some(key.clone()),
        parameter_value: Some(match value {
            Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(","),
            one => text(one),
        }),
        ..Parameter::default()
    };
    given.into_iter().flatten().map(one).collect()
}

fn tags(job: &Job<'_>) -> Vec<Tag> {
    let tags = job.tags().into_iter();
    tags.map(|(key, value)| Tag { key, value }).collect()
}

pub(crate) async fn create(job: &Job<'_>) -> Result<Physical, Failure> {
    let name = job.name("", 128);
    let input = CreateStackInput {
        stack_name: name.clone(),
        template_url: job.text("TemplateURL"),
        parameters: Some(parameters(job)),
        capabilities: Some(CAPABILITIES.map(str::to_owned).to_vec()),
        disable_rollback: Some(true),
        notification_ar_ns: Some(job.stack.notification_arns.clone()),
        tags: Some(tags(job)),
        ..CreateStackInput::default()
    };
    match stacks::create(job.cx, input, Some(&job.stack.id)).await {
        Err(error) if error.code().name == "AlreadyExistsException" => {}
        made => drop(made?),
    }
    let handle = json!({ "Name": name });
    job.note(&Physical {
        id: name.clone(),
        handle: handle.as_object().cloned().unwrap_or_default(),
        ..Physical::default()
    });
    settled(job, &name, "CREATE_COMPLETE").await
}

pub(crate) async fn update(job: &Job<'_>) -> Result<Physical, Failure> {
    let name = text(&job.handle("Name"));
    let input = UpdateStackInput {
        stack_name: name.clone(),
        template_url: job.text("TemplateURL"),
        parameters: Some(parameters(job)),
        capabilities: Some(CAPABILITIES.map(str::to_owned).to_vec()),
        tags: Some(tags(job)),
        ..UpdateStackInput::default()
    };
    // A gateway that died may have begun the same update.
    let current = idle(job.cx, &name).await?;
    if current.is_some_and(|stack| stack.status == "UPDATE_ROLLBACK_FAILED") {
        let input = ContinueUpdateRollbackInput {
            stack_name: name.clone(),
            ..ContinueUpdateRollbackInput::default()
        };
        stacks::continue_update_rollback(job.cx, input).await?;
        idle(job.cx, &name).await?;
    }
    match stacks::update(job.cx, input, Cleanup::Deferred).await {
        // The nested stack may have rolled back by itself.
        Err(error) if error.message().contains("No updates are to be performed") => {
            settled(job, &name, "UPDATE_ROLLBACK_COMPLETE").await
        }
        Err(error) => Err(error.into()),
        Ok(_) => settled(job, &name, "UPDATE_COMPLETE").await,
    }
}

/// Lets a nested stack delete the resources that it has kept for a rollback of its parent.
///
/// # Errors
/// The controllers do not respond.
pub(crate) async fn clean_up(cx: &Context, id: &str) -> Result<(), Error> {
    let name = id.split('/').nth(1).unwrap_or(id);
    let is_waiting = |stack: &Stack| {
        stack.settings.is_cleanup_deferred && stack.status.ends_with("_COMPLETE") && stack.id == id
    };
    if let Some(stack) = idle(cx, name).await?.filter(is_waiting) {
        let mut operation = stacks::operation(cx, Kind::Update, None);
        operation.is_rollback = stack.status == "UPDATE_ROLLBACK_COMPLETE";
        operation.target = stack.current.clone();
        stacks::begin(cx, &stack, operation, |_| {}).await?;
        idle(cx, name).await?;
    }
    Ok(())
}

/// Waits until a stack has no operation, and returns it. It is still busy after the longest wait.
async fn idle(cx: &Context, name: &str) -> Result<Option<Stack>, Error> {
    let mut stack = None;
    for _ in 0..LOOKS_MAX {
        stack = cx.get::<Stack>(name).await?.map(|found| found.value);
        if !stack.as_ref().is_some_and(Stack::is_busy) {
            break;
        }
        cx.platform.wait(LOOK_EVERY).await;
    }
    Ok(stack)
}

pub(crate) async fn delete(job: &Job<'_>) -> Result<(), Failure> {
    let name = text(&job.handle("Name"));
    let input = DeleteStackInput {
        stack_name: name.clone(),
        ..DeleteStackInput::default()
    };
    stacks::delete_stack(job.cx, input).await?;
    match idle(job.cx, &name).await? {
        None => Ok(()),
        Some(stack) => Err(failed(&stack)),
    }
}

fn failed(stack: &Stack) -> Failure {
    let reason = stack.reason.clone().unwrap_or_default();
    let text = format!(
        "Embedded stack {} was not successfully created: {reason}",
        stack.id
    );
    Failure::new("NotStabilized", text, 400)
}

/// Waits until the nested stack is complete or has the status `accepted`, and returns its outputs as
/// attributes.
async fn settled(job: &Job<'_>, name: &str, accepted: &str) -> Result<Physical, Failure> {
    let Some(stack) = idle(job.cx, name).await? else {
        let text = format!("The nested stack {name} no longer exists.");
        return Err(Failure::new("NotFound", text, 404));
    };
    if !["CREATE_COMPLETE", "UPDATE_COMPLETE", accepted].contains(&stack.status.as_str()) {
        return Err(failed(&stack));
    }
    let attribute = |output: Output| (format!("Outputs.{}", output.name), output.value.into());
    Ok(Physical {
        id: stack.id,
        attributes: stack.outputs.into_iter().map(attribute).collect(),
        handle: Map::from_iter([("Name".to_owned(), name.into())]),
        ..Physical::default()
    })
}
