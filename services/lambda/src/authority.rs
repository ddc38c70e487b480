//! Authorization of Lambda operations. The account's root user may do everything. Users and role
//! sessions need an IAM policy that allows the action on the ARN of the operation's resource. For a
//! function of another account, the function's resource policy must allow the operation.

use std::sync::Arc;

use hearth_aws_protocol::ApiError;
use hearth_aws_protocol::model::Operation;
use hearth_core::Arn;
use hearth_core::attached::LATEST;
use hearth_core::error::{Error, ErrorCode};
use hearth_core::layer::LayerArn;
use hearth_core::name::{FunctionRef, NameScope};
use hearth_kit::authority::ConditionContext;
use hearth_kit::{AccessQuery, AuthorizeFuture, Context, Identity, InputMembers as Input};
use hearth_routing::{FunctionKey, FunctionRecord};
use serde_json::Value;

use crate::conditions;
use crate::errors::api_error;
use crate::part::lambda;

/// The operations, besides invocations, that a function's resource policy can allow to other
/// accounts. Source: "Cross-account APIs" in Lambda's guide.
const FOR_OTHERS: [&str; 17] = [
    "CreateAlias",
    "DeleteAlias",
    "DeleteFunction",
    "DeleteFunctionConcurrency",
    "GetAlias",
    "GetFunction",
    "GetFunctionConfiguration",
    "GetPolicy",
    "ListAliases",
    "ListTags",
    "ListVersionsByFunction",
    "PublishVersion",
    "PutFunctionConcurrency",
    "TagResource",
    "UntagResource",
    "UpdateAlias",
    "UpdateFunctionCode",
];

/// Checks that the caller may run an operation with these members.
// Harmless: the handler, or `target_function`, rejects an invalid function name.
pub(crate) fn authorize<'a>(
    cx: &'a Context,
    operation: &'static Operation,
    input: &'a Input,
) -> AuthorizeFuture<'a> {
    Box::pin(async move {
        let members = &input.named;
        let scope = NameScope {
            region: cx.region.to_string(),
            account: cx.account().clone(),
        };
        let foreign = named_function(&scope, members)
            .ok()
            .flatten()
            .filter(|function| function.account != scope.account);
        // Load the function first, because a new function may not be in this gateway's catalog yet,
        // and its resource policy decides access by services and other accounts.
        if let Identity::Service { .. } = &cx.caller.identity
            && let Ok(Some(function)) = named_function(&scope, members)
        {
            load_into_catalog(cx, &function).await?;
        } else if let Some(function) = &foreign {
            load_into_catalog(cx, function).await?;
        }
        // For an invalid function name, return the same validation error that the root user would
        // get. That is safe because the error does not reveal which functions exist.
        let function = target_function(&scope, operation.name, members).or_else(|error| {
            crate::check(operation, input)?;
            Err(api_error(error))
        })?;
        let condition_keys =
            conditions::stored_keys(cx, operation.name, function.as_ref(), members).await?;
        check(
            cx,
            operation.name,
            function.as_ref(),
            members,
            &condition_keys,
        )?;
        match foreign {
            Some(function) if !is_invocation(operation.name) => {
                check_cross_account(cx, &function, operation.name, &condition_keys.context())
            }
            Some(_) | None => Ok(()),
        }
    })
}

fn is_invocation(operation: &str) -> bool {
    matches!(
        operation,
        "Invoke" | "InvokeAsync" | "InvokeWithResponseStream"
    )
}

/// Loads a function into this gateway's catalog if it is not there yet, so that its resource policy
/// is available for authorization. A function that does not exist has no policy.
async fn load_into_catalog(cx: &Context, function: &FunctionRef) -> Result<(), ApiError> {
    let lambda = lambda(cx);
    match lambda.functions.lookups.find(function, lambda.now()).await {
        Err(error) if error.code != ErrorCode::NotFound => Err(api_error(error)),
        // Harmless: the only error left is `NotFound`, and such a function has no policy.
        Ok(_) | Err(_) => Ok(()),
    }
}

