//! The values of secrets: reading and writing versions, and moving their labels.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_aws_protocol::Blob;
use hearth_kit::page::SortedPage;
use hearth_kit::{
    Context, Error, KeyUse, NewDocument, StoredDocument, TransactionBuilder, timestamp,
    too_many_writers,
};

use crate::documents::{Secret, StoredValue, Version, arn, change, find, find_active};
use crate::errors::{NO_TOKEN, invalid_parameter, invalid_request, no_such_value, token_in_use};
use crate::list::{self, SecretsQuery};
use crate::model::{
    APIErrorType, BatchGetSecretValueRequest, BatchGetSecretValueResponse, GetSecretValueRequest,
    GetSecretValueResponse, ListSecretVersionIdsRequest, ListSecretVersionIdsResponse,
    PutSecretValueRequest, PutSecretValueResponse, SecretValueEntry, SecretVersionsListEntry,
    UpdateSecretVersionStageRequest, UpdateSecretVersionStageResponse, codes,
};
use crate::{access, stages};

/// The maximum size of a value in bytes, as on AWS.
const VALUE_MAX: usize = 65_536;
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
/// The key name that responses report for a secret without a `KmsKeyId`.
const DEFAULT_KEY: &str = "DefaultEncryptionKey";

/// A value from a request, and the id of its version.
pub(crate) struct NewValue {
    pub(crate) token: String,
    /// The text, or base64 of binary data.
    text: String,
    is_binary: bool,
}

impl NewValue {
    /// Reads the value of a request. `None`: the request has none.
    ///
    /// # Errors
    /// The request has two values, or a value that is too large, or no token for it.
    pub(crate) fn read(
        token: Option<String>,
        string: Option<String>,
        binary: Option<Blob>,
    ) -> Result<Option<Self>, Error> {
        let (text, size, is_binary) = match (string, binary) {
            (Some(_), Some(_)) => {
                return Err(invalid_parameter(
                    "You can't specify both a binary secret value and a string secret value in the same secret.",
                ));
            }
            (Some(text), None) => {
                let size = text.len();
                (text, size, false)
            }
            (None, Some(binary)) => (STANDARD.encode(&*binary), binary.len(), true),
            (None, None) => return Ok(None),
        };
        if size > VALUE_MAX {
            let text = format!("The secret value can't have more than {VALUE_MAX} bytes.");
            return Err(invalid_parameter(text));
        }
        let token = token.ok_or_else(|| invalid_request(NO_TOKEN))?;
        Ok(Some(Self {
            token,
            text,
            is_binary,
        }))
    }

    /// Adds the value to a secret, which the caller writes in the same transaction.
    ///
    /// # Errors
    /// The secret would have too many labels, or the caller cannot use its key.
    pub(crate) async fn add(
        &self,
        cx: &Context,
        plan: &mut TransactionBuilder,
        name: &str,
        secret: &mut Secret,
        labels: &[String],
    ) -> Result<(), Error> {
        access::check_key(cx, name, secret, &self.token, KeyUse::GenerateDataKey).await?;
        let now_ms = cx.platform.unix_ms();
        let dropped = stages::add(&mut secret.versions, &self.token, labels, now_ms)?;
        for id in dropped {
            plan.remove::<StoredValue>(&StoredValue::name(name, &id));
        }
        secret.changed_ms = now_ms;
        plan.write(
            NewDocument::new(
                &StoredValue::name(name, &self.token),
                &StoredValue {
                    is_binary: self.is_binary,
                },
            )
            .with_secret(&self.text),
        )
    }

    /// Whether the request is a repeat, which means that the secret already has a version with this
    /// id and this value.
    ///
    /// # Errors
    /// The version has a different value.
    pub(crate) async fn is_repeated(
        &self,
        cx: &Context,
        secret: &StoredDocument<Secret>,
    ) -> Result<bool, Error> {
        let version = secret.value.versions.get(&self.token);
        if version.is_none_or(|version| version.is_empty) {
            return Ok(false);
        }
        let stored = cx
            .get::<StoredValue>(&StoredValue::name(&secret.name, &self.token))
            .await?;
        let is_same = |stored: StoredDocument<StoredValue>| {
            stored.secret.as_deref() == Some(&self.text) && stored.value.is_binary == self.is_binary
        };
        if stored.is_some_and(is_same) {
            Ok(true)
        } else {
            Err(token_in_use(&self.token, &arn(cx, secret)))
        }
    }
}

