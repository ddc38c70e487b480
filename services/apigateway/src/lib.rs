//! Amazon API Gateway, version 1: REST APIs.
//!
//! This file is the table of operations. `definition` has the parts of an API, `documents` the
//! stored types, and a file for each topic has the handlers. `openapi` reads and writes whole APIs.
//! `frontend` serves client requests to deployed APIs.

mod access;
mod account;
mod apis;
mod authorizers;
mod cloudformation;
mod definition;
mod deployments;
mod documentation;
mod documentation_versions;
mod documents;
mod domains;
mod entity;
mod errors;
mod frontend;
mod integrations;
mod keys;
mod large_values;
mod methods;
pub mod model;
mod models;
mod openapi;
mod patches;
mod plans;
mod resources;
mod responses;
mod snapshot;
mod stage_patches;
mod stages;
#[cfg(test)]
mod tests;
mod usage;
mod vpc_links;

use std::sync::LazyLock;

use hearth_apigateway_shared::access::tagged;
use hearth_apigateway_shared::access_log::{self, AccessLogs};
use hearth_apigateway_shared::authorizer::AuthorizerCache;
use hearth_apigateway_shared::jwt::IssuerKeyCache;
use hearth_aws_protocol::model::{Model, Operation};
use hearth_aws_protocol::shape::Location;
use hearth_aws_protocol::validate::{Violation, reject_violations, violations};
use hearth_kit::throttle::RateLimiters;
use hearth_kit::{Error, InputMembers, Service};

/// The API as AWS's model describes it.
static MODEL: LazyLock<Model> = LazyLock::new(|| Model::read(include_str!("../model.json")));

/// Returns the service with its operations and their handlers.
pub fn service() -> Service {
    let service = Service::new(&MODEL, |_, _, _| Vec::new())
        .with_provider(&cloudformation::PROVIDER)
        .with_authorizer(hearth_apigateway_shared::access::authorize)
        .with_tagged_documents::<documents::RestApi>(|cx, found| tagged(cx, "restapis", found))
        .with_tagged_documents::<documents::Stage>(|cx, found| tagged(cx, "restapis", found))
        .with_tagged_documents::<documents::ApiKey>(|cx, found| tagged(cx, "apikeys", found))
        .with_tagged_documents::<documents::UsagePlan>(|cx, found| tagged(cx, "usageplans", found))
        .with_tagged_documents::<documents::Domain>(|cx, found| tagged(cx, "domainnames", found))
        .with_resource_tags(access::tags)
        .with_validator(validate)
        .with_frontend(frontend::http_frontend())
        .with_component::<RateLimiters>()
        .with_component::<AuthorizerCache>()
        .with_component::<frontend::ResponseCache>()
        .with_component::<frontend::StageSamplers>()
        .with_component::<IssuerKeyCache>()
        .with_component::<AccessLogs>()
        .with_component::<usage::Counts>()
        .with_background_task(|cx| {
            let logs = access_log::work(cx.clone());
            Box::pin(async move {
                futures::join!(logs, usage::work(cx));
            })
        })
        .with_watched::<documents::RestApi>()
        .with_watched::<large_values::ValueChunk>()
        .with_watched::<documents::Stage>()
        .with_watched::<documents::Account>()
        .with_watched::<documents::ApiKey>()
        .with_watched::<documents::KeyValue>()
        .with_watched::<documents::UsagePlan>()
        .with_watched::<documents::PlanKey>()
        .with_watched::<documents::BasePath>()
        .with_watched::<documents::Domain>()
        .with_watched::<usage::KeyUsage>();
    add_account_operations(add_definition_operations(service))
}

/// Adds the operations on the parts of one API.
fn add_definition_operations(service: Service) -> Service {
    service
        .on(apis::create_rest_api)
        .on(apis::get_rest_api)
        .on(apis::get_rest_apis)
        .on(apis::update_rest_api)
        .on(apis::delete_rest_api)
        .on(openapi::import_rest_api)
        .on(openapi::put_rest_api)
        .on(openapi::export::get_export)
        .on(resources::create_resource)
        .on(resources::get_resource)
        .on(resources::get_resources)
        .on(resources::update_resource)
        .on(resources::delete_resource)
        .on(methods::put_method)
        .on(methods::get_method)
        .on(methods::update_method)
        .on(methods::delete_method)
        .on(methods::put_method_response)
        .on(methods::get_method_response)
        .on(methods::update_method_response)
        .on(methods::delete_method_response)
        .on(integrations::put_integration)
        .on(integrations::get_integration)
        .on(integrations::update_integration)
        .on(integrations::delete_integration)
        .on(integrations::put_integration_response)
        .on(integrations::get_integration_response)
        .on(integrations::update_integration_response)
        .on(integrations::delete_integration_response)
        .on(models::create_model)
        .on(models::get_model)
        .on(models::get_models)
        .on(models::update_model)
        .on(models::delete_model)
        .on(models::create_request_validator)
        .on(models::get_request_validator)
        .on(models::get_request_validators)
        .on(models::update_request_validator)
        .on(models::delete_request_validator)
        .on(authorizers::create_authorizer)
        .on(authorizers::get_authorizer)
        .on(authorizers::get_authorizers)
        .on(authorizers::update_authorizer)
        .on(authorizers::delete_authorizer)
        .on(responses::put_gateway_response)
        .on(responses::get_gateway_response)
        .on(responses::get_gateway_responses)
        .on(responses::update_gateway_response)
        .on(responses::delete_gateway_response)
        .on(documentation::create_documentation_part)
        .on(documentation::get_documentation_part)
        .on(documentation::get_documentation_parts)
        .on(documentation::update_documentation_part)
        .on(documentation::delete_documentation_part)
        .on(documentation::import_documentation_parts)
        .on(documentation_versions::create_documentation_version)
        .on(documentation_versions::get_documentation_version)
        .on(documentation_versions::get_documentation_versions)
        .on(documentation_versions::update_documentation_version)
        .on(documentation_versions::delete_documentation_version)
}

