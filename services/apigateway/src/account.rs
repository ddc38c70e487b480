//! The settings of an account, and the tags of all things that have some.

use std::collections::BTreeMap;

use hearth_aws_apis::roles::authorize_pass;
use hearth_aws_protocol::model::Output;
use hearth_core::Arn;
use hearth_kit::{Context, Error, New, Stored};
use serde::Serialize;
use serde_json::json;

use crate::documents::{Account, ApiKey, Domain, RestApi, Stage, UsagePlan};
use crate::entity::Entity;
use crate::errors::{bad, missing};
use crate::model::{
    GetAccountRequest, GetTagsRequest, TagResourceRequest, UntagResourceRequest,
    UpdateAccountRequest,
};
use crate::patches::{self, Field, Kind, field};

/// The name of the only document.
const ACCOUNT: &str = "account";
/// "Tags per resource 50".
const TAGS_MAX: usize = 50;

const LOG_ROLE: &str = "cloudwatchRoleArn";
const FIELDS: &[Field] = &[field(LOG_ROLE, Kind::Text)];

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
    // Accounts have usage plans already, which clients of old versions ask for.
    let patches: Vec<_> = patches
        .into_iter()
        .filter(|patch| !patches::is_whole(patch, "features"))
        .collect();
    patches::apply(&mut account, &patches, FIELDS, |_| {
        bad("Invalid patch path")
    })?;
    match role_of(&account) {
        role if role == old_role => {}
        Some(role) => authorize_pass(cx, &role)?,
        // Without the role, the platform writes to the log groups that stages already name.
        None => cx.permissions.check("logs:CreateLogDelivery", "*")?,
    }
    let mut plan = cx.plan();
    plan.write(New {
        name: ACCOUNT,
        value: &Account(account.clone()),
        tags: &BTreeMap::new(),
        secret: None,
    })?;
    cx.commit(plan).await?;
    Ok(account)
}

/// A thing with tags.
enum Tagged {
    Api(String),
    Stage(String),
    Key(String),
    Plan(String),
    Domain(String),
}

/// Returns the thing with an ARN such as `arn:aws:apigateway:us-east-1::/restapis/abc/stages/dev`.
fn tagged(arn: Option<&str>) -> Result<Tagged, Error> {
    let arn = arn.unwrap_or_default();
    let path = Arn::parts(arn).resource;
    let parts: Vec<&str> = path.trim_start_matches('/').split('/').collect();
    Ok(match *parts {
        ["restapis", api] => Tagged::Api(api.to_owned()),
        ["restapis", api, "stages", stage] => Tagged::Stage(format!("{api}/{stage}")),
        ["apikeys", key] => Tagged::Key(key.to_owned()),
        ["usageplans", plan] => Tagged::Plan(plan.to_owned()),
        ["domainnames", domain] => Tagged::Domain(domain.to_owned()),
        _ => return Err(bad(format!("Invalid ARN specified in the request: {arn}"))),
    })
}

type Tags = BTreeMap<String, String>;

/// Changes the tags of a thing, and returns them. A change of nothing reads them.
async fn change(
    cx: &Context,
    arn: Option<&str>,
    change: impl Fn(&mut Tags) + Send + Sync,
) -> Result<(), Error> {
    async fn of<T: Stored>(
        cx: &Context,
        name: &str,
        change: &(impl Fn(&mut Tags) + Send + Sync),
    ) -> Result<Option<()>, Error> {
        cx.update::<T, _>(name, |found| {
            change(&mut found.tags);
            match found.tags.len() > TAGS_MAX {
                true => Err(bad(format!(
                    "The number of tags exceeds the limit of {TAGS_MAX}."
                ))),
                false => Ok(()),
            }
        })
        .await
    }
    let changed = match tagged(arn)? {
        Tagged::Api(name) => of::<RestApi>(cx, &name, &change).await,
        Tagged::Stage(name) => of::<Stage>(cx, &name, &change).await,
        Tagged::Key(name) => of::<ApiKey>(cx, &name, &change).await,
        Tagged::Plan(name) => of::<UsagePlan>(cx, &name, &change).await,
        Tagged::Domain(name) => of::<Domain>(cx, &name, &change).await,
    };
    changed?.ok_or_else(no_resource)
}

fn no_resource() -> Error {
    missing("Invalid Resource identifier specified")
}

pub(crate) async fn tag_resource(cx: &Context, input: TagResourceRequest) -> Result<(), Error> {
    let new = input.tags.unwrap_or_default();
    change(cx, input.resource_arn.as_deref(), |tags| {
        tags.extend(new.clone())
    })
    .await
}

pub(crate) async fn untag_resource(cx: &Context, input: UntagResourceRequest) -> Result<(), Error> {
    let keys = input.tag_keys.unwrap_or_default();
    change(cx, input.resource_arn.as_deref(), |tags| {
        tags.retain(|key, _| !keys.contains(key))
    })
    .await
}

/// The tags of a thing.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Shown {
    tags: Tags,
}

impl Output for Shown {
    const SHAPE: &'static str = "Tags";
}

pub(crate) async fn get_tags(cx: &Context, input: GetTagsRequest) -> Result<Shown, Error> {
    async fn of<T: Stored>(cx: &Context, name: &str) -> Result<Option<Tags>, Error> {
        Ok(cx.get::<T>(name).await?.map(|found| found.tags))
    }
    let found = match tagged(input.resource_arn.as_deref())? {
        Tagged::Api(name) => of::<RestApi>(cx, &name).await?,
        Tagged::Stage(name) => of::<Stage>(cx, &name).await?,
        Tagged::Key(name) => of::<ApiKey>(cx, &name).await?,
        Tagged::Plan(name) => of::<UsagePlan>(cx, &name).await?,
        Tagged::Domain(name) => of::<Domain>(cx, &name).await?,
    };
    let tags = found.ok_or_else(no_resource)?;
    Ok(Shown { tags })
}
