//! The tags that policies see. `hearth_apigateway_shared::access` checks the permissions.

use hearth_core::Arn;
use hearth_kit::{Context, Tags, TagsFuture};

use crate::documents::{Api, Domain, Stage};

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
    use hearth_apigateway_shared::access::path;
    use hearth_kit::InputMembers;
    use serde_json::json;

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
            let members = InputMembers::from(members.as_object().unwrap().clone());
            let found = format!("{} {}", operation.method, path(operation, &members));
            assert_eq!(found, expected);
        }
    }
}
