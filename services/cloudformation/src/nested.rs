//! Nested stacks: a stack as a resource of another one.

use std::time::Duration;

use hearth_kit::Failure;
use serde_json::{Value, json};

use crate::documents::{Physical, Stack};
use crate::functions::text;
use crate::model::{CreateStackInput, DeleteStackInput, Parameter, Tag, UpdateStackInput};
use crate::stacks;
use crate::types::Job;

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
    settled(job, &name).await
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
    match stacks::update_stack(job.cx, input).await {
        Err(error) if error.message().contains("No updates are to be performed") => {}
        made => drop(made?),
    }
    settled(job, &name).await
}

pub(crate) async fn delete(job: &Job<'_>) -> Result<(), Failure> {
    let name = text(&job.handle("Name"));
    let input = DeleteStackInput {
        stack_name: name.clone(),
        ..DeleteStackInput::default()
    };
    stacks::delete_stack(job.cx, input).await?;
    for _ in 0..LOOKS_MAX {
        match job.cx.get::<Stack>(&name).await? {
            None => return Ok(()),
            Some(found) if !found.value.is_busy() => return Err(failed(&found.value)),
            Some(_) => job.cx.platform.wait(LOOK_EVERY).await,
        }
    }
    Err(Failure::new(
        "NotStabilized",
        "The nested stack is not deleted in time.",
        400,
    ))
}

fn failed(stack: &Stack) -> Failure {
    let reason = stack.reason.clone().unwrap_or_default();
    let text = format!(
        "Embedded stack {} was not successfully created: {reason}",
        stack.id
    );
    Failure::new("NotStabilized", text, 400)
}

/// Waits until the nested stack is complete, and returns its outputs as attributes.
async fn settled(job: &Job<'_>, name: &str) -> Result<Physical, Failure> {
    for _ in 0..LOOKS_MAX {
        let found = job.cx.get::<Stack>(name).await?;
        let Some(stack) = found.map(|found| found.value) else {
            return Err(Failure::new(
                "NotFound",
                format!("The nested stack {name} no longer exists."),
                404,
            ));
        };
        if stack.is_busy() {
            job.cx.platform.wait(LOOK_EVERY).await;
            continue;
        }
        if !["CREATE_COMPLETE", "UPDATE_COMPLETE"].contains(&stack.status.as_str()) {
            return Err(failed(&stack));
        }
        let outputs = stack.outputs.iter();
        let outputs = outputs.map(|output| {
            (
                format!("Outputs.{}", output.name),
                output.value.as_str().into(),
            )
        });
        return Ok(Physical {
            id: stack.id.clone(),
            attributes: outputs.collect(),
            handle: json!({ "Name": name })
                .as_object()
                .cloned()
                .unwrap_or_default(),
            ..Physical::default()
        });
    }
    Err(Failure::new(
        "NotStabilized",
        "The nested stack is not complete in time.",
        400,
    ))
}
