//! AWS Lambda: its API, and all ways to run a function other than a direct invocation.
//!
//! - `functions`, `configuration`, `code`, `versions`, `aliases`, `layers`, `mappings` and so on:
//!   the handlers, a file for each family of operations.
//! - [`LambdaComponents`]: the node components that handlers need. `control` sends requests to the
//!   controllers.
//! - [`invoke`]: invocations, which gateways also run without a handler.
//! - [`events`]: asynchronous invocations. [`mapping`]: the rules of event source mappings, and
//!   [`sources`] their readers. [`function_url`]: the rules of function URLs.
//! - `authority`: the permissions of callers. `roles`: those of functions. `rules`: the cases in
//!   which Lambda departs from its own model.

mod account;
mod aliases;
mod attached;
mod authority;
mod cloudformation;
mod code;
mod code_source;
mod compatibility;
mod concurrency;
mod conditions;
mod configuration;
mod control;
mod dependent_members;
mod documents;
pub mod durable;
pub mod errors;
mod event_invoke;
pub mod events;
mod file_systems;
pub mod function_url;
mod functions;
mod image;
pub mod invoke;
mod keys;
mod layer_policy;
mod layers;
pub mod links;
pub mod mapping;
mod mappings;
pub mod model;
mod names;
mod page;
mod part;
mod permissions;
mod providers;
mod provisioned;
mod public_layers;
mod queue_check;
mod resources;
mod roles;
pub mod rules;
pub mod running;
mod runtime_config;
mod scaling;
mod sharing;
mod signature;
mod signing;
#[cfg_attr(
    not(feature = "brokers"),
    expect(
        dead_code,
        reason = "the readers of brokers share helpers with the others"
    )
)]
pub mod sources;
#[cfg(test)]
#[path = "../../../crates/routing/src/testing.rs"]
mod testing;
#[cfg(test)]
mod tests;
mod throttled;
mod uploads;
mod urls;
mod versions;
mod vpc;
pub mod web;

use std::sync::LazyLock;

use bytes::Bytes;
pub use code::describe_archive;
use hearth_aws_protocol::model::{Model, Operation as AwsOperation};
use hearth_aws_protocol::wire::{InputMembers, Route};
use hearth_aws_protocol::{ApiError, validate};
use hearth_core::limits::{
    CONTROL_REQUEST_MAX_BYTES, DOCUMENT_REQUEST_MAX_BYTES, SYNC_REQUEST_MAX_BYTES,
};
use hearth_kit::{BodyLimit, Service};
use http::Method;
use http::request::Parts;
pub use model::*;
pub use part::{CodeOptions, CodeTransfers, LambdaComponents};
pub use signature::ProfilesError;
pub use throttled::{ThrottleReason, throttled};

/// Lambda's API model from AWS, which defines its operations and their inputs and outputs.
pub static MODEL: LazyLock<Model> = LazyLock::new(|| {
    let mut model = Model::read(include_str!("../model.json"));
    model.malformed = codes::INVALID_REQUEST_CONTENT;
    model
});

/// The `Invoke` operation of the API model. It is looked up only once, because most requests call
/// it.
static INVOKE: LazyLock<&'static AwsOperation> = LazyLock::new(|| {
    let invoke = MODEL.operation("Invoke");
    invoke.expect("a test routes an invocation")
});

/// Returns the service with its operations and their handlers. The node must have the component
/// [`LambdaComponents`].
pub fn service() -> Service {
    let service = Service::new(&MODEL, |_, _, _| Vec::new())
        .with_provider(&cloudformation::PROVIDER)
        .with_authorizer(authority::authorize)
        .with_keys(conditions::KEYS)
        .with_tagged_list(|cx| Box::pin(functions::list::tagged(cx)))
        .with_tagged::<mapping::Mapping>("event-source-mapping:")
        .with_tagged::<hearth_core::signing::SigningConfig>("code-signing-config:")
        .with_tagged::<hearth_core::provider::CapacityProvider>("capacity-provider:")
        .with_resource_tags(conditions::tags)
        .with_router(route)
        .with_body_limits(body_limit)
        .with_validator(check)
        .with_background_task(durable::work);
    let service = durable::with_maintenance(service);
    add_execution_operations(add_resource_operations(add_function_operations(service)))
        .with_unsupported(
            "durable executions are stopped one by one",
            &[
                "CancelDurableExecutionJob",
                "GetDurableExecutionJob",
                "ListDurableExecutionJobs",
                "StopDurableExecutionsByFunction",
            ],
        )
        .with_unsupported(
            "a layer exists as long as it has a version",
            &["CreateLayer", "DeleteLayer", "GetLayer", "UpdateLayer"],
        )
}