fn check(
    cx: &Context,
    operation: &str,
    function: Option<&FunctionRef>,
    members: &Members,
    condition_keys: &ConditionContext,
) -> Result<(), ApiError> {
    let record = function.and_then(|function| record(cx, function));
    let policy = record.as_ref().zip(function);
    let policy = policy.and_then(|(record, function)| record.policy(function.qualifier.as_ref()));
    let scope = NameScope {
        region: cx.region.to_string(),
        account: cx.account().clone(),
    };
    let question = AccessQuery {
        action: &format!("lambda:{}", action(operation)),
        resource: &resource(&scope, function, members),
        policy,
        is_own: function.is_none_or(|f| f.account == scope.account),
        context: &condition_keys.context(),
    };
    cx.permissions.check_access(&question)?;
    if is_tagged(operation, members) {
        let action = "lambda:TagResource";
        cx.permissions
            .check_access(&AccessQuery { action, ..question })?;
    }
    passed_resources(members)
        .try_for_each(|(action, resource)| cx.permissions.check(action, &resource))
}

fn record(cx: &Context, function: &FunctionRef) -> Option<Arc<FunctionRecord>> {
    let key = FunctionKey::new(&function.account, &function.name);
    lambda(cx).functions.catalog.find(&key)
}

/// Checks that a function of another account allows the operation to the caller. A denied caller
/// does not learn whether the function exists. `context` has the condition keys specific to the
/// request.
fn check_cross_account(
    cx: &Context,
    function: &FunctionRef,
    operation: &str,
    context: &[(&str, &str)],
) -> Result<(), ApiError> {
    if FOR_OTHERS.contains(&operation) && function_policy_allows(cx, function, operation, context) {
        return Ok(());
    }
    Err(denied(&cx.caller.arn(), &cx.region, function, operation))
}

/// Whether the function's policy allows the action to a caller of another account.
fn function_policy_allows(
    cx: &Context,
    function: &FunctionRef,
    action: &str,
    context: &[(&str, &str)],
) -> bool {
    // Drop the qualifier `$LATEST`, because all operations except invocations treat it as the
    // unqualified function.
    let qualifier = function.qualifier.clone();
    let function = FunctionRef {
        qualifier: qualifier.filter(|qualifier| *qualifier != LATEST),
        ..function.clone()
    };
    record(cx, &function).is_some_and(|record| {
        cx.permissions.resource_policy_allows(&AccessQuery {
            action: &format!("lambda:{action}"),
            resource: &function.arn(&cx.region),
            policy: record.policy(function.qualifier.as_ref()),
            is_own: false,
            context,
        })
    })
}

/// Returns the error for an action that the function's policy does not allow to another account.
pub(crate) fn denied(caller: &str, region: &str, function: &FunctionRef, action: &str) -> ApiError {
    ApiError::access_denied(format!(
        "User: {caller} is not authorized to perform: lambda:{action} on resource: {} because no resource-based policy allows the lambda:{action} action",
        function.arn(region),
    ))
}

/// Checks that a caller may see a function's tags in the response that describes the function. AWS
/// returns them "only if you have explicit allow permissions for lambda:ListTags".
pub(crate) fn check_tags(cx: &Context, function: &FunctionRef) -> Result<(), ApiError> {
    let action = "ListTags";
    // Tags belong to the function, not to a version.
    let function = FunctionRef {
        qualifier: None,
        ..function.clone()
    };
    let is_own = function.account == *cx.account();
    let record = record(cx, &function);
    let mut condition_keys = ConditionContext::default();
    if let Some(record) = &record {
        condition_keys.add_resource_tags("lambda", record.tags());
    }
    let context = &condition_keys.context();
    if !is_own {
        check_cross_account(cx, &function, action, context)?;
    }
    cx.permissions.check_access(&AccessQuery {
        context,
        policy: record.as_ref().and_then(|record| record.policy(None)),
        is_own,
        ..AccessQuery::new("lambda:ListTags", &function.arn(&cx.region))
    })
}

/// Whether a request creates a resource with tags, which needs the tagging permission too: "Grant
/// this permission to anyone who needs to call `TagResource` or perform a tag on create."
fn is_tagged(operation: &str, members: &Members) -> bool {
    let tags = members.get("Tags").and_then(Value::as_object);
    operation.starts_with("Create") && tags.is_some_and(|tags| !tags.is_empty())
}