pub(crate) async fn put_secret_value(
    cx: &Context,
    input: PutSecretValueRequest,
) -> Result<PutSecretValueResponse, Error> {
    let value = NewValue::read(
        input.client_request_token,
        input.secret_string,
        input.secret_binary,
    )?;
    let text = "You must provide either SecretString or SecretBinary.";
    let value = value.ok_or_else(|| invalid_request(text))?;
    let labels = input.version_stages.unwrap_or_default();
    let id = input.secret_id;
    for mut plan in cx.attempts() {
        let mut secret = find_active(cx, &id).await?;
        let is_repeated = value.is_repeated(cx, &secret).await?;
        if !is_repeated {
            value
                .add(cx, &mut plan, &secret.name, &mut secret.value, &labels)
                .await?;
            plan.replace(&secret)?;
        }
        if is_repeated || cx.commit(plan).await? {
            let version = secret.value.versions.get(&value.token);
            return Ok(PutSecretValueResponse {
                arn: Some(arn(cx, &secret)),
                version_stages: version.map(|version| stages::list(&version.stages)),
                version_id: Some(value.token),
                name: Some(secret.name),
            });
        }
    }
    Err(too_many_writers())
}

pub(crate) async fn get_secret_value(
    cx: &Context,
    input: GetSecretValueRequest,
) -> Result<GetSecretValueResponse, Error> {
    let home = crate::names::owner_context(cx, &input.secret_id);
    let secret = find_active(&home, &input.secret_id).await?;
    read(
        cx,
        &home,
        secret,
        input.version_id.as_deref(),
        input.version_stage.as_deref(),
    )
    .await
}

/// Reads a version of a secret of the account `home`.
async fn read(
    cx: &Context,
    home: &Context,
    mut secret: StoredDocument<Secret>,
    id: Option<&str>,
    stage: Option<&str>,
) -> Result<GetSecretValueResponse, Error> {
    let id = stages::select(&secret.value.versions, id, stage)?.to_owned();
    access::check_decryption(cx, home, &secret, &id).await?;
    let stored = home
        .get::<StoredValue>(&StoredValue::name(&secret.name, &id))
        .await?;
    // Another request may have deleted the version meanwhile.
    let none = || no_such_value(&format!("VersionId: {id}"));
    let stored = stored.ok_or_else(none)?;
    let text = stored.secret.ok_or_else(none)?;
    touch(home, &mut secret, &id).await;
    let version = &secret.value.versions[&id];
    let (string, binary) = if stored.value.is_binary {
        let binary = STANDARD.decode(text).map_err(|error| {
            let text = "A stored value cannot be read.";
            Error::new(codes::INTERNAL_SERVICE_ERROR, text).with_source(error)
        })?;
        (None, Some(Blob::from(binary)))
    } else {
        (Some(text), None)
    };
    Ok(GetSecretValueResponse {
        arn: Some(arn(home, &secret)),
        secret_string: string,
        secret_binary: binary,
        version_stages: (!version.stages.is_empty()).then(|| stages::list(&version.stages)),
        created_date: Some(timestamp(version.created_ms)),
        version_id: Some(id),
        name: Some(secret.name),
    })
}

/// Records the day on which a version was read. Only the day is stored, so that reads cause at most
/// one write per version and day. The read succeeds even if this write fails.
// Harmless: the access date is informational, and the next read writes it again.
async fn touch(cx: &Context, secret: &mut StoredDocument<Secret>, id: &str) {
    let now_ms = cx.platform.unix_ms();
    let today = Some(now_ms - now_ms % DAY_MS);
    let Some(version) = secret.value.versions.get_mut(id) else {
        return;
    };
    if version.accessed_ms == today && secret.value.accessed_ms == today {
        return;
    }
    version.accessed_ms = today;
    secret.value.accessed_ms = today;
    for mut plan in cx.attempts().take(1) {
        if plan.replace(secret).is_ok() {
            let _ = cx.commit(plan).await;
        }
    }
}

