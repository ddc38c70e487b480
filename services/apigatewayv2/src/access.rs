//! The permission for an operation. IAM's actions for API Gateway are the HTTP methods, and the
//! resource is the path: `apigateway:GET` on `arn:aws:apigateway:REGION::/apis/ID/routes`. Source:
//! <https://docs.aws.amazon.com/service-authorization/latest/reference/list_amazonapigatewaymanagementv2.html>

use hearth_aws_protocol::model::Operation;
use hearth_core::Arn;
use hearth_kit::{ArnScope, AuthorizeFuture, Context, InputMembers, Tags, TagsFuture};
use serde_json::{Map, Value};

use crate::documents::{Api, Domain, MemberMap, Stage, text};

pub(crate) fn authorize<'a>(
    cx: &'a Context,
    operation: &'static Operation,
    members: &'a InputMembers,
) -> AuthorizeFuture<'a> {
    Box::pin(async move {
        if cx.caller.is_root() {
            return Ok(());
        }
        let action = format!("apigateway:{}", operation.method);
        let mut arn = resource(&cx.region, operation.uri, &members.named);
        // Lowercase the domain name in the ARN, because the handlers ignore its case. Otherwise a
        // different spelling could bypass a policy.
        if let Some(name) = text(&members.named, "DomainName") {
            let path = format!("/domainnames/{name}");
            arn = arn.replacen(&path, &path.to_ascii_lowercase(), 1);
        }
        cx.permissions.check(&action, &arn)
    })
}

/// Returns the ARN of an operation's path. Tags of a resource are at the path `/tags/ARN`.
fn resource(region: &str, uri: &str, members: &MemberMap) -> String {
    let path = uri.strip_prefix("/v2").unwrap_or(uri);
    let segments = path.split('/').map(|segment| {
        let label = segment
            .strip_prefix('{')
            .and_then(|label| label.strip_suffix('}'));
        let Some(label) = label else {
            return segment;
        };
        let same = |name: &str| name.eq_ignore_ascii_case(&label.replace('-', ""));
        let member = members.keys().find(|name| same(name));
        member.and_then(|name| text(members, name)).unwrap_or("*")
    });
    let path: Vec<&str> = segments.collect();
    format!("arn:aws:apigateway:{region}::{}", path.join("/"))
}

/// Returns no ARN, because [`authorize`] does the check.
pub(crate) fn resources(_: ArnScope<'_>, _: &str, _: &Map<String, Value>) -> Vec<String> {
    Vec::new()
}

/// Returns the tags of a resource. The parts of an API inherit its tags, and a stage adds its own.
pub(crate) fn tags<'a>(cx: &'a Context, arn: Arn<'a>) -> TagsFuture<'a> {
    Box::pin(async move {
        // For `/tags/ARN`, use only the path of the inner ARN, because the tag handlers ignore the
        // rest too.
        let tagged = arn
            .resource
            .strip_prefix("/tags/")
            .and_then(|arn| arn.split_once("::/"));
        let path = tagged
            .map_or(arn.resource, |(_, path)| path)
            .trim_start_matches('/');
        match *path.split('/').collect::<Vec<_>>() {
            ["apis", api, "stages", stage, ..] => {
                let mut tags = cx.tags::<Api>(api).await?.unwrap_or_default();
                tags.extend(
                    cx.tags::<Stage>(&format!("{api}/{stage}"))
                        .await?
                        .unwrap_or_default(),
                );
                Ok(Some(tags))
            }
            ["apis", api, ..] => cx.tags::<Api>(api).await,
            ["domainnames", name, ..] => cx.tags::<Domain>(name).await,
            [_] => Ok(Some(Tags::new())),
            _ => Ok(None),
        }
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn policies_name_methods_and_paths() {
        for (operation, members, expected) in [
            ("GetApis", json!({}), "GET /apis"),
            (
                "UpdateRoute",
                json!({"ApiId": "a", "RouteId": "r", "RouteKey": "GET /"}),
                "PATCH /apis/a/routes/r",
            ),
            (
                "TagResource",
                json!({"ResourceArn": "arn:aws:apigateway:r::/apis/a"}),
                "POST /tags/arn:aws:apigateway:r::/apis/a",
            ),
        ] {
            let operation = crate::MODEL.operation(operation).unwrap();
            let arn = resource("r", operation.uri, members.as_object().unwrap());
            let (method, path) = expected.split_once(' ').unwrap();
            assert_eq!(operation.method, method);
            assert_eq!(arn, format!("arn:aws:apigateway:r::{path}"));
        }
    }
}
