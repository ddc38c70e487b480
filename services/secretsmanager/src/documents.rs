//! The documents of a secret: the secret itself with a list of its versions, one document for each
//! value, and its resource policy.

use std::collections::{BTreeMap, BTreeSet};

use hearth_kit::{Context, DocumentType, Error, StoredDocument, TransactionBuilder, transact};
use serde::{Deserialize, Serialize};

use crate::errors::{marked_for_deletion, no_such_secret};
use crate::model::RotationRulesType;
use crate::names;

/// Versions by id.
pub(crate) type SecretVersions = BTreeMap<String, Version>;

/// A secret without its values. Its document is named after the secret. Every change to one of the
/// secret's other documents also rewrites this one, so that concurrent changes conflict.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Secret {
    /// The six random characters at the end of the ARN.
    pub(crate) suffix: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) description: Option<String>,
    /// The KMS key, as the user named it. Access to any version of the secret requires permission
    /// to use this key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) kms_key_id: Option<String>,
    pub(crate) created_ms: u64,
    pub(crate) changed_ms: u64,
    /// The day on which the secret was last read, as the time of its midnight.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) accessed_ms: Option<u64>,
    /// The end of the recovery window of a deleted secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) deletion_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "SecretVersions::is_empty")]
    pub(crate) versions: SecretVersions,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rotation: Option<Rotation>,
    /// Whether the secret has ever had tags. If so, responses show an empty list once all tags are
    /// removed, as AWS's do.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) was_tagged: bool,
}

impl DocumentType for Secret {
    const KIND: &'static str = "secretsmanager/secret";
}

impl Secret {
    /// Whether the secret was deleted and its recovery window has ended. All requests treat such a
    /// secret as nonexistent.
    pub(crate) fn is_deleted(&self, now_ms: u64) -> bool {
        self.deletion_ms.is_some_and(|end| end <= now_ms)
    }
}

/// A version of a secret without its value.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Version {
    pub(crate) created_ms: u64,
    /// The day on which the version was last read, as the time of its midnight.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) accessed_ms: Option<u64>,
    /// Staging labels. A version without labels is deprecated.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) stages: BTreeSet<String>,
    /// Whether the version has no value yet. A rotation creates such a version for its function to
    /// fill.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_empty: bool,
}

/// The rotation settings and state of a secret that a Lambda function rotates.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Rotation {
    /// ARN of the function.
    pub(crate) function: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rules: Option<RotationRulesType>,
    /// Whether rotation is enabled. `CancelRotateSecret` disables it.
    pub(crate) is_enabled: bool,
    /// When the last successful rotation completed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_ms: Option<u64>,
    /// The time of the next scheduled rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) next_ms: Option<u64>,
    /// While a rotation is in progress, the time until which no other rotation may start. It is
    /// cleared when the rotation completes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) busy_until_ms: Option<u64>,
    /// Time after which a rotation that failed is retried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) retry_ms: Option<u64>,
    /// Whether the rotation in progress only tests the function.
    pub(crate) is_test: bool,
}

/// The document that holds the value of one version. The value itself is in the document's
/// encrypted secret part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredValue {
    /// Whether the value is binary data, which is stored in base64.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_binary: bool,
}

impl DocumentType for StoredValue {
    const KIND: &'static str = "secretsmanager/version";
}

impl StoredValue {
    /// Returns the name of the document. Secret names contain no colon, so no two secrets share a
    /// prefix.
    pub(crate) fn name(secret: &str, version_id: &str) -> String {
        format!("{secret}:{version_id}")
    }
}

/// The resource policy of a secret, as the user wrote it. The document has the secret's name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ResourcePolicy {
    pub(crate) text: String,
}

impl DocumentType for ResourcePolicy {
    const KIND: &'static str = "secretsmanager/policy";
}

/// Deletes a secret with all its documents, if the secret is unchanged since it was read. The
/// number of versions is limited so that this fits into one transaction.
pub(crate) fn purge(plan: &mut TransactionBuilder, secret: &StoredDocument<Secret>) {
    plan.delete(secret);
    plan.remove::<ResourcePolicy>(&secret.name);
    for id in secret.value.versions.keys() {
        plan.remove::<StoredValue>(&StoredValue::name(&secret.name, id));
    }
}

/// Returns the ARN of a secret.
pub(crate) fn arn(cx: &Context, secret: &StoredDocument<Secret>) -> String {
    names::arn(cx, &secret.name, &secret.value.suffix)
}

/// Finds the secret that a request names by name, ARN or partial ARN.
///
/// # Errors
/// The name is invalid, or there is no such secret.
pub(crate) async fn find(cx: &Context, secret_id: &str) -> Result<StoredDocument<Secret>, Error> {
    let sought = names::parse(&names::prefix(cx), secret_id)?;
    let found = cx.get::<Secret>(sought.name).await?;
    let is_match = |found: &StoredDocument<Secret>| {
        let is_same = sought
            .suffix
            .is_none_or(|suffix| suffix == found.value.suffix);
        is_same && !found.value.is_deleted(cx.platform.unix_ms())
    };
    found.filter(is_match).ok_or_else(no_such_secret)
}

/// Finds the secret that a request names, if it is not marked for deletion.
///
/// # Errors
/// See [`find`]; or the secret is marked for deletion.
pub(crate) async fn find_active(
    cx: &Context,
    secret_id: &str,
) -> Result<StoredDocument<Secret>, Error> {
    let secret = find(cx, secret_id).await?;
    match secret.value.deletion_ms {
        None => Ok(secret),
        Some(_) => Err(marked_for_deletion()),
    }
}

/// Changes a secret that is not marked for deletion. `decide` may add writes of other documents to
/// the transaction. `decide` runs again after a write conflict.
///
/// # Errors
/// See [`find_active`]; or `decide` returns an error.
pub(crate) async fn change<T: Send>(
    cx: &Context,
    secret_id: &str,
    mut decide: impl FnMut(&mut TransactionBuilder, &mut StoredDocument<Secret>) -> Result<T, Error>
    + Send,
) -> Result<(StoredDocument<Secret>, T), Error> {
    let (secret, decided) = transact!(cx, |plan| {
        let mut secret = find_active(cx, secret_id).await?;
        let decided = decide(&mut plan, &mut secret)?;
        plan.replace(&secret)?;
        (secret, decided)
    })?;
    Ok((secret, decided))
}
