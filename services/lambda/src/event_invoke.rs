//! The settings for retries and destinations of a function's events: Put-, Update-, Get-, List- and
//! DeleteFunctionEventInvokeConfig.

use hearth_aws_protocol::{ApiError, Timestamp};
use hearth_core::attached::{
    Destinations, EventInvokeConfig, EventInvokeFields, FunctionSettingsChange, LATEST,
};
use hearth_core::fields::ModelFields;
use hearth_core::function::Function;
use hearth_core::name::{FunctionName, FunctionRef, Qualifier};
use hearth_kit::Context;

use super::attached::{change, if_missing, read_or};
use super::errors::api_error;
use super::{page, roles};
use crate::errors::invalid;
use crate::names::{function_named, unsigned};
use crate::part::lambda;
use crate::{
    DeleteFunctionEventInvokeConfigRequest, DestinationConfig, FunctionEventInvokeConfig,
    GetFunctionEventInvokeConfigRequest, ListFunctionEventInvokeConfigsRequest,
    ListFunctionEventInvokeConfigsResponse, OnFailure, OnSuccess,
    PutFunctionEventInvokeConfigRequest, UpdateFunctionEventInvokeConfigRequest,
};

const NO_FUNCTION: &str = "The function doesn't exist.";

pub(super) async fn put(
    cx: &Context,
    input: PutFunctionEventInvokeConfigRequest,
) -> Result<FunctionEventInvokeConfig, ApiError> {
    let members = members(
        input.maximum_retry_attempts,
        input.maximum_event_age_in_seconds,
        input.destination_config,
    )?;
    set(cx, input.function_name, input.qualifier, members, false).await
}

pub(super) async fn update(
    cx: &Context,
    input: UpdateFunctionEventInvokeConfigRequest,
) -> Result<FunctionEventInvokeConfig, ApiError> {
    let members = members(
        input.maximum_retry_attempts,
        input.maximum_event_age_in_seconds,
        input.destination_config,
    )?;
    set(cx, input.function_name, input.qualifier, members, true).await
}

async fn set(
    cx: &Context,
    name: String,
    qualifier: Option<String>,
    members: EventInvokeFields,
    is_update: bool,
) -> Result<FunctionEventInvokeConfig, ApiError> {
    let function = function_named(cx, &name, qualifier.as_deref())?;
    if let Some(destinations) = &members.destinations {
        check_destinations(cx, &function, destinations).await?;
    }
    let set = FunctionSettingsChange::SetEventInvoke {
        qualifier: function.qualifier.clone(),
        members,
        is_update,
    };
    let changed = change(cx, &function, set).await;
    let changed = changed.map_err(|error| if_missing(error, NO_FUNCTION))?;
    show(cx, &changed, &function)
}

/// Checks that a function may send to a mapping's on-failure destination.
pub(super) async fn check_failures(
    cx: &Context,
    name: &FunctionName,
    members: &ModelFields,
) -> Result<(), ApiError> {
    let config: Option<DestinationConfig> = members.get("DestinationConfig");
    let on_failure = config.and_then(|config| config.on_failure?.destination);
    let destinations = Destinations {
        on_success: None,
        on_failure: on_failure.filter(|arn| !arn.is_empty()),
    };
    if destinations.on_failure.is_none() {
        return Ok(());
    }
    let function = FunctionRef {
        account: cx.account().clone(),
        name: name.clone(),
        qualifier: None,
    };
    check_destinations(cx, &function, &destinations).await
}

/// Checks that the function may send to its destinations.
async fn check_destinations(
    cx: &Context,
    function: &FunctionRef,
    destinations: &Destinations,
) -> Result<(), ApiError> {
    let both = [&destinations.on_success, &destinations.on_failure];
    for destination in both.into_iter().flatten() {
        roles::check_owner(cx, function, destination)?;
    }
    if !lambda(cx).enforce_roles {
        return Ok(());
    }
    let found = read_or(cx, function, NO_FUNCTION).await?;
    let role = &found.latest.config.role;
    let mut both = both.into_iter().flatten();
    both.try_for_each(|to| roles::check_destination(cx, function, role, to))
}

pub(super) async fn get(
    cx: &Context,
    input: GetFunctionEventInvokeConfigRequest,
) -> Result<FunctionEventInvokeConfig, ApiError> {
    let name = input.function_name.as_str();
    let function = function_named(cx, name, input.qualifier.as_deref())?;
    let found = read_or(cx, &function, &not_found_message(cx, &function)).await?;
    show(cx, &found, &function)
}

pub(super) async fn delete(
    cx: &Context,
    input: DeleteFunctionEventInvokeConfigRequest,
) -> Result<(), ApiError> {
    let name = input.function_name.as_str();
    let function = function_named(cx, name, input.qualifier.as_deref())?;
    let delete = FunctionSettingsChange::DeleteEventInvoke {
        qualifier: function.qualifier.clone(),
    };
    let missing = not_found_message(cx, &function);
    let deleted = change(cx, &function, delete).await;
    deleted.map_err(|error| if_missing(error, &missing))?;
    Ok(())
}

