//! Event source mappings: Create, Get, List, Update and Delete. `crate::mapping` decides what
//! a mapping accepts, and when. A change takes effect immediately. Its transitional state is shown
//! briefly.

use hearth_aws_protocol::{ApiError, Timestamp};
use hearth_core::Arn;
use hearth_core::attached::NO_FUNCTION;
use hearth_core::ids::UnixMs;
use hearth_core::name::{FunctionName, FunctionRef, Qualifier, function_arn};
use hearth_kit::{
    Context, DocumentType, InputWithMembers, NewDocument, StoredDocument, TransactionBuilder,
    transact,
};
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::attached::check_shared;
use super::errors::{api_error, from_kit_error};
use super::event_invoke::check_failures;
use super::resources::{self, find};
use super::{page, queue_check};
use crate::control::read;
use crate::mapping::stream::ShardProgress;
use crate::mapping::{Mapping, MappingRequestFields, MappingTransition, mapping_arn};
use crate::names::function_named;
use crate::part::lambda;
use crate::resources::TAGS;
use crate::{
    CreateEventSourceMappingRequest, DeleteEventSourceMappingRequest,
    EventSourceMappingConfiguration, EventSourceMappingMetricsConfig, FilterCriteria,
    GetEventSourceMappingRequest, ListEventSourceMappingsRequest, ListEventSourceMappingsResponse,
    ProvisionedPollerConfig, ScalingConfig, UpdateEventSourceMappingRequest, codes,
};

/// The maximum number of items on a page: "returns a maximum of 100 items in each response, even if
/// you set the number higher".
const PAGE_MAX: usize = 100;

/// The members of requests that a mapping stores unchanged.
const PASSTHROUGH_MEMBERS: [&str; 19] = [
    "AmazonManagedKafkaEventSourceConfig",
    "BatchSize",
    "BisectBatchOnFunctionError",
    "DestinationConfig",
    "DocumentDBEventSourceConfig",
    "FilterCriteria",
    "FunctionResponseTypes",
    "KMSKeyArn",
    "LoggingConfig",
    "MaximumBatchingWindowInSeconds",
    "MaximumRecordAgeInSeconds",
    "MaximumRetryAttempts",
    "MetricsConfig",
    "ParallelizationFactor",
    "ProvisionedPollerConfig",
    "ScalingConfig",
    "SelfManagedKafkaEventSourceConfig",
    "SourceAccessConfigurations",
    "TumblingWindowInSeconds",
];

/// The members that describe the source and the starting position. They never change.
const KEPT_OF_NEW: [&str; 5] = [
    "Queues",
    "SelfManagedEventSource",
    "StartingPosition",
    "StartingPositionTimestamp",
    "Topics",
];

/// A document that records a function's newest mapping. Each creation of a mapping writes it, so
/// that concurrent creations for the same function conflict.
#[derive(Debug, Serialize, Deserialize)]
struct NewestMapping {
    id: String,
}

impl DocumentType for NewestMapping {
    const KIND: &'static str = "lambda/newest-mapping";
}

pub(super) async fn create(
    cx: &Context,
    sent: InputWithMembers<CreateEventSourceMappingRequest>,
) -> Result<EventSourceMappingConfiguration, ApiError> {
    let InputWithMembers {
        input,
        members: sent,
    } = sent;
    let function_name = Some(input.function_name.as_str());
    let mut members = MappingRequestFields {
        function: function(cx, function_name)?,
        source_arn: input.event_source_arn,
        enabled: input.enabled,
        members: resources::passthrough_members(
            &sent,
            &[&PASSTHROUGH_MEMBERS[..], &KEPT_OF_NEW[..]].concat(),
        ),
    };
    // AWS reports errors in this order: invalid members, a missing function, problems with the
    // queue.
    members.check_common().map_err(api_error)?;
    members.apply_documentdb_defaults();
    members.check_new().map_err(api_error)?;
    check_function(cx, function_name).await?;
    check_source(cx, function_name, members.source_arn.as_deref()).await?;
    let tags = TAGS.create(input.tags)?;
    let name = check_target(cx, &members).await?;
    let name = name.ok_or_else(no_function)?;
    check_failures(cx, &name, &members.members).await?;
    let mapping = Mapping::new(&cx.uuid(), &name, &members, UnixMs(cx.platform.unix_ms()));
    let mapping = mapping.map_err(api_error)?;
    transact!(cx, |plan| {
        record_newest(cx, &mapping, &mut plan).await?;
        check_others(cx, &mapping).await?;
        let new = NewDocument::new(&mapping.id, &mapping).with_tags(&tags);
        plan.create(new).map_err(from_kit_error)?;
    })
    .map_err(from_kit_error)?;
    Ok(document(cx, &mapping, None))
}

