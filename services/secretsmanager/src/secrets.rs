//! Secrets without their values: creating, describing, updating, deleting and restoring them, and
//! their tags.

use hearth_kit::{
    Context, Error, KeyUse, NewDocument, StoredDocument, TagChange, TagError, TagRequest, TagRules,
    Tags, timestamp, too_many_writers, transact,
};

use crate::documents::{self, Secret, arn, change, find, find_active};
use crate::errors::{exists, invalid_parameter, invalid_request};
use crate::model::{
    CreateSecretRequest, CreateSecretResponse, DeleteSecretRequest, DeleteSecretResponse,
    DescribeSecretRequest, DescribeSecretResponse, RestoreSecretRequest, RestoreSecretResponse,
    SecretListEntry, Tag, UpdateSecretRequest, UpdateSecretResponse, codes,
};
use crate::values::NewValue;
use crate::{access, names, stages};

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

pub(crate) async fn create_secret(
    cx: &Context,
    input: CreateSecretRequest,
) -> Result<CreateSecretResponse, Error> {
    if input
        .add_replica_regions
        .is_some_and(|regions| !regions.is_empty())
    {
        return Err(invalid_parameter(
            "A cluster of Hearth is one region, so it can't replicate a secret.",
        ));
    }
    if input.type_.is_some() {
        return Err(invalid_parameter(
            "Hearth has no managed external secrets, so a secret can't have a Type.",
        ));
    }
    let name = input.name;
    names::check(&name)?;
    let value = NewValue::read(
        input.client_request_token,
        input.secret_string,
        input.secret_binary,
    )?;
    let tags = TAGS.create(input.tags)?;
    let now_ms = cx.platform.unix_ms();
    let mut secret = Secret {
        suffix: names::new_suffix(cx),
        description: input.description.filter(|text| !text.is_empty()),
        kms_key_id: input.kms_key_id.filter(|key| !key.is_empty()),
        created_ms: now_ms,
        changed_ms: now_ms,
        was_tagged: !tags.is_empty(),
        ..Secret::default()
    };
    for mut plan in cx.attempts() {
        if let Some(old) = cx.get::<Secret>(&name).await? {
            if !old.value.is_deleted(now_ms) {
                return handle_repeated_create(cx, old, value).await;
            }
            // The old secret's recovery window has ended, so it is purged and its name can be
            // reused.
            documents::purge(&mut plan, &old);
            cx.commit(plan).await?;
            continue;
        }
        secret.versions.clear();
        if let Some(value) = &value {
            value.add(cx, &mut plan, &name, &mut secret, &[]).await?;
        }
        plan.create(NewDocument::new(&name, &secret).with_tags(&tags))?;
        if cx.commit(plan).await? {
            return Ok(created(names::arn(cx, &name, &secret.suffix), name, value));
        }
    }
    Err(too_many_writers())
}

/// Handles a request to create a secret that exists. The request succeeds if an earlier one with
/// the same token created the same value, because that response may have been lost.
async fn handle_repeated_create(
    cx: &Context,
    old: StoredDocument<Secret>,
    value: Option<NewValue>,
) -> Result<CreateSecretResponse, Error> {
    if old.value.deletion_ms.is_some() {
        return Err(invalid_request(
            "You can't create this secret because a secret with this name is already scheduled for deletion.",
        ));
    }
    match value {
        Some(value) if value.is_repeated(cx, &old).await? => {
            Ok(created(arn(cx, &old), old.name, Some(value)))
        }
        _ => Err(exists(&old.name)),
    }
}

fn created(arn: String, name: String, value: Option<NewValue>) -> CreateSecretResponse {
    CreateSecretResponse {
        arn: Some(arn),
        name: Some(name),
        version_id: value.map(|value| value.token),
        replication_status: None,
    }
}

