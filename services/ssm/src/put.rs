//! PutParameter.

use std::collections::BTreeMap;

use hearth_kit::{
    Context, Error, KeyUse, NewDocument, StoredDocument, TagError, TagRequest, TagRules, Tags,
    transact,
};

use crate::documents::{Parameter, SECURE, StoredVersion, VERSIONS_MAX};
use crate::model::{PutParameterRequest, PutParameterResult, codes};
use crate::names::{ParameterName, ParameterRef};
use crate::{invalid, values};

/// The maximum number of parameters per account, across all tiers.
const PARAMETERS_MAX: u32 = 10_000;
/// The AWS managed key that encrypts a SecureString, if the caller names none.
const DEFAULT_KEY: &str = "alias/aws/ssm";

/// Creates a parameter, or a new version of it.
pub(crate) async fn put_parameter(
    cx: &Context,
    input: PutParameterRequest,
) -> Result<PutParameterResult, Error> {
    let name = ParameterName::new(cx.scope(), &input.name)?;
    let overwrite = input.overwrite == Some(true);
    let tags = TAGS.create(input.tags.clone())?;
    if overwrite && !tags.is_empty() {
        return Err(invalid(
            "Invalid request: tags and overwrite can't be used together. To create a parameter \
             with tags, please remove overwrite flag. To update tags for an existing parameter, \
             please use AddTagsToResource or RemoveTagsFromResource.",
        ));
    }
    let latest = transact!(cx, |plan| {
        let found = cx.get::<Parameter>(name.document()).await?;
        let latest = match found {
            None => {
                let (latest, secret) = next(cx, &input, None)?;
                let labels = BTreeMap::new();
                let value = Parameter { latest, labels };
                plan.require_fewer_than::<Parameter>("", PARAMETERS_MAX, too_many_parameters());
                plan.create(NewDocument {
                    name: name.document(),
                    value: &value,
                    tags: &tags,
                    secret: secret.as_deref(),
                })?;
                value.latest
            }
            Some(_) if !overwrite => return Err(already_exists()),
            Some(mut found) => {
                let (latest, secret) = next(cx, &input, Some(&found.value.latest))?;
                if let Some(number) = expired(&name, &found, latest.number)? {
                    plan.remove::<StoredVersion>(&name.version(number));
                }
                plan.write(NewDocument {
                    name: &name.version(found.value.latest.number),
                    value: &found.value.latest,
                    tags: &BTreeMap::new(),
                    secret: found.secret.as_deref(),
                })?;
                found.value.latest = latest;
                found.secret = secret;
                plan.replace(&found)?;
                found.value.latest
            }
        };
        latest
            .check_key(cx, &name.arn(cx.scope()), KeyUse::Encrypt)
            .await?;
        latest
    })?;
    Ok(PutParameterResult {
        version: Some(latest.number),
        tier: Some(latest.tier),
    })
}

/// Returns the version that a request creates, and its value if that is secret. Members that the
/// request leaves out are inherited from the previous version.
fn next(
    cx: &Context,
    input: &PutParameterRequest,
    current: Option<&StoredVersion>,
) -> Result<(StoredVersion, Option<String>), Error> {
    let value = input.value.clone();
    values::check(&value)?;
    let retained = |provided: &Option<String>, of: fn(&StoredVersion) -> Option<&String>| {
        let retained = || current.and_then(of).cloned();
        provided
            .clone()
            .or_else(retained)
            .filter(|text| !text.is_empty())
    };
    let kind = retained(&input.type_, |version| Some(&version.kind));
    let kind =
        kind.ok_or_else(|| invalid("A parameter type is required when you create a parameter."))?;
    let is_secure = kind == SECURE;
    if !is_secure && input.key_id.is_some() {
        let text = "KeyId is required for SecureString type parameter only.";
        return Err(invalid(text));
    }
    let key_id = retained(&input.key_id, |version| version.key_id.as_ref());
    let key_id = key_id.unwrap_or_else(|| DEFAULT_KEY.to_owned());
    let allowed_pattern = retained(&input.allowed_pattern, |version| {
        version.allowed_pattern.as_ref()
    });
    if let Some(pattern) = &allowed_pattern {
        values::check_pattern(pattern, &value)?;
    }
    let data_type = retained(&input.data_type, |version| Some(&version.data_type));
    let data_type = data_type.unwrap_or_else(|| "text".to_owned());
    values::check_data_type(&data_type, &value)?;
    if let Some(policies) = &input.policies {
        values::check_policies(policies)?;
    }
    let current_tier = current.map(|version| version.tier.as_str());
    let tier = values::tier(input.tier.as_deref(), current_tier, &value)?;
    let (value, secret) = if is_secure {
        (None, Some(value))
    } else {
        (Some(value), None)
    };
    let version = StoredVersion {
        number: current.map_or(1, |version| version.number + 1),
        kind,
        value,
        description: retained(&input.description, |version| version.description.as_ref()),
        allowed_pattern,
        key_id: is_secure.then_some(key_id),
        tier: tier.to_owned(),
        data_type,
        modified_ms: cx.platform.unix_ms(),
        modified_by: cx.caller.arn(),
    };
    Ok((version, secret))
}

/// Returns the version that a new one evicts, if the parameter is at its version limit.
fn expired(
    name: &ParameterName,
    found: &StoredDocument<Parameter>,
    new: i64,
) -> Result<Option<i64>, Error> {
    let oldest = new - VERSIONS_MAX;
    if oldest < 1 {
        return Ok(None);
    }
    if found.value.labels_of(oldest).is_empty() {
        return Ok(Some(oldest));
    }
    let name = name.document().trim_start_matches('/');
    let text = format!(
        "You attempted to create a new version of {name} by calling the PutParameter API with the \
         overwrite flag. Version {oldest}, the oldest version, can\u{2019}t be deleted because it \
         has a label associated with it. Move the label to another version of the parameter, and \
         try again."
    );
    Err(Error::new(
        codes::PARAMETER_MAX_VERSION_LIMIT_EXCEEDED,
        text,
    ))
}

fn already_exists() -> Error {
    let text = "The parameter already exists. To overwrite this value, set the overwrite option in \
                the request to true.";
    Error::new(codes::PARAMETER_ALREADY_EXISTS, text)
}

fn too_many_parameters() -> Error {
    let text = format!(
        "You have reached the maximum number of standard parameters for this AWS account and \
         Region ({PARAMETERS_MAX}). To add more parameters, either delete existing parameters or \
         upgrade to the advanced-parameter tier (charges apply)."
    );
    Error::new(codes::PARAMETER_LIMIT_EXCEEDED, text)
}

pub(crate) const TAGS: TagRules = TagRules::new(|error| match error {
    TagError::TooMany => Error::new(codes::TOO_MANY_TAGS_ERROR, ""),
    TagError::Reserved => invalid("Caller is an end user and not allowed to mutate system tags"),
    _ => invalid(error.to_string()),
});

/// Changes or lists the tags of a parameter.
pub(crate) async fn tags(cx: &Context, request: TagRequest) -> Result<Tags, Error> {
    if request.resource_type.as_deref() != Some("Parameter") {
        let text = "Hearth supports only the resource type Parameter.";
        return Err(Error::new(codes::INVALID_RESOURCE_TYPE, text));
    }
    let missing = || Error::new(codes::INVALID_RESOURCE_ID, "");
    let name =
        ParameterRef::parse_unversioned(cx.scope(), &request.resource).map_err(|_| missing())?;
    cx.apply_tags::<Parameter>(name.document(), &request)
        .await?
        .ok_or_else(missing)
}