/// Records a mapping as its function's newest.
async fn record_newest(
    cx: &Context,
    mapping: &Mapping,
    plan: &mut TransactionBuilder,
) -> Result<(), ApiError> {
    let name = mapping.function.as_str();
    let value = NewestMapping {
        id: mapping.id.clone(),
    };
    let written = match find::<NewestMapping>(cx, name).await? {
        Some(known) => plan.replace(&StoredDocument { value, ..known }),
        None => plan.create(NewDocument::new(name, &value)),
    };
    written.map_err(from_kit_error)
}

/// Checks that no other mapping delivers the same events to the same function.
async fn check_others(cx: &Context, mapping: &Mapping) -> Result<(), ApiError> {
    let mut checked = Ok(());
    let check = |other: StoredDocument<Mapping>| {
        if checked.is_ok() {
            let (region, account) = (&cx.region, cx.account());
            checked = other.value.check_not_duplicate(mapping, region, account);
        }
    };
    cx.each("", check).await.map_err(from_kit_error)?;
    checked.map_err(api_error)
}

pub(super) async fn update(
    cx: &Context,
    sent: InputWithMembers<UpdateEventSourceMappingRequest>,
) -> Result<EventSourceMappingConfiguration, ApiError> {
    let InputWithMembers {
        input,
        members: sent,
    } = sent;
    let function_name = input.function_name.as_deref();
    check_function(cx, function_name).await?;
    let mut members = MappingRequestFields {
        function: function(cx, function_name)?,
        source_arn: None,
        enabled: input.enabled,
        members: resources::passthrough_members(&sent, &PASSTHROUGH_MEMBERS),
    };
    members.check_common().map_err(api_error)?;
    let id = input.uuid;
    if members.function.is_some() || members.depends_on_source() {
        let before = find::<Mapping>(cx, &id).await?.ok_or_else(not_found)?.value;
        // Harmless: the kind of a stored mapping was checked when it was created.
        members
            .check_destinations(before.kind().ok())
            .map_err(api_error)?;
        let is_other = names_other_function(&members, &before);
        if is_other {
            check_source(cx, function_name, before.source_arn.as_deref()).await?;
        }
        let named = members.function.as_ref().map(|(name, _)| name);
        let name = named.unwrap_or(&before.function);
        if members.members.has("DestinationConfig") {
            check_failures(cx, name, &members.members).await?;
        } else if is_other {
            check_failures(cx, name, &before.members).await?;
        }
        members.keep_group(&before).map_err(api_error)?;
    }
    check_target(cx, &members).await?;
    let now = UnixMs(cx.platform.unix_ms());
    let change = |found: &mut StoredDocument<Mapping>| {
        let before = &found.value;
        let settled = before.check_settled("update", now);
        let next = settled.and_then(|()| before.updated(&members, now));
        found.value = next.map_err(api_error)?;
        Ok(())
    };
    let result = last_result(cx, &id).await?;
    let changed = resources::change(cx, &id, not_found, change).await?;
    Ok(document(cx, &changed.value, result))
}