pub(crate) async fn describe_secret(
    cx: &Context,
    input: DescribeSecretRequest,
) -> Result<DescribeSecretResponse, Error> {
    let home = crate::names::owner_context(cx, &input.secret_id);
    let secret = find(&home, &input.secret_id).await?;
    Ok(describe(&home, secret))
}

fn describe(cx: &Context, found: StoredDocument<Secret>) -> DescribeSecretResponse {
    let arn = arn(cx, &found);
    let StoredDocument {
        name,
        value: secret,
        tags,
        ..
    } = found;
    let rotation = secret.rotation.as_ref();
    let next_ms = rotation.and_then(|rotation| rotation.next_ms.filter(|_| rotation.is_enabled));
    let tags = tags.into_iter().map(|(key, value)| Tag {
        key: Some(key),
        value: Some(value),
    });
    DescribeSecretResponse {
        arn: Some(arn),
        name: Some(name),
        rotation_enabled: rotation.map(|rotation| rotation.is_enabled),
        rotation_lambda_arn: rotation.map(|rotation| rotation.function.clone()),
        rotation_rules: rotation.and_then(|rotation| rotation.rules.clone()),
        last_rotated_date: rotation
            .and_then(|rotation| rotation.last_ms)
            .map(timestamp),
        next_rotation_date: next_ms.map(timestamp),
        last_changed_date: Some(timestamp(secret.changed_ms)),
        last_accessed_date: secret.accessed_ms.map(timestamp),
        deleted_date: secret.deletion_ms.map(timestamp),
        created_date: Some(timestamp(secret.created_ms)),
        tags: Some(tags.collect()).filter(|tags: &Vec<Tag>| secret.was_tagged || !tags.is_empty()),
        version_ids_to_stages: stages::by_version(&secret.versions),
        description: secret.description,
        kms_key_id: secret.kms_key_id,
        ..DescribeSecretResponse::default()
    }
}

/// Returns a secret in the format of `ListSecrets`.
pub(crate) fn entry(cx: &Context, secret: StoredDocument<Secret>) -> SecretListEntry {
    let described = describe(cx, secret);
    SecretListEntry {
        arn: described.arn,
        name: described.name,
        description: described.description,
        kms_key_id: described.kms_key_id,
        rotation_enabled: described.rotation_enabled,
        rotation_lambda_arn: described.rotation_lambda_arn,
        rotation_rules: described.rotation_rules,
        last_rotated_date: described.last_rotated_date,
        last_changed_date: described.last_changed_date,
        last_accessed_date: described.last_accessed_date,
        deleted_date: described.deleted_date,
        next_rotation_date: described.next_rotation_date,
        tags: described.tags,
        secret_versions_to_stages: described.version_ids_to_stages,
        created_date: described.created_date,
        ..SecretListEntry::default()
    }
}

pub(crate) async fn update_secret(
    cx: &Context,
    input: UpdateSecretRequest,
) -> Result<UpdateSecretResponse, Error> {
    let value = NewValue::read(
        input.client_request_token,
        input.secret_string,
        input.secret_binary,
    )?;
    let id = input.secret_id;
    let secret = transact!(cx, |plan| {
        let mut secret = find_active(cx, &id).await?;
        if let Some(description) = &input.description {
            secret.value.description = Some(description.clone()).filter(|text| !text.is_empty());
        }
        if let Some(key) = &input.kms_key_id {
            // Changing the KMS key requires permission to decrypt with the old key, because AWS
            // re-encrypts the versions. Otherwise a caller could get around a key that denies it
            // access by replacing that key.
            // Harmless: the selection fails only if the secret has no current version.
            let current = stages::select(&secret.value.versions, None, None).ok();
            if let Some(version) = current.filter(|_| secret.value.kms_key_id.as_ref() != Some(key))
            {
                access::check_key(cx, &secret.name, &secret.value, version, KeyUse::Decrypt)
                    .await?;
            }
            secret.value.kms_key_id = Some(key.clone()).filter(|key| !key.is_empty());
        }
        if let Some(value) = &value
            && !value.is_repeated(cx, &secret).await?
        {
            value
                .add(cx, &mut plan, &secret.name, &mut secret.value, &[])
                .await?;
        }
        secret.value.changed_ms = cx.platform.unix_ms();
        plan.replace(&secret)?;
        secret
    })?;
    Ok(UpdateSecretResponse {
        arn: Some(arn(cx, &secret)),
        name: Some(secret.name),
        version_id: value.map(|value| value.token),
    })
}