pub(crate) async fn batch_get_secret_value(
    cx: &Context,
    input: BatchGetSecretValueRequest,
) -> Result<BatchGetSecretValueResponse, Error> {
    let mut output = BatchGetSecretValueResponse::default();
    let (mut values, mut errors) = (Vec::new(), Vec::new());
    let secrets = match (input.secret_id_list, input.filters) {
        (Some(ids), None) => ids,
        (None, Some(filters)) => {
            let mut query = SecretsQuery::new(filters, input.max_results, 20);
            query.token = input.next_token;
            let (found, next) = list::page(cx, query).await?;
            output.next_token = next;
            found.into_iter().map(|secret| secret.name).collect()
        }
        _ => {
            return Err(invalid_parameter(
                "You must provide either SecretIdList or Filters, but not both.",
            ));
        }
    };
    for id in secrets {
        let found = match find_active(cx, &id).await {
            // A request with filters names no secrets that could be authorized in advance, so each
            // secret is authorized here.
            Ok(secret) => match access::check_read(cx, &id, &secret).await {
                Ok(()) => read(cx, cx, secret, None, None).await,
                Err(error) => Err(error),
            },
            Err(error) => Err(error),
        };
        match found {
            Ok(found) => values.push(entry(found)),
            Err(error) => errors.push(APIErrorType {
                secret_id: Some(id),
                error_code: Some(error.code().name.to_owned()),
                message: Some(error.message().to_owned()),
            }),
        }
    }
    output.secret_values = Some(values);
    output.errors = Some(errors);
    Ok(output)
}

fn entry(value: GetSecretValueResponse) -> SecretValueEntry {
    SecretValueEntry {
        arn: value.arn,
        name: value.name,
        version_id: value.version_id,
        secret_binary: value.secret_binary,
        secret_string: value.secret_string,
        version_stages: value.version_stages,
        created_date: value.created_date,
    }
}

pub(crate) async fn list_secret_version_ids(
    cx: &Context,
    input: ListSecretVersionIdsRequest,
) -> Result<ListSecretVersionIdsResponse, Error> {
    let secret = find(cx, &input.secret_id).await?;
    let limit = list::limit(input.max_results, 100);
    let mut page =
        SortedPage::new(input.next_token.as_deref(), true, limit).ok_or_else(list::no_token)?;
    let with_deprecated = input.include_deprecated.unwrap_or_default();
    let key = secret.value.kms_key_id.as_deref().unwrap_or(DEFAULT_KEY);
    for (id, version) in &secret.value.versions {
        if with_deprecated || !version.stages.is_empty() {
            let sort_key = list::by_time(version.created_ms, id);
            page.push(sort_key, version_entry(id, version, key));
        }
    }
    let (versions, next_token) = page.finish();
    Ok(ListSecretVersionIdsResponse {
        versions: Some(versions),
        next_token,
        arn: Some(arn(cx, &secret)),
        name: Some(secret.name),
    })
}

fn version_entry(id: &str, version: &Version, key: &str) -> SecretVersionsListEntry {
    SecretVersionsListEntry {
        version_id: Some(id.to_owned()),
        version_stages: (!version.stages.is_empty()).then(|| stages::list(&version.stages)),
        last_accessed_date: version.accessed_ms.map(timestamp),
        created_date: Some(timestamp(version.created_ms)),
        kms_key_ids: Some(vec![key.to_owned()]),
    }
}

pub(crate) async fn update_secret_version_stage(
    cx: &Context,
    input: UpdateSecretVersionStageRequest,
) -> Result<UpdateSecretVersionStageResponse, Error> {
    let id = input.secret_id;
    let stage = input.version_stage;
    let from = input.remove_from_version_id.as_deref();
    let to = input.move_to_version_id.as_deref();
    let (secret, ()) = change(cx, &id, |_, secret| {
        secret.value.changed_ms = cx.platform.unix_ms();
        stages::update(&mut secret.value.versions, &stage, from, to)
    })
    .await?;
    Ok(UpdateSecretVersionStageResponse {
        arn: Some(arn(cx, &secret)),
        name: Some(secret.name),
    })
}