/// Returns the resources other than roles that a request passes to Lambda, with the action that
/// each needs.
fn passed_resources(members: &Members) -> impl Iterator<Item = (&'static str, String)> {
    let within = |name: &str, inner: &str| members.get(name)?.get(inner);
    let provider = within(
        "CapacityProviderConfig",
        "LambdaManagedInstancesCapacityProviderConfig",
    );
    let provider = provider.and_then(|config| config.get("CapacityProviderArn"));
    let layers = members.get("Layers").and_then(Value::as_array);
    let layers = layers.into_iter().flatten();
    [("lambda:PassCapacityProvider", provider)]
        .into_iter()
        .chain(layers.map(|layer| ("lambda:GetLayerVersion", Some(layer))))
        .filter_map(|(action, arn)| Some((action, normalize_arn(arn?.as_str()?))))
}

type Members = serde_json::Map<String, Value>;

/// Returns the IAM action that authorizes an operation. Some operations share the action of another
/// operation.
fn action(operation: &str) -> &str {
    match operation {
        "GetLayerVersionByArn" => "GetLayerVersion",
        "Invoke" | "InvokeWithResponseStream" => "InvokeFunction",
        other => other,
    }
}

fn text<'m>(members: &'m Members, name: &str) -> Option<&'m str> {
    members.get(name).and_then(Value::as_str)
}

/// Returns the function that a request names, either by the function name member or by the resource
/// ARN of a tagging or policy operation. `None` if there is none, for example because that ARN
/// names another kind of resource.
fn named_function(scope: &NameScope, members: &Members) -> Result<Option<FunctionRef>, Error> {
    let qualifier = text(members, "Qualifier");
    let named = text(members, "FunctionName");
    let named = named.map(|name| FunctionRef::resolve(name, qualifier, scope));
    let tagged = text(members, "Resource").filter(|arn| {
        Arn::parse(arn).is_none_or(|arn| matches!(arn.type_and_id().0, "function" | ""))
    });
    let arn = text(members, "ResourceArn").or(tagged);
    // Harmless: the ARN may name another kind of resource, which is authorized by that ARN.
    let by_arn = || FunctionRef::resolve(arn?, qualifier, scope).ok();
    Ok(named.transpose()?.or_else(by_arn))
}

/// Returns the function that the operation is about.
fn target_function(
    scope: &NameScope,
    operation: &str,
    members: &Members,
) -> Result<Option<FunctionRef>, Error> {
    if operation.contains("EventSourceMapping") {
        // Operations on event source mappings are authorized against the mapping or against no
        // resource, never against the function.
        return Ok(None);
    }
    let mut function = named_function(scope, members)?;
    // Drop the qualifier `$LATEST`, because all operations except invocations treat it as the
    // unqualified function.
    if !is_invocation(operation)
        && let Some(function) = &mut function
        && function.qualifier == Some(LATEST)
    {
        function.qualifier = None;
    }
    Ok(function)
}

/// Returns the ARN of the operation's resource. It is `*` for lists and for resources that do not
/// exist yet.
fn resource(scope: &NameScope, function: Option<&FunctionRef>, members: &Members) -> String {
    if let Some(function) = function {
        return function.arn(&scope.region);
    }
    if let Some(arn) = crate::durable::handlers::resource(members) {
        return normalize_arn(&arn);
    }
    let own = |kind: &str, name: &str| {
        let (region, account) = (&scope.region, scope.account.as_str());
        format!("arn:aws:lambda:{region}:{account}:{kind}:{name}")
    };
    let named = |kind: &str, name: &str| {
        if name.starts_with("arn:") {
            normalize_arn(name)
        } else {
            own(kind, name)
        }
    };
    let arns = ["Resource", "Arn", "ResourceArn", "CodeSigningConfigArn"];
    if let Some(arn) = arns.iter().find_map(|name| text(members, name)) {
        return normalize_arn(arn);
    }
    if let Some(layer) = text(members, "LayerName") {
        let arn = named("layer", layer);
        // The request's `VersionNumber` takes precedence over a version in the layer's ARN.
        let version = members.get("VersionNumber").and_then(Value::as_u64);
        return match arn.parse::<LayerArn>() {
            Ok(layer) => LayerArn { version, ..layer }.to_string(),
            // Harmless: the text is authorized as it is, and the handler rejects it.
            Err(_) => arn,
        };
    }
    // A capacity provider's ARN is built from its name, so it is known even before the provider is
    // created.
    if let Some(name) = text(members, "CapacityProviderName") {
        return named("capacity-provider", name);
    }
    text(members, "UUID").map_or_else(|| "*".to_owned(), |id| own("event-source-mapping", id))
}

