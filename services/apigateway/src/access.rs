//! The tags that policies see. `hearth_apigateway_shared::access` checks the permissions.

use hearth_core::Arn;
use hearth_kit::{Context, TagsFuture};

use crate::documents::{ApiKey, Domain, RestApi, Stage, UsagePlan};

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
    use hearth_apigateway_shared::access::path;
    use hearth_kit::InputMembers;
    use serde_json::json;

    use crate::MODEL;

    #[test]
    fn a_resource_is_the_path_of_its_operation() {
        let members = json!({ "restApiId": "abc", "resourceId": "def", "httpMethod": "GET", "domainName": "A.b" });
        let members = InputMembers::from(members.as_object().unwrap().clone());
        for (operation, expected) in [
            ("GetDomainName", "/domainnames/a.b"),
            ("GetRestApis", "/restapis"),
            ("PutMethod", "/restapis/abc/resources/def/methods/GET"),
        ] {
            let operation = MODEL.operation(operation).unwrap();
            assert_eq!(path(operation, &members), expected);
        }
    }
}