/// Adds the operations on deployments and on account-level entities.
fn add_account_operations(service: Service) -> Service {
    service
        .on(deployments::create_deployment)
        .on(deployments::get_deployment)
        .on(deployments::get_deployments)
        .on(deployments::update_deployment)
        .on(deployments::delete_deployment)
        .on(stages::create_stage)
        .on(stages::get_stage)
        .on(stages::get_stages)
        .on(stages::update_stage)
        .on(stages::delete_stage)
        .on(frontend::test_invoke_method)
        .on(stages::flush_stage_cache)
        .on(stages::flush_stage_authorizers_cache)
        .on(keys::create_api_key)
        .on(keys::get_api_key)
        .on(keys::get_api_keys)
        .on(keys::update_api_key)
        .on(keys::delete_api_key)
        .on(plans::create_usage_plan)
        .on(plans::get_usage_plan)
        .on(plans::get_usage_plans)
        .on(plans::update_usage_plan)
        .on(plans::delete_usage_plan)
        .on(plans::create_usage_plan_key)
        .on(plans::get_usage_plan_key)
        .on(plans::get_usage_plan_keys)
        .on(plans::delete_usage_plan_key)
        .on(usage::get_usage)
        .on(usage::update_usage)
        .on(domains::create_domain_name)
        .on(domains::get_domain_name)
        .on(domains::get_domain_names)
        .on(domains::update_domain_name)
        .on(domains::delete_domain_name)
        .on(domains::create_base_path_mapping)
        .on(domains::get_base_path_mapping)
        .on(domains::get_base_path_mappings)
        .on(domains::update_base_path_mapping)
        .on(domains::delete_base_path_mapping)
        .on(vpc_links::create_vpc_link)
        .on(vpc_links::get_vpc_link)
        .on(vpc_links::get_vpc_links)
        .on(vpc_links::update_vpc_link)
        .on(vpc_links::delete_vpc_link)
        .on(account::get_account)
        .on(account::update_account)
        .on_tags(
            &["TagResource", "UntagResource", "GetTags"],
            account::TAGS,
            |cx, request| Box::pin(account::tags(cx, request)),
        )
}

/// Checks an input against the constraints of the API model. API Gateway formats the error message
/// in its own way: members of the body come first, and are prefixed with the input's name, as in
/// `putIntegrationInput.type`. It also allows null as a map value.
fn validate(operation: &'static Operation, members: &InputMembers) -> Result<(), Error> {
    const NOT_NULL: &str = "Member must not be null]";
    let Some(shape) = operation.input else {
        return Ok(());
    };
    let payload_bytes = members.payload.as_ref().map(bytes::Bytes::len);
    let mut found = violations(shape, &members.named, payload_bytes);
    found.retain(|violation| {
        !violation
            .text
            .ends_with(&format!("constraint: [{NOT_NULL}"))
    });
    let is_in_body = |violation: &Violation| {
        let first = violation.path.split('.').next();
        let mut members = shape.members().iter();
        let member = members.find(|member| Some(member.name) == first);
        member.is_some_and(|member| member.location == Location::Body)
    };
    found.sort_by_key(|violation| !is_in_body(violation));
    let (first, rest) = operation.name.split_at(1);
    let input = format!("{}{rest}Input", first.to_ascii_lowercase());
    for violation in &mut found {
        violation.text = violation.text.replace(&format!(", {NOT_NULL}"), "]");
        if is_in_body(violation) {
            let path = format!("at '{}'", violation.path);
            let full = format!("at '{input}.{}'", violation.path);
            violation.text = violation.text.replacen(&path, &full, 1);
        }
    }
    reject_violations(&found)
}
