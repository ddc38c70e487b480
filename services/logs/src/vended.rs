//! Deliveries of logs that other services write: PutDeliveryDestination and related operations.
//!
//! Hearth's services write to log groups themselves, so no resource can be the source of a
//! delivery. Destinations are stored and returned for tools that create them first.

use hearth_aws_protocol::ApiError;
use hearth_core::Arn;
use hearth_core::store::DocumentType;
use hearth_kit::{Context, NewDocument, StoredDocument, page, transact};
use serde::{Deserialize, Serialize};

use super::metric_filters::PAGE;
use crate::resources::TAGS;
use crate::{
    CreateDeliveryRequest, CreateDeliveryResponse, DeleteDeliveryDestinationPolicyRequest,
    DeleteDeliveryDestinationRequest, DeleteDeliveryRequest, DeleteDeliverySourceRequest,
    DeliveryDestination as ApiDeliveryDestination, DeliveryDestinationConfiguration,
    DescribeDeliveriesRequest, DescribeDeliveriesResponse, DescribeDeliveryDestinationsRequest,
    DescribeDeliveryDestinationsResponse, DescribeDeliverySourcesRequest,
    DescribeDeliverySourcesResponse, GetDeliveryDestinationPolicyRequest,
    GetDeliveryDestinationPolicyResponse, GetDeliveryDestinationRequest,
    GetDeliveryDestinationResponse, GetDeliveryRequest, GetDeliveryResponse,
    GetDeliverySourceRequest, GetDeliverySourceResponse, Policy,
    PutDeliveryDestinationPolicyRequest, PutDeliveryDestinationPolicyResponse,
    PutDeliveryDestinationRequest, PutDeliveryDestinationResponse, PutDeliverySourceRequest,
    PutDeliverySourceResponse, codes,
};

/// A stored log delivery destination. Its document is named after the destination.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct DeliveryDestination {
    kind: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    target: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    format: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    role: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    policy: Option<String>,
}

impl DocumentType for DeliveryDestination {
    const KIND: &'static str = "logs/delivery-destination";
}

/// Returns AWS's error for a missing resource.
fn missing(kind: &str) -> ApiError {
    let text = format!("Requested {kind} does not exist in this account.");
    ApiError::new(codes::RESOURCE_NOT_FOUND, text)
}

fn no_destination() -> ApiError {
    missing("Delivery Destination")
}

fn no_source() -> ApiError {
    missing("Delivery Source")
}

/// Returns AWS's destination type for the ARN of a target resource, or `None` for an unsupported
/// service.
fn kind(target: &str) -> Option<&'static str> {
    match Arn::parse(target)?.service {
        "s3" => Some("S3"),
        "logs" => Some("CWL"),
        "firehose" => Some("FH"),
        _ => None,
    }
}

fn to_output(cx: &Context, name: &str, destination: DeliveryDestination) -> ApiDeliveryDestination {
    let target = destination.target;
    let configuration = target.map(|target| DeliveryDestinationConfiguration {
        destination_resource_arn: target,
    });
    ApiDeliveryDestination {
        name: Some(name.to_owned()),
        arn: Some(cx.arn("logs", &format!("delivery-destination:{name}"))),
        delivery_destination_type: Some(destination.kind),
        output_format: destination.format,
        delivery_destination_configuration: configuration,
        role_arn: destination.role,
        tags: None,
    }
}

pub(super) async fn put(
    cx: &Context,
    input: PutDeliveryDestinationRequest,
) -> Result<PutDeliveryDestinationResponse, ApiError> {
    let name = input.name;
    let configuration = input.delivery_destination_configuration;
    let target = configuration.map(|one| one.destination_resource_arn);
    let by_target = target.as_deref().and_then(kind).map(str::to_owned);
    let kind = by_target.or(input.delivery_destination_type);
    let desired = DeliveryDestination {
        kind: kind.ok_or_else(|| {
            ApiError::validation("The destination's resource is not a supported one.")
        })?,
        target,
        format: input.output_format,
        role: input.role_arn,
        policy: None,
    };
    let tags = TAGS.create(input.tags)?;
    transact!(cx, |plan| {
        match cx.get::<DeliveryDestination>(&name).await? {
            Some(mut found) => {
                let policy = found.value.policy.take();
                found.value = DeliveryDestination {
                    policy,
                    ..desired.clone()
                };
                plan.replace(&found)?;
            }
            None => plan.create(NewDocument::new(&name, &desired).with_tags(&tags))?,
        }
    })?;
    Ok(PutDeliveryDestinationResponse {
        delivery_destination: Some(to_output(cx, &name, desired)),
    })
}

async fn find(cx: &Context, name: String) -> Result<StoredDocument<DeliveryDestination>, ApiError> {
    let found = cx.get::<DeliveryDestination>(&name).await?;
    found.ok_or_else(no_destination)
}

