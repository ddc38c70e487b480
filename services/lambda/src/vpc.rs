//! The check of a function's `VpcConfig` against EC2's subnets and security groups.

use std::collections::{BTreeMap, BTreeSet};

use hearth_aws_protocol::ApiError;
use hearth_core::vpc::VpcConfig;
use hearth_kit::Context;
use hearth_kit::requests::{DescribeSecurityGroups, DescribeSubnets, NetworkResources, Request};
use serde_json::{Value, json};

use crate::errors::invalid;

/// Checks that the subnets and the groups of a configuration exist and belong to one VPC. Adds the
/// id of that VPC to the configuration.
pub(crate) async fn resolve(
    cx: &Context,
    retained: &mut BTreeMap<String, String>,
) -> Result<(), ApiError> {
    let Some(config) = VpcConfig::from_stored_fields(retained) else {
        return Ok(());
    };
    let of_subnets = vpcs(
        cx,
        &DescribeSubnets {
            subnet_ids: &config.subnet_ids,
        },
    )
    .await?;
    let group_ids = &config.security_group_ids;
    let of_groups = vpcs(cx, &DescribeSecurityGroups { group_ids }).await?;
    let fault = match (of_subnets.len(), of_groups.len()) {
        (2.., _) => "Subnets are required to be in the same VPC.",
        (_, 2..) => "Security Groups are required to be in the same VPC.",
        _ if of_subnets != of_groups => "Subnets and Security Groups must belong to the same VPC.",
        _ => "",
    };
    if !fault.is_empty() {
        return Err(invalid(fault));
    }
    // Harmless: the member was serialized from a `VpcConfig`, so it is an object.
    if let Some(text) = retained.get_mut(VpcConfig::MEMBER)
        && let Ok(Value::Object(mut member)) = hearth_core::json::from_str(text)
    {
        member.insert("VpcId".to_owned(), json!(of_subnets.first()));
        *text = hearth_core::json::sorted_text(&Value::Object(member));
    }
    Ok(())
}

/// Describes subnets or security groups, and returns the ids of their VPCs.
async fn vpcs<R>(cx: &Context, request: &R) -> Result<BTreeSet<String>, ApiError>
where
    R: Request<Response = NetworkResources>,
{
    let operation = R::OPERATION;
    let response = cx.send(request).await.map_err(|failure| {
        if failure.is_retryable() {
            return ApiError::service_unavailable(failure.message);
        }
        let (code, message) = (failure.code, failure.message);
        let text = format!(
            "Error occurred while {operation}. EC2 Error Code: {code}. EC2 Error Message: {message}"
        );
        invalid(text)
    })?;
    Ok(response.all.into_iter().map(|one| one.vpc_id).collect())
}
