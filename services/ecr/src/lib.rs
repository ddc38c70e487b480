//! The repositories of Amazon ECR. The images themselves are stored in the operator's container
//! registry.
//!
//! This file maps the operations to their handlers. `repositories` manages repositories, `policies`
//! their policy documents and tags, and `images` queries the registry.

mod cloudformation;
mod images;
pub mod model;
mod policies;
mod repositories;
#[cfg(test)]
mod tests;

use std::sync::LazyLock;

use hearth_aws_protocol::model::Model;
use hearth_kit::{ArnScope, Service};
pub use images::ImageRegistry;
use serde_json::{Map, Value};

/// The service's API model from AWS, which defines its operations and their inputs and outputs.
static MODEL: LazyLock<Model> = LazyLock::new(|| Model::read(include_str!("../model.json")));

/// Returns the service with its operations and their handlers.
pub fn service() -> Service {
    Service::new(&MODEL, resources)
        .with_provider(&cloudformation::PROVIDER)
        .tagging_on_create("TagResource", &["CreateRepository"])
        .with_authorizer(policies::authorize)
        .with_tagged::<repositories::StoredRepository>("repository/")
        .with_resource_tags(|cx, arn| {
            Box::pin(cx.tags::<repositories::StoredRepository>(arn.type_and_id().1))
        })
        .on(repositories::create)
        .on(repositories::describe)
        .on(repositories::delete)
        .on(repositories::put_scanning)
        .on(repositories::put_mutability)
        .on(images::describe)
        .on(images::list)
        .on(images::token)
        .on(policies::set_policy)
        .on(policies::get_policy)
        .on(policies::delete_policy)
        .on(policies::put_lifecycle)
        .on(policies::get_lifecycle)
        .on(policies::delete_lifecycle)
        .on_tags(
            &["TagResource", "UntagResource", "ListTagsForResource"],
            repositories::TAGS,
            |cx, request| Box::pin(repositories::tags(cx, request)),
        )
}

/// Returns the ARNs of a request's repositories.
fn resources(scope: ArnScope<'_>, _: &str, members: &Map<String, Value>) -> Vec<String> {
    if let Some(arn) = members.get("resourceArn").and_then(Value::as_str) {
        return vec![arn.to_owned()];
    }
    let many = members.get("repositoryNames").and_then(Value::as_array);
    let all = members.get("repositoryName").into_iter();
    let all = all.chain(many.into_iter().flatten());
    let names = all.filter_map(Value::as_str);
    names.map(|name| arn(scope, name)).collect()
}

fn arn(scope: ArnScope<'_>, name: &str) -> String {
    scope.arn("ecr", &format!("repository/{name}"))
}