/// Adds the operations on functions, their versions and their aliases.
fn add_function_operations(service: Service) -> Service {
    service
        .on(invoke::handle)
        .on(permissions::add)
        .on(aliases::create)
        .on(functions::create::handle)
        .on(urls::create)
        .on(aliases::delete)
        .on(functions::delete::handle)
        .on(concurrency::delete)
        .on(event_invoke::delete)
        .on(urls::delete)
        .on(provisioned::delete)
        .on(permissions::delete_document)
        .on(aliases::get)
        .on(functions::get::function)
        .on(concurrency::get)
        .on(functions::get::configuration)
        .on(event_invoke::get)
        .on(runtime_config::get_recursion)
        .on(scaling::get)
        .on(urls::get)
        .on(permissions::get)
        .on(provisioned::get)
        .on(permissions::get_document)
        .on(runtime_config::get_management)
        .on(invoke::handle_async)
        .on(aliases::list)
        .on(event_invoke::list)
        .on(urls::list)
        .on(functions::list::handle)
        .on(provisioned::list)
        .on(versions::list)
        .on(versions::publish)
        .on(concurrency::put)
        .on(event_invoke::put)
        .on(runtime_config::put_recursion)
        .on(scaling::put)
        .on(provisioned::put)
        .on(permissions::put_document)
        .on(runtime_config::put_management)
        .on(permissions::remove)
        .on(aliases::update)
        .on(functions::update::code)
        .on(functions::update::configuration)
        .on(event_invoke::update)
        .on(urls::update)
}

/// Adds the operations on durable executions.
fn add_execution_operations(service: Service) -> Service {
    service
        .on(durable::handlers::checkpoint)
        .on(durable::handlers::delete)
        .on(durable::handlers::get)
        .on(durable::handlers::history)
        .on(durable::handlers::state)
        .on(durable::handlers::list)
        .on(durable::handlers::fail)
        .on(durable::handlers::heartbeat)
        .on(durable::handlers::succeed)
        .on(durable::handlers::stop)
        .on(durable::pause::pause)
        .on(durable::pause::resume)
}

/// Adds the operations on layers, mappings, capacity providers, code signing, tags and the account.
fn add_resource_operations(service: Service) -> Service {
    service
        .on(layer_policy::add)
        .on(providers::create)
        .on(signing::create)
        .on(mappings::create)
        .on(providers::delete)
        .on(signing::delete)
        .on(mappings::delete)
        .on(signing::delete_function)
        .on(layers::delete)
        .on(account::get)
        .on(providers::get)
        .on(signing::get)
        .on(mappings::get)
        .on(signing::get_function)
        .on(layers::get)
        .on(layers::get_by_arn)
        .on(layer_policy::get)
        .on(providers::list)
        .on(signing::list)
        .on(mappings::list)
        .on(providers::list_versions)
        .on(signing::list_functions)
        .on(layers::list_versions)
        .on(layers::list)
        .on_tags(
            &["TagResource", "UntagResource", "ListTags"],
            resources::TAGS,
            |cx, request| Box::pin(resources::tags(cx, request)),
        )
        .on(layers::publish)
        .on(signing::put_function)
        .on(layer_policy::remove)
        .on(providers::update)
        .on(signing::update)
        .on(mappings::update)
}

/// Returns the size limit of an operation's request body. The limit depends on whether the body is
/// an invocation's payload, JSON that contains a code archive, or other JSON. In AWS's error
/// message, invoke operations are named by their IAM permission.
fn body_limit(operation: &'static str) -> BodyLimit {
    let (max_bytes, operation) = match operation {
        "Invoke" | "InvokeAsync" | "InvokeWithResponseStream" => {
            (SYNC_REQUEST_MAX_BYTES, "InvokeFunction")
        }
        "CreateFunction" | "PublishLayerVersion" | "UpdateFunctionCode" => {
            (CONTROL_REQUEST_MAX_BYTES, operation)
        }
        _ => (DOCUMENT_REQUEST_MAX_BYTES, operation),
    };
    BodyLimit {
        max_bytes,
        operation: Some(operation),
    }
}

/// Returns the operation of a request, and the labels of its path.
///
/// # Errors
/// `UnknownOperationException`.
pub fn route(parts: &Parts) -> Result<Route, ApiError> {
    match invocation(&parts.method, parts.uri.path()) {
        Some(route) => Ok(route),
        None => MODEL.route(parts, &[]),
    }
}

/// A fast path that routes an `Invoke` request whose function name has no percent escapes, with the
/// same result as the routing table. It exists because most requests are of this kind, and
/// searching the long table is slow.
fn invocation(method: &Method, path: &str) -> Option<Route> {
    let path = path.strip_prefix("/2015-03-31/functions/")?;
    let name = path.strip_suffix("/invocations")?;
    let is_plain = !name.is_empty() && !name.contains(['/', '%']);
    (*method == Method::POST && is_plain).then(|| Route {
        operation: &INVOKE,
        labels: vec![("FunctionName", name.to_owned())],
    })
}

/// Validates a request's members as Lambda does: against the API model's constraints first, then
/// against Lambda's additional rules.
///
/// # Errors
/// One message lists all constraints that the members violate.
pub fn check(operation: &AwsOperation, members: &InputMembers) -> Result<(), ApiError> {
    let Some(shape) = operation.input else {
        return Ok(());
    };
    rules::before_model(operation.name, &members.named)?;
    let payload_bytes = members.payload.as_ref().map(Bytes::len);
    let mut violations = validate::violations(shape, &members.named, payload_bytes);
    violations.retain(|violation| !rules::is_lenient(violation));
    validate::reject_violations(&violations)?;
    rules::after_model(operation.name, &members.named)
}