/// Normalizes an ARN in the same way as the handlers: the partition is always `aws`, even if the
/// request names another one.
fn normalize_arn(arn: &str) -> String {
    // Harmless: any other ARN is normalized below.
    if let Ok(layer) = arn.parse::<LayerArn>() {
        return layer.to_string();
    }
    let in_aws = |arn| Arn {
        partition: "aws",
        ..arn
    };
    Arn::parse(arn).map_or_else(|| arn.to_owned(), |arn| in_aws(arn).to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn members(of: &Value) -> Members {
        of.as_object().cloned().unwrap_or_default()
    }

    /// Returns the ARN that a request of this account is about.
    fn asked_for(operation: &str, request: &Value) -> String {
        let scope = NameScope {
            region: "r".into(),
            account: "000000000000".parse().unwrap(),
        };
        let members = members(request);
        let function = target_function(&scope, operation, &members).unwrap();
        resource(&scope, function.as_ref(), &members)
    }

    #[test]
    fn resources_are_named_as_the_handlers_read_them() {
        let other = |rest: &str| format!("arn:aws-cn:lambda:r:000000000000:{rest}");
        for (operation, request, expected) in [
            (
                "DeleteFunction",
                json!({"FunctionName": "f:$LATEST"}),
                "function:f",
            ),
            (
                "GetFunction",
                json!({"FunctionName": "f", "Qualifier": "$LATEST"}),
                "function:f",
            ),
            (
                "GetFunction",
                json!({"FunctionName": "f:live"}),
                "function:f:live",
            ),
            (
                "Invoke",
                json!({"FunctionName": "f:$LATEST"}),
                "function:f:$LATEST",
            ),
            (
                "PutResourcePolicy",
                json!({"ResourceArn": other("function:f:$LATEST")}),
                "function:f",
            ),
            (
                "TagResource",
                json!({"Resource": other("function:f")}),
                "function:f",
            ),
            (
                "TagResource",
                json!({"Resource": other("event-source-mapping:m")}),
                "event-source-mapping:m",
            ),
            (
                "GetCodeSigningConfig",
                json!({"CodeSigningConfigArn": other("code-signing-config:c")}),
                "code-signing-config:c",
            ),
            (
                "DeleteCapacityProvider",
                json!({"CapacityProviderName": other("capacity-provider:p")}),
                "capacity-provider:p",
            ),
            (
                "GetLayerVersionByArn",
                json!({"Arn": other("layer:l:07")}),
                "layer:l:7",
            ),
            (
                "GetLayerVersion",
                json!({"LayerName": other("layer:l:1"), "VersionNumber": 7}),
                "layer:l:7",
            ),
            ("PublishLayerVersion", json!({"LayerName": "l"}), "layer:l"),
        ] {
            let expected = format!("arn:aws:lambda:r:000000000000:{expected}");
            assert_eq!(asked_for(operation, &request), expected, "{request}");
        }
    }

    #[test]
    fn layers_of_a_function_are_asked_for_too() {
        let layer = "lambda:r:000000000000:layer:l:1";
        let request = json!({"Layers": [format!("arn:aws-cn:{layer}")]});
        let members = members(&request);
        let expected = [("lambda:GetLayerVersion", format!("arn:aws:{layer}"))];
        assert_eq!(passed_resources(&members).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_function_that_is_made_with_tags_is_tagged_too() {
        let is_tagged = |operation, request: &Value| is_tagged(operation, &members(request));
        let tags = json!({"Tags": {"a": "b"}});
        assert!(is_tagged("CreateFunction", &tags));
        assert!(!is_tagged("CreateFunction", &json!({"Tags": {}})));
        assert!(!is_tagged("TagResource", &tags));
    }
}