pub(super) async fn delete(
    cx: &Context,
    input: DeleteEventSourceMappingRequest,
) -> Result<EventSourceMappingConfiguration, ApiError> {
    let id = input.uuid;
    let result = last_result(cx, &id).await?;
    let (found, now) = transact!(cx, |plan| {
        let found = find::<Mapping>(cx, &id).await?.ok_or_else(not_found)?;
        let now = UnixMs(cx.platform.unix_ms());
        let settled = found.value.check_settled("delete", now);
        settled.map_err(api_error)?;
        plan.delete(&found);
        let newest = find::<NewestMapping>(cx, found.value.function.as_str()).await?;
        if let Some(newest) = newest.filter(|newest| newest.value.id == id) {
            plan.delete(&newest);
        }
        (found, now)
    })
    .map_err(from_kit_error)?;
    if let Err(error) = delete_positions(cx, &id).await {
        // Only warn, because leftover positions are harmless: nothing reads them after the
        // mapping is deleted.
        warn!(%error, id, "positions of a deleted event source mapping are left");
    }
    let deleted = Mapping {
        last_step: Some(MappingTransition::Deleting),
        last_modified: now,
        ..found.value
    };
    Ok(document(cx, &deleted, result))
}

/// Deletes the positions of a mapping in its stream.
async fn delete_positions(cx: &Context, id: &str) -> Result<(), ApiError> {
    let own = ShardProgress::name(id, "");
    loop {
        let found = cx.scan::<ShardProgress>(&own, None, PAGE_MAX).await;
        let (found, more) = found.map_err(from_kit_error)?;
        let mut plan = cx.plan();
        for one in &found {
            plan.remove::<ShardProgress>(&one.name);
        }
        if !found.is_empty() {
            resources::commit(cx, plan).await?;
        }
        if !more {
            return Ok(());
        }
    }
}

pub(super) async fn get(
    cx: &Context,
    input: GetEventSourceMappingRequest,
) -> Result<EventSourceMappingConfiguration, ApiError> {
    let found = find::<Mapping>(cx, &input.uuid).await?;
    let mapping = found.ok_or_else(not_found)?.value;
    Ok(document(cx, &mapping, last_result(cx, &mapping.id).await?))
}

/// Returns a mapping's `LastProcessingResult`, which its reader stores with its positions.
async fn last_result(cx: &Context, id: &str) -> Result<Option<String>, ApiError> {
    let own = ShardProgress::name(id, "");
    let positions = cx.scan::<ShardProgress>(&own, None, PAGE_MAX).await;
    let (positions, _) = positions.map_err(from_kit_error)?;
    Ok(ShardProgress::worst_result(
        positions.iter().map(|one| &one.value),
    ))
}

pub(super) async fn list(
    cx: &Context,
    input: ListEventSourceMappingsRequest,
) -> Result<ListEventSourceMappingsResponse, ApiError> {
    let request = input.max_items.and_then(|n| usize::try_from(n).ok());
    let limit = request.unwrap_or(PAGE_MAX).clamp(1, PAGE_MAX);
    let after: Option<String> = input.marker.as_deref().map(page::from_marker).transpose()?;
    let function = function(cx, input.function_name.as_deref())?;
    let source = input.event_source_arn;
    let take = |found: StoredDocument<Mapping>| {
        let mapping = found.value;
        let is_of = function.as_ref().is_none_or(|(name, qualifier)| {
            let is_any = qualifier.is_none() || *qualifier == mapping.qualifier;
            *name == mapping.function && is_any
        });
        let is_requested = is_of && (source.is_none() || source == mapping.source_arn);
        is_requested.then_some(mapping)
    };
    let (mappings, next_marker) = cx
        .list("", after, limit, take)
        .await
        .map_err(from_kit_error)?;
    let mut output = Vec::new();
    for one in &mappings {
        output.push(document(cx, one, last_result(cx, &one.id).await?));
    }
    Ok(ListEventSourceMappingsResponse {
        next_marker,
        event_source_mappings: Some(output),
    })
}

/// Returns AWS's 404 error for a mapping that does not exist.
fn not_found() -> ApiError {
    ApiError::new(
        codes::RESOURCE_NOT_FOUND,
        "The resource you requested does not exist.",
    )
}

