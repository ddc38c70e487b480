//! AWS Lambda Web Functions: HTTP servers that scale to zero (ADR 85). Each revision is run by a
//! function of Lambda, so sandboxes, quotas, logs and bills are those of all functions.
//!
//! - `documents` has the stored type and its rules.
//! - `functions`, `revisions`, `endpoints` and `policy` have the handlers, and `jobs` the work that
//!   continues after their responses.
//! - `frontend` decides about each request to an endpoint, and `messages` has the rules for HTTP.

mod cloudformation;
mod documents;
mod endpoints;
mod frontend;
mod functions;
mod jobs;
mod lists;
mod messages;
pub mod model;
mod names;
mod policy;
mod revisions;

use std::sync::LazyLock;

pub use frontend::{INVOKE, WebRequest};
use hearth_aws_protocol::model::Model;
use hearth_kit::{Error, Service, TagRules};
pub use messages::{function_failure, platform_failure, server_response, unknown_endpoint};

use crate::documents::WebFunction;
use crate::model::codes;

/// The service's ID. Its name in signatures and actions is Lambda's.
pub const SERVICE: &str = "lambdaweb";
/// The beginning of the paths of all operations, after the slash.
pub const PATH_PREFIX: &str = "2025-03-07/";

/// The API as AWS's model describes it.
static MODEL: LazyLock<Model> = LazyLock::new(|| {
    Model::read(include_str!("../model.json")).with_validation_code(codes::VALIDATION)
});

const TAGS: TagRules = TagRules::new(|error| invalid(error.to_string()));

/// Returns the service with its operations and their handlers. The node must have Lambda's
/// components.
pub fn service() -> Service {
    Service::new(&MODEL, names::resources)
        .with_provider(&cloudformation::PROVIDER)
        .with_frontend(frontend::FRONTEND)
        .with_watched::<WebFunction>()
        .with_timers::<WebFunction>()
        .with_delivery_handler(jobs::attempt)
        .with_tagged::<WebFunction>("web-function/")
        .with_resource_tags(|cx, arn| {
            let name = arn.resource.split('/').nth(1).unwrap_or_default();
            Box::pin(cx.tags::<WebFunction>(name))
        })
        .tagging_on_create("TagResource", &["CreateWebFunction"])
        .on(functions::create)
        .on(functions::get)
        .on(functions::list)
        .on(functions::delete)
        .on(functions::account_settings)
        .on(revisions::create)
        .on(revisions::get)
        .on(revisions::list)
        .on(revisions::delete)
        .on(endpoints::create)
        .on(endpoints::get)
        .on(endpoints::list)
        .on(endpoints::update)
        .on(endpoints::delete)
        .on(policy::put)
        .on(policy::get)
        .on(policy::delete)
        .on_tags(
            &["TagResource", "UntagResource", "ListTags"],
            TAGS,
            |cx, request| Box::pin(functions::tags(cx, request)),
        )
}

fn invalid(text: impl Into<String>) -> Error {
    Error::new(codes::VALIDATION, text)
}

fn conflict(text: impl Into<String>) -> Error {
    Error::new(codes::CONFLICT, text)
}

fn over_quota(text: impl Into<String>) -> Error {
    Error::new(codes::SERVICE_QUOTA_EXCEEDED, text)
}

/// Returns the error for a missing resource. `kind` is a noun, such as `endpoint`.
fn not_found(kind: &str, name: &str) -> Error {
    let text = format!("The {kind} {name} does not exist.");
    Error::new(codes::RESOURCE_NOT_FOUND, text)
}