pub(super) async fn list(
    cx: &Context,
    input: ListFunctionEventInvokeConfigsRequest,
) -> Result<ListFunctionEventInvokeConfigsResponse, ApiError> {
    let function = function_named(cx, &input.function_name, None)?;
    let after = input.marker.as_deref().map(page::from_marker).transpose()?;
    let found = read_or(cx, &function, NO_FUNCTION).await?;
    let all = found.attached.event_invoke.iter();
    let remaining = page::after(all, after);
    let region = &cx.region;
    let documents = remaining.map(|(qualifier, config)| {
        let document = document(&found, qualifier, config, region);
        (qualifier.to_string(), document)
    });
    let (configs, next_marker) = page::paginate(documents, page::size(input.max_items));
    Ok(ListFunctionEventInvokeConfigsResponse {
        function_event_invoke_configs: Some(configs),
        next_marker,
    })
}

fn members(
    retries: Option<i32>,
    max_age_s: Option<i32>,
    destinations: Option<DestinationConfig>,
) -> Result<EventInvokeFields, ApiError> {
    if retries.is_none() && max_age_s.is_none() && destinations.is_none() {
        return Err(invalid(
            "You must specify at least one of error handling or destination setting.",
        ));
    }
    // An empty ARN removes the destination.
    let provided = |arn: Option<String>| arn.filter(|arn| !arn.is_empty());
    let destinations = destinations.map(|sent| Destinations {
        on_success: provided(sent.on_success.and_then(|to| to.destination)),
        on_failure: provided(sent.on_failure.and_then(|to| to.destination)),
    });
    if let Some(arn) = destinations
        .as_ref()
        .and_then(Destinations::fifo_destination)
    {
        // Reject FIFO queues and topics as destinations, as AWS does ("a standard SQS queue", "a
        // standard SNS topic"). AWS's message for this error is not known.
        return Err(invalid(format!(
            "The destination {arn} is of the kind FIFO, which cannot be a destination."
        )));
    }
    Ok(EventInvokeFields {
        retries: retries.map(unsigned),
        max_age_s: max_age_s.map(unsigned),
        destinations,
    })
}

/// Returns AWS's 404, which is the same for a missing function and for a missing configuration.
/// Without a qualifier it names `$LATEST`.
fn not_found_message(cx: &Context, function: &FunctionRef) -> String {
    let named = FunctionRef {
        qualifier: Some(key(function)),
        ..function.clone()
    };
    let arn = named.arn(&cx.region);
    format!("The function {arn} doesn't have an EventInvokeConfig")
}

fn key(function: &FunctionRef) -> Qualifier {
    function.qualifier.clone().unwrap_or(LATEST)
}

fn show(
    cx: &Context,
    found: &Function,
    function: &FunctionRef,
) -> Result<FunctionEventInvokeConfig, ApiError> {
    let (key, region) = (key(function), &cx.region);
    let Some(config) = found.attached.event_invoke.get(&key) else {
        return Err(api_error(found.event_invoke_not_found(&key, region)));
    };
    Ok(document(found, &key, config, region))
}

fn document(
    function: &Function,
    qualifier: &Qualifier,
    config: &EventInvokeConfig,
    region: &str,
) -> FunctionEventInvokeConfig {
    let members = &config.members;
    let output = |n: Option<u32>| n.and_then(|n| i32::try_from(n).ok());
    let to = members.destinations.clone().unwrap_or_default();
    FunctionEventInvokeConfig {
        last_modified: Timestamp::from_unix_ms(config.last_modified.0),
        function_arn: Some(function.arn_named(Some(qualifier), region)),
        maximum_retry_attempts: output(members.retries),
        maximum_event_age_in_seconds: output(members.max_age_s),
        destination_config: Some(DestinationConfig {
            on_success: Some(OnSuccess {
                destination: to.on_success,
            }),
            on_failure: Some(OnFailure {
                destination: to.on_failure,
            }),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fifo_queues_and_topics_cannot_be_destinations() {
        let sent = |arn: &str, is_success: bool| {
            let destination = Some(arn.to_owned());
            let config = if is_success {
                DestinationConfig {
                    on_success: Some(OnSuccess { destination }),
                    on_failure: None,
                }
            } else {
                DestinationConfig {
                    on_success: None,
                    on_failure: Some(OnFailure { destination }),
                }
            };
            members(None, None, Some(config)).is_ok()
        };
        for is_success in [true, false] {
            assert!(!sent(
                "arn:aws:sqs:us-east-1:000000000000:q.fifo",
                is_success
            ));
            assert!(!sent(
                "arn:aws:sns:us-east-1:000000000000:t.fifo",
                is_success
            ));
            assert!(sent("arn:aws:sqs:us-east-1:000000000000:q", is_success));
            assert!(sent("arn:aws:s3:::bucket.fifo", is_success));
        }
    }
}