/// Milliseconds until a deleted secret is removed permanently.
///
/// # Errors
/// The window is not one that AWS allows.
fn recovery_window(input: &DeleteSecretRequest) -> Result<u64, Error> {
    let is_forced = input.force_delete_without_recovery.unwrap_or_default();
    match input.recovery_window_in_days {
        Some(_) if is_forced => Err(invalid_parameter(
            "You can't use ForceDeleteWithoutRecovery in conjunction with RecoveryWindowInDays.",
        )),
        Some(days) => match u64::try_from(days) {
            Ok(days @ 7..=30) => Ok(days * DAY_MS),
            _ => Err(invalid_parameter(
                "The RecoveryWindowInDays value must be between 7 and 30 days (inclusive).",
            )),
        },
        None if is_forced => Ok(0),
        None => Ok(30 * DAY_MS),
    }
}

pub(crate) async fn delete_secret(
    cx: &Context,
    input: DeleteSecretRequest,
) -> Result<DeleteSecretResponse, Error> {
    let window_ms = recovery_window(&input)?;
    let is_forced = window_ms == 0;
    let end_ms = cx.platform.unix_ms() + window_ms;
    let id = input.secret_id;
    let response = |arn: String, name: &str| DeleteSecretResponse {
        arn: Some(arn),
        name: Some(name.to_owned()),
        deletion_date: Some(timestamp(end_ms)),
    };
    let secret = transact!(cx, |plan| {
        let found = if is_forced {
            find(cx, &id).await
        } else {
            find_active(cx, &id).await
        };
        let mut secret = match found {
            // "If you forcibly delete an already deleted or nonexistent secret, the operation does
            // not return ResourceNotFoundException."
            Err(error) if is_forced && error.code() == codes::RESOURCE_NOT_FOUND => {
                let prefix = names::prefix(cx);
                let sought = names::parse(&prefix, &id)?;
                let suffix = sought
                    .suffix
                    .map_or_else(|| names::new_suffix(cx), str::to_owned);
                return Ok(response(names::arn(cx, sought.name, &suffix), sought.name));
            }
            found => found?,
        };
        if is_forced {
            documents::purge(&mut plan, &secret);
        } else {
            secret.value.deletion_ms = Some(end_ms);
            plan.replace(&secret)?;
        }
        secret
    })?;
    Ok(response(arn(cx, &secret), &secret.name))
}

pub(crate) async fn restore_secret(
    cx: &Context,
    input: RestoreSecretRequest,
) -> Result<RestoreSecretResponse, Error> {
    let id = input.secret_id;
    let secret = transact!(cx, |plan| {
        let mut secret = find(cx, &id).await?;
        secret.value.deletion_ms = None;
        plan.replace(&secret)?;
        secret
    })?;
    Ok(RestoreSecretResponse {
        arn: Some(arn(cx, &secret)),
        name: Some(secret.name),
    })
}

pub(crate) const TAGS: TagRules = TagRules::new(|error| match error {
    TagError::TooMany => invalid_parameter("A secret can't have more than 50 tags."),
    _ => invalid_parameter(error.to_string()),
});

/// Changes the tags of a secret.
pub(crate) async fn tags(cx: &Context, request: TagRequest) -> Result<Tags, Error> {
    let changed = change(cx, &request.resource, |_, secret| {
        secret.value.was_tagged |= matches!(request.change, Some(TagChange::Set(_)));
        request.apply(&mut secret.tags)
    });
    changed.await.map(|_| Tags::new())
}
