//! Amazon EventBridge: buses, and rules that deliver their events to functions, queues, topics,
//! other buses and HTTP endpoints.
//!
//! This file is the table of operations. `documents` has the stored types.
//!
//! - `buses`, `rules` and `targets` have the handlers of the control operations.
//! - `put` accepts events, `publish` finds the matching rules using the index in `routes`, and
//!   `deliver` delivers an event to a target. `input` and `paths` build a target's input.
//! - `schedules` has the scheduled rules.
//! - `connections` and `destinations` define HTTP endpoints, and `http` sends requests to them with
//!   the `tokens` that they require.
//! - `archives` store events, and `replays` publish them again.

mod access;
mod archives;
mod buses;
mod checks;
mod cloudformation;
mod connections;
mod deliver;
mod destinations;
mod documents;
mod event;
mod http;
mod input;
mod keys;
mod metrics;
pub mod model;
mod names;
mod paths;
mod publish;
mod put;
mod replays;
mod routes;
mod rules;
mod schedules;
mod targets;
#[cfg(test)]
mod tests;
mod tokens;

use std::sync::LazyLock;

use hearth_aws_protocol::model::Model;
use hearth_kit::pattern::InvalidPattern;
use hearth_kit::{
    Context, Error, HandlerFuture, InputMembers, SerializedOutput, Service, TaggedResource,
};

use crate::documents::{Archive, Bus, Rule};
pub use crate::http::{ConnectionParameters, invoke as call_api, send as call_destination};
pub use crate::input::fill as fill_template;
use crate::model::codes;
pub use crate::paths::find as find_path;

/// The service's API model from AWS, which defines its operations and their inputs and outputs.
static MODEL: LazyLock<Model> = LazyLock::new(|| Model::read(include_str!("../model.json")));

/// EventBridge's service principal, as named in the resource policies of functions, queues and
/// topics.
const PRINCIPAL: &str = "events.amazonaws.com";
/// The default page size.
const PAGE: usize = 100;

/// Returns the service with its operations and their handlers.
pub fn service() -> Service {
    let service = Service::new(&MODEL, |_, _, _| Vec::new())
        .with_provider(&cloudformation::PROVIDER)
        .tagging_on_create("TagResource", &["CreateEventBus", "PutRule"])
        .on(buses::create_event_bus)
        .on(buses::update_event_bus)
        .on(buses::delete_event_bus)
        .on(buses::describe_event_bus)
        .on(buses::list_event_buses)
        .on(buses::put_permission)
        .on(buses::remove_permission)
        .on(rules::put_rule)
        .on(rules::delete_rule)
        .on(rules::describe_rule)
        .on(rules::enable_rule)
        .on(rules::disable_rule)
        .on(rules::list_rules)
        .on(rules::list_rule_names_by_target)
        .on(targets::put_targets)
        .on(targets::remove_targets)
        .on(targets::list_targets_by_rule)
        .on_tags(
            &["TagResource", "UntagResource", "ListTagsForResource"],
            buses::TAGS,
            |cx, request| Box::pin(buses::tags(cx, request)),
        )
        .on(put::put_events)
        .on(put::test_event_pattern)
        .with_authorizer(access::authorize)
        .with_keys(access::KEYS)
        .with_tagged::<Bus>("event-bus/")
        .with_tagged_documents::<Rule>(|cx, found| {
            vec![TaggedResource::new(
                names::rule_arn(cx, &found.name),
                found.tags,
            )]
        })
        .with_resource_tags(access::tags)
        .with_validator(checks::check)
        .with_watched::<Bus>()
        .with_watched::<Rule>()
        .with_watched::<Archive>()
        .with_component::<routes::RuleCache>()
        .with_component::<tokens::TokenCache>()
        .with_delivery_handler(deliver::attempt)
        .with_timers::<Rule>()
        .with_timers::<documents::Replay>()
        .with_timers::<documents::Connection>()
        .with_periodic_task(|cx| Box::pin(replays::delete_expired(cx)));
    with_servers_and_archives(service)
}

/// Adds the operations for HTTP endpoints and for archives.
fn with_servers_and_archives(service: Service) -> Service {
    service
        .on_each(&["CreateConnection", "UpdateConnection"], connect)
        .on(connections::describe_connection)
        .on(connections::list_connections)
        .on(connections::delete_connection)
        .on(connections::deauthorize_connection)
        .on(destinations::create_api_destination)
        .on(destinations::update_api_destination)
        .on(destinations::describe_api_destination)
        .on(destinations::list_api_destinations)
        .on(destinations::delete_api_destination)
        .on(archives::create_archive)
        .on(archives::update_archive)
        .on(archives::describe_archive)
        .on(archives::list_archives)
        .on(archives::delete_archive)
        .on(replays::start_replay)
        .on(replays::cancel_replay)
        .on(replays::describe_replay)
        .on(replays::list_replays)
        .with_unsupported(
            "no partner sends events to a cluster",
            &[
                "ActivateEventSource",
                "CreatePartnerEventSource",
                "DeactivateEventSource",
                "DeletePartnerEventSource",
                "DescribeEventSource",
                "DescribePartnerEventSource",
                "ListEventSources",
                "ListPartnerEventSourceAccounts",
                "ListPartnerEventSources",
                "PutPartnerEvents",
            ],
        )
        .with_unsupported(
            "a cluster has one region",
            &[
                "CreateEndpoint",
                "DeleteEndpoint",
                "DescribeEndpoint",
                "ListEndpoints",
                "UpdateEndpoint",
            ],
        )
}

/// Creates or updates a connection. The authorization parameters are passed on as the client sent
/// them, because the connection's secret stores them.
fn connect<'a>(
    cx: &'a Context,
    operation: &'static str,
    members: InputMembers,
) -> HandlerFuture<'a> {
    Box::pin(async move {
        let parameters = members.named.get("AuthParameters").cloned();
        let parameters = parameters.unwrap_or_default();
        match operation {
            "CreateConnection" => {
                let input = members.into_input()?;
                SerializedOutput::from_output(&connections::create(cx, input, parameters).await?)
            }
            _ => {
                let input = members.into_input()?;
                SerializedOutput::from_output(&connections::update(cx, input, parameters).await?)
            }
        }
    })
}

fn validation(text: impl Into<String>) -> Error {
    Error::new(codes::VALIDATION, text)
}

fn not_found(text: impl Into<String>) -> Error {
    Error::new(codes::RESOURCE_NOT_FOUND, text)
}

fn taken(text: impl Into<String>) -> Error {
    Error::new(codes::RESOURCE_ALREADY_EXISTS, text)
}

fn invalid_pattern(reason: InvalidPattern) -> Error {
    Error::new(codes::INVALID_EVENT_PATTERN, reason.to_string())
}

/// Converts a message log error.
fn log_failure(error: hearth_core::Error) -> Error {
    Error::new(codes::INTERNAL, error.message.clone()).with_source(error)
}

/// Decodes a pagination token to the name after which the next page starts.
fn after(token: Option<&str>) -> Result<Option<String>, Error> {
    hearth_kit::page::start(token, || validation("Parameter NextToken is not valid."))
}

/// Returns the page size for the `Limit` of a request.
fn limit(request: Option<i32>) -> usize {
    let request = request.and_then(|limit| usize::try_from(limit).ok());
    request.unwrap_or(PAGE).clamp(1, PAGE)
}
