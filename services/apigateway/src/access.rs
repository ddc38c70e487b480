//! The permissions for operations. IAM's actions are the HTTP methods, and the resources are the
//! paths: `apigateway:GET` on `arn:aws:apigateway:us-east-1::/restapis/abc/resources`.
//! <https://docs.aws.amazon.com/service-authorization/latest/reference/list_amazonapigatewaymanagement.html>

use hearth_aws_protocol::model::{Operation, Segment};
use hearth_aws_protocol::shape::{Location, Shape};
use hearth_core::Arn;
use hearth_kit::{AuthorizeFuture, Context, InputMembers, TagsFuture};
use serde_json::Value;

use crate::documents::{ApiKey, Domain, RestApi, Stage, UsagePlan};

/// Checks that the caller may run an operation.
pub(crate) fn authorize<'a>(
    cx: &'a Context,
    operation: &'static Operation,
    members: &'a InputMembers,
) -> AuthorizeFuture<'a> {
    Box::pin(async move {
        if cx.caller.is_root() {
            return Ok(());
        }
        let resource = format!(
            "arn:aws:apigateway:{}::{}",
            cx.region,
            path(operation, members)
        );
        cx.permissions
            .check(&format!("apigateway:{}", operation.method), &resource)
    })
}

/// Returns an operation's URI path, with its placeholders replaced by the request's values.
fn path(operation: &Operation, members: &InputMembers) -> String {
    let mut path = String::new();
    for segment in operation.segments {
        path.push('/');
        match segment {
            Segment::Literal(text) => path.push_str(text),
            Segment::Label(label) | Segment::Greedy(label) => {
                let all = operation.input.map(Shape::members).unwrap_or_default();
                let named = all
                    .iter()
                    .find(|member| member.location == Location::Uri(label));
                let value = named.and_then(|member| members.named.get(member.name));
                path.push_str(value.and_then(Value::as_str).unwrap_or_default());
            }
        }
    }
    path
}

/// Returns the tags of a resource. The parts of an API inherit its tags, and a stage adds its own.
pub(crate) fn tags<'a>(cx: &'a Context, arn: Arn<'a>) -> TagsFuture<'a> {
    Box::pin(async move {
        let tagged = arn.resource.strip_prefix("/tags/").map(Arn::parts);
        let path = tagged.unwrap_or(arn).resource.trim_start_matches('/');
        match *path.split('/').collect::<Vec<_>>() {
            ["restapis", api, "stages", stage, ..] => {
                let mut tags = cx.tags::<RestApi>(api).await?.unwrap_or_default();
                tags.extend(
                    cx.tags::<Stage>(&format!("{api}/{stage}"))
                        .await?
                        .unwrap_or_default(),
                );
                Ok(Some(tags))
            }
            ["restapis", api, ..] => cx.tags::<RestApi>(api).await,
            ["apikeys", key] => cx.tags::<ApiKey>(key).await,
            ["usageplans", plan, ..] => cx.tags::<UsagePlan>(plan).await,
            // API Gateway v2 handles all other paths, and the domains that are not found here.
            ["domainnames", name, ..] => Ok(cx.get::<Domain>(name).await?.map(|found| found.tags)),
            _ => Ok(None),
        }
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::MODEL;

    #[test]
    fn a_resource_is_the_path_of_its_operation() {
        let members = json!({ "restApiId": "abc", "resourceId": "def", "httpMethod": "GET" });
        let members = InputMembers::from(members.as_object().unwrap().clone());
        for (operation, expected) in [
            ("GetRestApis", "/restapis"),
            ("PutMethod", "/restapis/abc/resources/def/methods/GET"),
        ] {
            let operation = MODEL.operation(operation).unwrap();
            assert_eq!(path(operation, &members), expected);
        }
    }
}
