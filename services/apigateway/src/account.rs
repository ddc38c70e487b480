//! Account settings, and the tags of all taggable resources.

use hearth_apigateway_shared::roles::authorize_pass;
use hearth_core::Arn;
use hearth_kit::{Context, Error, NewDocument, TagError, TagRequest, TagRules, Tags};
use serde_json::json;

use crate::documents::{Account, ApiKey, Domain, RestApi, Stage, UsagePlan};
use crate::entity::Entity;
use crate::errors::{bad_request, missing};
use crate::model::{GetAccountRequest, UpdateAccountRequest};
use crate::patches::{self, PatchField, PatchFieldKind, field};

/// The name of the single document that holds an account's settings.
const ACCOUNT: &str = "account";

const LOG_ROLE: &str = "cloudwatchRoleArn";
const FIELDS: &[PatchField] = &[field(LOG_ROLE, PatchFieldKind::Text)];

fn role_of(account: &Entity) -> Option<String> {
    let role = account.text(LOG_ROLE).filter(|role| !role.is_empty());
    role.map(str::to_owned)
}

/// Returns the role that writes the account's access logs, without IO.
pub(crate) fn log_role(cx: &Context) -> Option<String> {
    role_of(&*cx.watched::<Account>(ACCOUNT)?)
}

fn fresh() -> Entity {
    Entity::from(json!({
        "apiKeyVersion": "4", "features": ["UsagePlans"],
        "throttleSettings": { "burstLimit": 5000, "rateLimit": 10000.0 },
    }))
}

pub(crate) async fn get_account(cx: &Context, _: GetAccountRequest) -> Result<Entity, Error> {
    let found = cx.get::<Account>(ACCOUNT).await?;
    Ok(found.map_or_else(fresh, |found| found.value.0))
}

pub(crate) async fn update_account(
    cx: &Context,
    input: UpdateAccountRequest,
) -> Result<Entity, Error> {
    let patches = patches::read(input.patch_operations.as_ref())?;
    let found = cx.get::<Account>(ACCOUNT).await?;
    let mut account = found.map_or_else(fresh, |found| found.value.0);
    let old_role = role_of(&account);
    // Ignore patches to `features`. Old clients still send them to enable usage plans, which are
    // always enabled.
    let patches: Vec<_> = patches
        .into_iter()
        .filter(|patch| !patches::is_whole(patch, "features"))
        .collect();
    patches::apply(&mut account, &patches, FIELDS, |_| {
        bad_request("Invalid patch path")
    })?;
    match role_of(&account) {
        role if role == old_role => {}
        Some(role) => authorize_pass(cx, &role)?,
        // Removing the role needs this permission, because the platform itself then writes to the
        // log groups that stages already name.
        None => cx.permissions.check("logs:CreateLogDelivery", "*")?,
    }
    let mut plan = cx.plan();
    plan.write(NewDocument::new(ACCOUNT, &Account(account.clone())))?;
    cx.commit(plan).await?;
    Ok(account)
}

pub(crate) const TAGS: TagRules = TagRules::new(|error| match error {
    TagError::TooMany => bad_request("The number of tags exceeds the limit of 50."),
    _ => bad_request(error.to_string()),
})
// Allow this reserved tag prefix, because CloudFormation tags the APIs of its stacks with it.
.allowing("aws:cloudformation:");

/// Changes or lists the tags of a resource such as `arn:aws:apigateway:us-east-1::/restapis/abc`.
pub(crate) async fn tags(cx: &Context, request: TagRequest) -> Result<Tags, Error> {
    let arn = &request.resource;
    let path = Arn::parts(arn).resource.trim_start_matches('/');
    let tags = match path.split('/').collect::<Vec<_>>()[..] {
        ["restapis", api] => cx.apply_tags::<RestApi>(api, &request).await,
        ["restapis", api, "stages", stage] => {
            cx.apply_tags::<Stage>(&format!("{api}/{stage}"), &request)
                .await
        }
        ["apikeys", key] => cx.apply_tags::<ApiKey>(key, &request).await,
        ["usageplans", plan] => cx.apply_tags::<UsagePlan>(plan, &request).await,
        ["domainnames", domain] => cx.apply_tags::<Domain>(domain, &request).await,
        _ => Err(bad_request(format!(
            "Invalid ARN specified in the request: {arn}"
        ))),
    };
    tags?.ok_or_else(|| missing("Invalid Resource identifier specified"))
}