fn no_function() -> ApiError {
    ApiError::new(codes::INVALID_PARAMETER_VALUE, NO_FUNCTION)
}

/// Checks that the named function, version or alias exists, and returns the function's name.
async fn check_target(
    cx: &Context,
    fields: &MappingRequestFields,
) -> Result<Option<FunctionName>, ApiError> {
    let Some((name, qualifier)) = &fields.function else {
        return Ok(None);
    };
    let function = FunctionRef {
        account: cx.account().clone(),
        name: name.clone(),
        qualifier: None,
    };
    let found = read(cx, &function)
        .await
        .map_err(|error| match error.code() {
            code if code == codes::RESOURCE_NOT_FOUND => no_function(),
            _ => error,
        })?;
    let named = found.check_qualifier_exists(qualifier.as_ref(), &cx.region);
    named.map_err(|_| no_function())?;
    Ok(Some(name.clone()))
}

type Target = Option<(FunctionName, Option<Qualifier>)>;

fn function(cx: &Context, name: Option<&str>) -> Result<Target, ApiError> {
    let Some(name) = name else { return Ok(None) };
    let function = function_named(cx, name, None)?;
    Ok(Some((function.name, function.qualifier)))
}

/// Rejects a function that isolates tenants, because no event source names the tenant of its
/// events.
async fn check_function(cx: &Context, name: Option<&str>) -> Result<(), ApiError> {
    let Some(name) = name else { return Ok(()) };
    let function = function_named(cx, name, None)?;
    check_shared(cx, &function, "Event source mapping").await
}

/// Whether an update points the mapping to a different function, or to a different version of it. A
/// different version counts because it may have another role and timeout.
fn names_other_function(fields: &MappingRequestFields, before: &Mapping) -> bool {
    let had = (&before.function, &before.qualifier);
    let named = fields.function.as_ref();
    named.is_some_and(|(name, qualifier)| (name, qualifier) != had)
}

/// Checks that the function may read the mapping's queue or stream. Brokers are not checked here:
/// their reader reports connection problems later.
async fn check_source(
    cx: &Context,
    name: Option<&str>,
    source: Option<&str>,
) -> Result<(), ApiError> {
    let (Some(name), Some(source)) = (name, source) else {
        return Ok(());
    };
    let function = function_named(cx, name, None)?;
    match Arn::parts(source).service {
        "sqs" => queue_check::check_queue(cx, &function, source).await,
        "dynamodb" | "kinesis" => queue_check::check_stream(cx, &function, source).await,
        _ => Ok(()),
    }
}

/// Whether a request's filter criteria contain any filter. Empty criteria remove the filters of a
/// mapping.
fn has_filters(criteria: &FilterCriteria) -> bool {
    let filters = criteria.filters.as_ref();
    filters.is_some_and(|filters| !filters.is_empty())
}

/// Whether a request's scaling configuration sets a concurrency limit. An empty configuration
/// removes the limit of a mapping.
fn has_limit(scaling: &ScalingConfig) -> bool {
    scaling.maximum_concurrency.is_some()
}

/// Whether a request's metrics configuration enables any metric. An empty configuration removes the
/// metrics of a mapping.
fn has_metrics(config: &EventSourceMappingMetricsConfig) -> bool {
    let metrics = config.metrics.as_ref();
    metrics.is_some_and(|metrics| !metrics.is_empty())
}

/// Whether a request's configuration sets provisioned pollers. An empty configuration removes the
/// pollers of a mapping.
fn has_pollers(config: &ProvisionedPollerConfig) -> bool {
    *config != ProvisionedPollerConfig::default()
}

