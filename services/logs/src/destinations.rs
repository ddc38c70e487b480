//! PutDestination, PutDestinationPolicy, DescribeDestinations, DeleteDestination: streams to which
//! other accounts may subscribe their log groups.

use hearth_aws_protocol::ApiError;
use hearth_core::policy::Policy;
use hearth_core::store::DocumentType;
use hearth_kit::{AccessQuery, CallError, Context, NewDocument, StoredDocument, page, transact};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::deliver::{self, LogDelivery, SubscriptionTarget};
use super::errors::invalid;
use super::groups::signed;
use super::metric_filters::PAGE;
use crate::resources::TAGS;
use crate::{
    DeleteDestinationRequest, DescribeDestinationsRequest, DescribeDestinationsResponse,
    Destination as ApiDestination, PutDestinationPolicyRequest, PutDestinationRequest,
    PutDestinationResponse, codes,
};

/// A CloudWatch Logs destination: a stream to which other accounts may subscribe their log groups.
/// The document has the destination's name.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Destination {
    created_ms: u64,
    target: SubscriptionTarget,
    /// The policy that says which accounts may subscribe, as the user wrote it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    policy: Option<String>,
}

impl DocumentType for Destination {
    const KIND: &'static str = "logs/destination";
}

fn missing() -> ApiError {
    let text = "The specified destination does not exist.";
    ApiError::new(codes::RESOURCE_NOT_FOUND, text)
}

fn to_output(cx: &Context, name: &str, destination: Destination) -> ApiDestination {
    ApiDestination {
        arn: Some(cx.arn("logs", &format!("destination:{name}"))),
        destination_name: Some(name.to_owned()),
        target_arn: Some(destination.target.arn),
        role_arn: destination.target.role,
        access_policy: destination.policy,
        creation_time: Some(signed(destination.created_ms)),
    }
}

pub(super) async fn put(
    cx: &Context,
    input: PutDestinationRequest,
) -> Result<PutDestinationResponse, ApiError> {
    let name = input.destination_name;
    let target = SubscriptionTarget {
        arn: input.target_arn,
        role: Some(input.role_arn),
    };
    let is_own = target.account() == cx.account().as_str();
    if !is_own || !matches!(target.service(), "kinesis" | "firehose") {
        return Err(invalid(
            "Destination target must be a Kinesis data stream or a Firehose delivery stream of this account.",
        ));
    }
    let log_delivery = LogDelivery {
        group: String::new(),
        target: target.clone(),
        key: name.clone(),
    };
    deliver::test(cx, &log_delivery).await?;
    let tags = TAGS.create(input.tags)?;
    let destination = transact!(cx, |plan| {
        match cx.get::<Destination>(&name).await? {
            Some(mut found) => {
                found.value.target = target.clone();
                plan.replace(&found)?;
                found.value
            }
            None => {
                let destination = Destination {
                    created_ms: cx.platform.unix_ms(),
                    target: target.clone(),
                    policy: None,
                };
                plan.create(NewDocument::new(&name, &destination).with_tags(&tags))?;
                destination
            }
        }
    })?;
    Ok(PutDestinationResponse {
        destination: Some(to_output(cx, &name, destination)),
    })
}

// Harmless: the client gets an error for a policy that is not JSON.
pub(super) async fn put_policy(
    cx: &Context,
    input: PutDestinationPolicyRequest,
) -> Result<(), ApiError> {
    let policy = input.access_policy;
    let members: Option<Map<String, Value>> = hearth_core::json::from_str(&policy).ok();
    if members.is_none_or(|members| !members.contains_key("Statement")) {
        return Err(invalid("Invalid access policy"));
    }
    let name = input.destination_name;
    let changed = cx.update::<Destination, _>(&name, |found| {
        found.value.policy = Some(policy.clone());
        Ok(())
    });
    changed.await?.ok_or_else(missing)
}

pub(super) async fn describe(
    cx: &Context,
    input: DescribeDestinationsRequest,
) -> Result<DescribeDestinationsResponse, ApiError> {
    let prefix = input.destination_name_prefix.unwrap_or_default();
    let after = input.next_token.as_deref().and_then(page::after);
    let limit = usize::try_from(input.limit.unwrap_or(PAGE)).unwrap_or(1);
    let take = |found: StoredDocument<Destination>| Some(to_output(cx, &found.name, found.value));
    let (destinations, next_token) = cx.list(&prefix, after, limit, take).await?;
    Ok(DescribeDestinationsResponse {
        destinations: Some(destinations),
        next_token,
    })
}

pub(super) async fn delete(cx: &Context, input: DeleteDestinationRequest) -> Result<(), ApiError> {
    let name = input.destination_name;
    let deleted = cx.delete::<Destination>(&name).await?;
    deleted.map(drop).ok_or_else(missing)
}

/// Looks up the destination that a subscription target names. Returns the context of the account
/// that owns the target, and the destination if it exists.
async fn find(
    cx: &Context,
    target: &SubscriptionTarget,
) -> Result<(Context, Option<Destination>), ApiError> {
    let Ok(account) = target.account().parse() else {
        return Err(missing());
    };
    let owner = cx.in_account(&account);
    let found = owner.get::<Destination>(target.name()).await?;
    Ok((owner, found.map(|found| found.value)))
}

/// Checks that the caller may subscribe to a destination. Its policy authorizes other accounts.
pub(super) async fn check_subscriber(
    cx: &Context,
    target: &SubscriptionTarget,
) -> Result<(), ApiError> {
    let (owner, destination) = find(cx, target).await?;
    let destination = destination.ok_or_else(missing)?;
    if owner.account() == cx.account() {
        return Ok(());
    }
    let policy = destination.policy.as_deref();
    // Harmless: without a valid policy, other accounts are denied.
    let policy = policy.and_then(|text| hearth_core::json::from_str::<Policy>(text).ok());
    let question = AccessQuery {
        policy: policy.as_ref(),
        is_own: false,
        ..AccessQuery::new("logs:PutSubscriptionFilter", &target.arn)
    };
    if cx
        .platform
        .permissions(&cx.caller)
        .resource_policy_allows(&question)
    {
        Ok(())
    } else {
        Err(ApiError::access_denied(format!(
            "User with accountId: {} is not authorized to perform PutSubscriptionFilter on destination {}",
            cx.account(),
            target.arn
        )))
    }
}

/// Resolves a subscription target to the final receiver of the log events, following a destination
/// if it is one. Also returns the receiver's owner.
///
/// # Errors
/// The target is a destination that does not exist.
pub(super) async fn resolve(
    cx: &Context,
    target: &SubscriptionTarget,
) -> Result<(Context, SubscriptionTarget), CallError> {
    if target.service() != "logs" {
        return Ok((cx.clone(), target.clone()));
    }
    let (owner, destination) = find(cx, target).await?;
    Ok((owner, destination.ok_or_else(missing)?.target))
}
