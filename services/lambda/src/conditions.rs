//! Lambda's condition keys, and the tags of its resources. Source:
//! <https://docs.aws.amazon.com/service-authorization/latest/reference/list_awslambda.html>

use hearth_aws_protocol::ApiError;
use hearth_core::Arn;
use hearth_core::error::ErrorCode;
use hearth_core::name::FunctionRef;
use hearth_core::provider::CapacityProvider;
use hearth_core::signing::SigningConfig;
use hearth_core::vpc::Subnet;
use hearth_kit::authority::ConditionContext;
use hearth_kit::{ConditionKeys, Context, Tags, TagsFuture};
use serde_json::{Map, Value};

use crate::errors::api_error;
use crate::mapping::Mapping;
use crate::names::resolve;
use crate::part::lambda;

/// The IAM condition keys whose values come from request members.
pub(crate) const KEYS: ConditionKeys = &[
    ("lambda:codesigningconfigarn", "CodeSigningConfigArn"),
    ("lambda:eventsourcetoken", ""),
    ("lambda:functionurlauthtype", "AuthType"),
    ("lambda:functionurlauthtype", "FunctionUrlAuthType"),
    ("lambda:invokedviafunctionurl", ""),
    ("lambda:layer", "Layers"),
    ("lambda:principal", "Principal"),
    ("lambda:securitygroupids", "VpcConfig.SecurityGroupIds"),
    ("lambda:subnetids", "VpcConfig.SubnetIds"),
];

/// Returns the IAM condition keys whose values must be read from stored documents.
pub(crate) async fn stored_keys(
    cx: &Context,
    operation: &str,
    function: Option<&FunctionRef>,
    members: &Map<String, Value>,
) -> Result<ConditionContext, ApiError> {
    let mut condition_keys = ConditionContext::default();
    let text = |name: &str| members.get(name).and_then(Value::as_str);
    // Harmless: the handler rejects an invalid function name.
    let named = |name: &str| resolve(cx.account(), &cx.region, name, None).ok();
    if matches!(operation, "CreateFunction" | "UpdateFunctionConfiguration") {
        condition_keys.declare("lambda:vpcids");
        // The first subnet determines the VPC id, because all subnets of a function are in one VPC.
        let config = members.get("VpcConfig");
        if let Some(id) = config.and_then(|config| config["SubnetIds"][0].as_str())
            && let Some(subnet) = cx.get::<Subnet>(id).await?
        {
            condition_keys.add("lambda:vpcids", subnet.value.vpc);
        }
    } else if operation.contains("EventSourceMapping") {
        condition_keys.declare("lambda:functionarn");
        let stored = match text("UUID") {
            Some(id) => cx.get::<Mapping>(id).await?,
            None => None,
        };
        let stored = stored.map(|mapping| FunctionRef {
            account: cx.account().clone(),
            name: mapping.value.function,
            qualifier: mapping.value.qualifier,
        });
        if let Some(function) = text("FunctionName").and_then(named).or(stored) {
            condition_keys.add("lambda:functionarn", function.arn(&cx.region));
        }
    } else if let Some(function) = function.filter(|_| operation.contains("FunctionUrl")) {
        condition_keys.add("lambda:functionarn", function.arn(&cx.region));
    }
    Ok(condition_keys)
}

/// Returns the tags of a resource. Versions and aliases have the tags of their function. A
/// function's tags are read from the gateway's catalog, so that authorizing an invocation needs no
/// request to a controller.
pub(crate) fn tags<'a>(cx: &'a Context, arn: Arn<'a>) -> TagsFuture<'a> {
    Box::pin(async move {
        match arn.type_and_id() {
            ("function", id) => {
                let name = id.split(':').next().unwrap_or_default();
                // Harmless: an invalid name has no known tags, and the handler rejects it.
                let Ok(function) = resolve(cx.account(), &cx.region, name, None) else {
                    return Ok(None);
                };
                let lambda = lambda(cx);
                match lambda.functions.lookups.find(&function, lambda.now()).await {
                    Ok(record) => Ok(Some(record.tags().clone())),
                    Err(error) if error.code == ErrorCode::NotFound => Ok(Some(Tags::new())),
                    Err(error) => Err(api_error(error)),
                }
            }
            ("event-source-mapping", id) => cx.tags::<Mapping>(id).await,
            ("code-signing-config", id) => cx.tags::<SigningConfig>(id).await,
            ("capacity-provider", name) => cx.tags::<CapacityProvider>(name).await,
            // The service `lambda-web` knows these.
            ("web-function", _) => Ok(None),
            _ => Ok(Some(Tags::new())),
        }
    })
}
