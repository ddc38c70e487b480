//! Customer managed keys of other services' resources, such as secrets and queues.
//!
//! The cluster's own key encrypts all stored data. A resource's KMS key controls the access to it, as on
//! AWS: the key must be enabled, and the caller must be allowed to use it.

use serde_json::{Map, Value, json};

use crate::{Context, Failure};

/// The use of a key that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyUse {
    /// `kms:Encrypt`.
    Encrypt,
    /// `kms:GenerateDataKey`.
    GenerateDataKey,
    /// `kms:Decrypt`.
    Decrypt,
}

impl Context {
    /// Returns the ARN for a key's id, alias or ARN in a resource of this account.
    pub fn key_arn(&self, key: &str) -> String {
        if key.is_empty() || key.starts_with("arn:") {
            key.to_owned()
        } else if key.starts_with("alias/") {
            self.arn("kms", key)
        } else {
            self.arn("kms", &format!("key/{key}"))
        }
    }

    /// Checks by a dry run in KMS that the caller can use a key through a service, such as `ssm`.
    /// `key` is an id, an alias or an ARN. `context` is the encryption context that AWS would use.
    /// AWS managed keys are available to the whole account, and need no request.
    ///
    /// # Errors
    /// Those of KMS, such as `AccessDeniedException`, `DisabledException` and `NotFoundException`.
    pub async fn check_key(
        &self,
        service: &str,
        key: &str,
        key_use: KeyUse,
        context: &[(&str, &str)],
    ) -> Result<(), Failure> {
        if key.is_empty() || key.starts_with("alias/aws/") || key.contains(":alias/aws/") {
            return Ok(());
        }
        let context = context.iter();
        let context: Map<_, _> = context
            .map(|(name, value)| ((*name).to_owned(), json!(value)))
            .collect();
        let mut input = json!({"KeyId": key, "EncryptionContext": context, "DryRun": true});
        let (operation, member, value) = match key_use {
            KeyUse::Encrypt => ("Encrypt", "Plaintext", Value::from("AA==")),
            KeyUse::GenerateDataKey => ("GenerateDataKey", "KeySpec", "AES_256".into()),
            KeyUse::Decrypt => ("Decrypt", "DryRunModifiers", json!(["IGNORE_CIPHERTEXT"])),
        };
        input[member] = value;
        match self.via(service).call("kms", operation, input).await {
            Err(failure) if failure.code != "DryRunOperationException" => Err(failure),
            Ok(_) | Err(_) => Ok(()),
        }
    }
}