pub(super) async fn get(
    cx: &Context,
    input: GetDeliveryDestinationRequest,
) -> Result<GetDeliveryDestinationResponse, ApiError> {
    let found = find(cx, input.name).await?;
    Ok(GetDeliveryDestinationResponse {
        delivery_destination: Some(to_output(cx, &found.name, found.value)),
    })
}

pub(super) async fn describe(
    cx: &Context,
    input: DescribeDeliveryDestinationsRequest,
) -> Result<DescribeDeliveryDestinationsResponse, ApiError> {
    let after = input.next_token.as_deref().and_then(page::after);
    let limit = usize::try_from(input.limit.unwrap_or(PAGE)).unwrap_or(1);
    let names = input.names;
    let take = |found: StoredDocument<DeliveryDestination>| {
        let is_meant = names
            .as_ref()
            .is_none_or(|names| names.contains(&found.name));
        is_meant.then(|| to_output(cx, &found.name, found.value))
    };
    let (destinations, next_token) = cx.list("", after, limit, take).await?;
    Ok(DescribeDeliveryDestinationsResponse {
        delivery_destinations: Some(destinations),
        next_token,
    })
}

pub(super) async fn delete(
    cx: &Context,
    input: DeleteDeliveryDestinationRequest,
) -> Result<(), ApiError> {
    transact!(cx, |plan| {
        let found = find(cx, input.name.clone()).await?;
        plan.delete(&found);
    })
}

async fn set_policy(cx: &Context, name: String, policy: Option<&str>) -> Result<(), ApiError> {
    let changed = cx.update::<DeliveryDestination, _>(&name, |found| {
        found.value.policy = policy.map(str::to_owned);
        Ok(())
    });
    changed.await?.ok_or_else(no_destination)
}

pub(super) async fn put_policy(
    cx: &Context,
    input: PutDeliveryDestinationPolicyRequest,
) -> Result<PutDeliveryDestinationPolicyResponse, ApiError> {
    let policy = input.delivery_destination_policy;
    set_policy(cx, input.delivery_destination_name, Some(&policy)).await?;
    Ok(PutDeliveryDestinationPolicyResponse {
        policy: Some(Policy {
            delivery_destination_policy: Some(policy),
        }),
    })
}

pub(super) async fn get_policy(
    cx: &Context,
    input: GetDeliveryDestinationPolicyRequest,
) -> Result<GetDeliveryDestinationPolicyResponse, ApiError> {
    let found = find(cx, input.delivery_destination_name).await?;
    Ok(GetDeliveryDestinationPolicyResponse {
        policy: Some(Policy {
            delivery_destination_policy: found.value.policy,
        }),
    })
}

pub(super) async fn delete_policy(
    cx: &Context,
    input: DeleteDeliveryDestinationPolicyRequest,
) -> Result<(), ApiError> {
    set_policy(cx, input.delivery_destination_name, None).await
}

pub(super) async fn put_source(
    _: &Context,
    _: PutDeliverySourceRequest,
) -> Result<PutDeliverySourceResponse, ApiError> {
    let text = "Cannot access provided service.";
    Err(ApiError::new(codes::RESOURCE_NOT_FOUND, text))
}

pub(super) async fn get_source(
    _: &Context,
    _: GetDeliverySourceRequest,
) -> Result<GetDeliverySourceResponse, ApiError> {
    Err(no_source())
}

pub(super) async fn describe_sources(
    _: &Context,
    _: DescribeDeliverySourcesRequest,
) -> Result<DescribeDeliverySourcesResponse, ApiError> {
    Ok(DescribeDeliverySourcesResponse {
        delivery_sources: Some(Vec::new()),
        next_token: None,
    })
}

pub(super) async fn delete_source(
    _: &Context,
    _: DeleteDeliverySourceRequest,
) -> Result<(), ApiError> {
    Err(no_source())
}

pub(super) async fn create_delivery(
    _: &Context,
    _: CreateDeliveryRequest,
) -> Result<CreateDeliveryResponse, ApiError> {
    Err(no_source())
}

pub(super) async fn get_delivery(
    _: &Context,
    _: GetDeliveryRequest,
) -> Result<GetDeliveryResponse, ApiError> {
    Err(missing("Delivery"))
}

pub(super) async fn describe_deliveries(
    _: &Context,
    _: DescribeDeliveriesRequest,
) -> Result<DescribeDeliveriesResponse, ApiError> {
    Ok(DescribeDeliveriesResponse {
        deliveries: Some(Vec::new()),
        next_token: None,
    })
}

pub(super) async fn delete_delivery(_: &Context, _: DeleteDeliveryRequest) -> Result<(), ApiError> {
    Err(missing("Delivery"))
}
