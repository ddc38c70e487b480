//! The documents that Parameter Store stores.
//!
//! A parameter's main document has its latest version and the labels of all versions. Each older
//! version is a document of its own. Every change of a parameter rewrites the main document, so
//! checking that document's revision detects any concurrent change.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_kit::{Context, DocumentType, Error, KeyUse, StoredDocument};
use serde::{Deserialize, Serialize};

use crate::names::ParameterName;

/// The maximum number of versions that a parameter retains.
pub(crate) const VERSIONS_MAX: i64 = 100;
/// The type of encrypted parameters.
pub(crate) const SECURE: &str = "SecureString";

/// A parameter. Its document has the name of the parameter, and its tags. The secret part is the
/// value of the latest version, if that is a SecureString.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Parameter {
    pub(crate) latest: StoredVersion,
    /// Labels, each with the number of its version.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) labels: BTreeMap<String, i64>,
}

impl DocumentType for Parameter {
    const KIND: &'static str = "ssm/parameter";
}

impl Parameter {
    /// Returns the number of the oldest version that is retained. All versions after it are
    /// retained too.
    pub(crate) fn oldest(&self) -> i64 {
        (self.latest.number - VERSIONS_MAX + 1).max(1)
    }

    /// Whether a version is retained.
    pub(crate) fn has(&self, number: i64) -> bool {
        (self.oldest()..=self.latest.number).contains(&number)
    }

    /// Returns the labels of a version, by name.
    pub(crate) fn labels_of(&self, number: i64) -> Vec<String> {
        let matching = self.labels.iter().filter(|(_, of)| **of == number);
        matching.map(|(label, _)| label.clone()).collect()
    }
}

/// A version of a parameter. The secret part of its document is the value of a SecureString.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StoredVersion {
    /// The version number, starting at 1.
    pub(crate) number: i64,
    /// `String`, `StringList` or `SecureString`.
    pub(crate) kind: String,
    /// The value. `None` for a SecureString, whose value is in the document's secret part.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<String>,
    /// The caller's description.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) description: Option<String>,
    /// The regular expression that values must match.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) allowed_pattern: Option<String>,
    /// The KMS key of a SecureString, as the caller named it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key_id: Option<String>,
    /// `Standard` or `Advanced`.
    pub(crate) tier: String,
    /// The data type of the value, such as `text`.
    pub(crate) data_type: String,
    /// The time of the change, in milliseconds since 1970.
    pub(crate) modified_ms: u64,
    /// ARN of the caller that made the change.
    pub(crate) modified_by: String,
}

impl DocumentType for StoredVersion {
    const KIND: &'static str = "ssm/version";
}

impl StoredVersion {
    /// Checks that the caller can use the key of a SecureString.
    pub(crate) async fn check_key(
        &self,
        cx: &Context,
        arn: &str,
        key_use: KeyUse,
    ) -> Result<(), Error> {
        let (key, context) = (self.key_id.as_deref(), [("PARAMETER_ARN", arn)]);
        let checked = cx
            .check_key("ssm", key.unwrap_or_default(), key_use, &context)
            .await;
        checked.map_err(|failure| {
            if failure.code.starts_with("AccessDenied") {
                Error::access_denied(failure.message)
            } else if failure.is_retryable() {
                Error::service_unavailable(failure.message)
            } else {
                Error::new(crate::model::codes::INVALID_KEY_ID, failure.message)
            }
        })
    }
}

/// A version together with its value. It must not be logged, because the value may be secret.
pub(crate) struct VersionWithValue {
    pub(crate) version: StoredVersion,
    secret: Option<String>,
}

impl VersionWithValue {
    /// Returns the latest version of a parameter.
    pub(crate) fn latest(found: &StoredDocument<Parameter>) -> Self {
        Self {
            version: found.value.latest.clone(),
            secret: found.secret.clone(),
        }
    }

    /// Returns the value for a caller. Without decryption, AWS returns the ciphertext of a
    /// SecureString. Hearth returns a placeholder that identifies the version, not its value.
    ///
    /// # Errors
    /// The caller cannot use the version's key.
    pub(crate) async fn value(
        &self,
        cx: &Context,
        arn: &str,
        with_decryption: Option<bool>,
    ) -> Result<String, Error> {
        let StoredVersion {
            number,
            modified_ms,
            value,
            ..
        } = &self.version;
        Ok(match &self.secret {
            Some(secret) if with_decryption == Some(true) => {
                self.version.check_key(cx, arn, KeyUse::Decrypt).await?;
                secret.clone()
            }
            Some(_) => STANDARD.encode(format!("{arn}:{number}:{modified_ms}")),
            None => value.clone().unwrap_or_default(),
        })
    }
}

/// Reads versions of parameters, in the requested order. The result is `None` for a version that
/// was deleted.
pub(crate) async fn versions(
    cx: &Context,
    requested: &[(&StoredDocument<Parameter>, i64)],
) -> Result<Vec<Option<VersionWithValue>>, Error> {
    let document = |found: &StoredDocument<Parameter>, number| {
        ParameterName::stored(&found.name).version(number)
    };
    let older = requested
        .iter()
        .filter(|(found, number)| found.value.latest.number != *number);
    let names: BTreeSet<String> = older
        .map(|(found, number)| document(found, *number))
        .collect();
    let mut read = BTreeMap::new();
    if !names.is_empty() {
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        for found in cx.get_all::<StoredVersion>(&names).await? {
            read.insert(found.name.clone(), found);
        }
    }
    let revealed = requested.iter().map(|(found, number)| {
        if found.value.latest.number == *number {
            return Some(VersionWithValue::latest(found));
        }
        let older = read.get(&document(found, *number))?;
        Some(VersionWithValue {
            version: older.value.clone(),
            secret: older.secret.clone(),
        })
    });
    Ok(revealed.collect())
}
