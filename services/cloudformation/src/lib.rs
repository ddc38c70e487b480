//! AWS CloudFormation: stacks of resources, created from templates.
//!
//! A request checks the whole template and stores what is to be done. A gateway then executes it
//! (`work`), step by step, and another gateway resumes if it dies.
//!
//! - `template`, `functions`, `parameters`, `scope`: templates, as pure rules.
//! - `macros`, `serverless`, `foreach`: transforms.
//! - `steps`: the decisions of an operation. `run` executes them, `work` finds operations.
//! - `desired`, `ownership`, `cleanup`: the state that a resource gets, and what may be deleted.
//! - `types`: CloudFormation's own resource types. The others are in their services.
//! - `check`: the dry run of `hearth check`.
//! - `drift`: the differences between a template and its resources.
//! - `import`: existing resources that become part of a stack.
//! - `stack_outputs`: the outputs that a template reads from other stacks.
//! - `requests`: changes of single resources, for the Cloud Control API.
//! - `stacks`, `change_sets`, `describe`, `events`, `exports`, `templates`: the handlers.

mod access;
mod assertions;
mod change_sets;
pub mod check;
mod cidr;
mod cleanup;
mod compatibility;
mod definition;
mod describe;
mod desired;
mod documents;
mod drift;
mod dynamic;
mod events;
mod exports;
mod foreach;
mod functions;
mod import;
mod lease;
mod macros;
pub mod model;
mod names;
mod nested;
mod notices;
mod ownership;
mod parameters;
mod preview;
mod record;
mod registry;
pub mod requests;
mod run;
mod scope;
mod serverless;
mod signals;
mod source;
mod stack_outputs;
mod stacks;
mod steps;
mod template;
mod templates;
#[cfg(test)]
mod tests;
mod text;
mod types;
mod work;

use std::sync::LazyLock;

use hearth_aws_protocol::model::Model;
use hearth_kit::{Error, Service, StoredDocument, TaggedResource};

use crate::documents::Stack;
use crate::model::codes;

/// The API as AWS's model describes it.
static MODEL: LazyLock<Model> = LazyLock::new(|| Model::read(include_str!("../model.json")));

/// Returns the service with its operations and their handlers.
pub fn service() -> Service {
    Service::new(&MODEL, |_, _, _| Vec::new())
        .with_provider(&types::PROVIDER)
        .with_authorizer(access::authorize)
        .with_keys(access::KEYS)
        .with_tagged_documents::<Stack>(|_, StoredDocument { value: stack, .. }| {
            if stack.is_deleted() {
                Vec::new()
            } else {
                vec![TaggedResource::new(stack.id, stack.current.tags)]
            }
        })
        .with_resource_tags(access::tags)
        .with_validator(access::validate)
        .with_watched::<Stack>()
        .with_background_task(work::work)
        .with_periodic_task(|cx| Box::pin(requests::delete_expired(cx)))
        .with_frontend(signals::FRONTEND)
        .on(change_sets::create_change_set)
        .on(change_sets::delete_change_set)
        .on(change_sets::describe_change_set)
        .on(change_sets::execute_change_set)
        .on(change_sets::list_change_sets)
        .on(describe::describe_stack_resource)
        .on(describe::describe_stack_resources)
        .on(describe::describe_stacks)
        .on(describe::list_stack_resources)
        .on(describe::list_stacks)
        .on(drift::describe_stack_drift_detection_status)
        .on(drift::describe_stack_resource_drifts)
        .on(drift::detect_stack_drift)
        .on(drift::detect_stack_resource_drift)
        .on(events::describe_stack_events)
        .on(exports::list_exports)
        .on(exports::list_imports)
        .on(registry::describe_type)
        .on(stacks::cancel_update_stack)
        .on(stacks::continue_update_rollback)
        .on(stacks::create_stack)
        .on(stacks::delete_stack)
        .on(stacks::rollback_stack)
        .on(stacks::update_stack)
        .on(stacks::update_termination_protection)
        .on(templates::describe_account_limits)
        .on(templates::get_template)
        .on(templates::get_template_summary)
        .on(templates::validate_template)
}

/// The reason of an error that a transform caused. Clients do not see it.
const TRANSFORM_FAILED: &str = "TransformFailed";
/// The reason of the error for an update that changes nothing. Clients do not see it.
const NO_UPDATES: &str = "NoUpdates";

/// Returns the validation error for a transform that failed.
fn transform_error(text: impl Into<String>) -> Error {
    invalid(text).with_reason(TRANSFORM_FAILED)
}

/// Returns the validation error for a request or a template.
fn invalid(text: impl Into<String>) -> Error {
    Error::new(codes::VALIDATION, text)
}