/// Returns a mapping as AWS returns it.
fn document(
    cx: &Context,
    mapping: &Mapping,
    last_result: Option<String>,
) -> EventSourceMappingConfiguration {
    let (region, account) = (&cx.region, cx.account());
    // Harmless: the kind of a stored mapping was checked when it was created.
    let kind = mapping.kind().ok();
    let now = UnixMs(cx.platform.unix_ms());
    // If this gateway cannot read the source, say so in the mapping's state transition reason,
    // where users look when no events arrive.
    let is_read = mapping.enabled && mapping.transition_in_progress(now).is_none();
    let unreadable = lambda(cx).events.check_source(account, mapping).err();
    let reason = match unreadable.filter(|_| is_read) {
        Some(reason) => Some(format!("No events are sent to the function: {reason}.")),
        None => kind.map(|kind| kind.user_reason().to_owned()),
    };
    let arn = function_arn(region, account, &mapping.function);
    let members = &mapping.members;
    EventSourceMappingConfiguration {
        uuid: Some(mapping.id.clone()),
        event_source_mapping_arn: Some(mapping_arn(region, account, &mapping.id)),
        event_source_arn: mapping.source_arn.clone(),
        function_arn: Some(match &mapping.qualifier {
            Some(qualifier) => format!("{arn}:{qualifier}"),
            None => arn,
        }),
        last_modified: Timestamp::from_unix_ms(mapping.last_modified.0),
        last_processing_result: last_result.or_else(|| kind?.last_result().map(str::to_owned)),
        state: Some(mapping.state(now).to_owned()),
        state_transition_reason: reason,
        starting_position: members.get("StartingPosition"),
        starting_position_timestamp: members.get("StartingPositionTimestamp"),
        batch_size: members.get("BatchSize"),
        maximum_batching_window_in_seconds: members.get("MaximumBatchingWindowInSeconds"),
        parallelization_factor: members.get("ParallelizationFactor"),
        filter_criteria: members.get("FilterCriteria").filter(has_filters),
        filter_criteria_error: None,
        // An empty ARN means that an update removed the mapping's KMS key.
        kms_key_arn: members
            .get("KMSKeyArn")
            .filter(|arn: &String| !arn.is_empty()),
        metrics_config: members.get("MetricsConfig").filter(has_metrics),
        logging_config: members.get("LoggingConfig"),
        scaling_config: members.get("ScalingConfig").filter(has_limit),
        destination_config: members.get("DestinationConfig"),
        topics: members.get("Topics"),
        queues: members.get("Queues"),
        source_access_configurations: members.get("SourceAccessConfigurations"),
        self_managed_event_source: members.get("SelfManagedEventSource"),
        maximum_record_age_in_seconds: members.get("MaximumRecordAgeInSeconds"),
        bisect_batch_on_function_error: members.get("BisectBatchOnFunctionError"),
        maximum_retry_attempts: members.get("MaximumRetryAttempts"),
        tumbling_window_in_seconds: members.get("TumblingWindowInSeconds"),
        function_response_types: members.get("FunctionResponseTypes"),
        amazon_managed_kafka_event_source_config: members
            .get("AmazonManagedKafkaEventSourceConfig"),
        self_managed_kafka_event_source_config: members.get("SelfManagedKafkaEventSourceConfig"),
        document_db_event_source_config: members.get("DocumentDBEventSourceConfig"),
        provisioned_poller_config: members.get("ProvisionedPollerConfig").filter(has_pollers),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_is_asked_again_for_another_function() {
        let fields = |name: &str, qualifier: Option<&str>| {
            let qualifier = qualifier.map(|text| text.parse().unwrap());
            MappingRequestFields {
                function: Some((name.parse().unwrap(), qualifier)),
                source_arn: Some("arn:aws:sqs:us-east-1:000000000000:q".to_owned()),
                ..MappingRequestFields::default()
            }
        };
        let name = "f".parse().unwrap();
        let before = Mapping::new("m", &name, &fields("f", Some("live")), UnixMs(0)).unwrap();
        let is_requested = |fields| names_other_function(&fields, &before);
        assert!(is_requested(fields("g", Some("live"))));
        assert!(is_requested(fields("f", None)));
        assert!(!is_requested(fields("f", Some("live"))));
        assert!(!is_requested(MappingRequestFields::default()));
    }
}
