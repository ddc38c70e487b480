//! Access checks for resources that are configured with a customer managed KMS key, such as secrets
//! and queues.
//!
//! The KMS key does not encrypt the resource, because the cluster's own key encrypts all stored
//! data. It only controls access to the resource, as on AWS: the KMS key must be enabled, and the
//! caller must be allowed to use it.

use hearth_aws_protocol::types::Blob;

use crate::requests::{Decrypt, Encrypt, GenerateDataKey};
use crate::{CallError, Context, Error};

/// The KMS action that a request needs on a key.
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
    /// Returns the ARN of a KMS key that a resource of this account names by id, alias or ARN.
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
    /// KMS errors, such as `AccessDeniedException`, `DisabledException` and `NotFoundException`.
    pub async fn check_key(
        &self,
        service: &str,
        key: &str,
        key_use: KeyUse,
        context: &[(&str, &str)],
    ) -> Result<(), CallError> {
        if key.is_empty() || key.starts_with("alias/aws/") || key.contains(":alias/aws/") {
            return Ok(());
        }
        let (cx, key_id, dry_run) = (self.via(service), key, true);
        let encryption_context = context.iter().copied().collect();
        let result = match key_use {
            KeyUse::Encrypt => {
                let request = Encrypt {
                    key_id,
                    encryption_context,
                    dry_run,
                    plaintext: Blob(vec![0].into()),
                };
                cx.send(&request).await.map(drop)
            }
            KeyUse::GenerateDataKey => {
                let request = GenerateDataKey {
                    key_id,
                    encryption_context,
                    dry_run,
                    key_spec: "AES_256",
                };
                cx.send(&request).await.map(drop)
            }
            KeyUse::Decrypt => {
                let request = Decrypt {
                    key_id,
                    encryption_context,
                    dry_run,
                    dry_run_modifiers: &["IGNORE_CIPHERTEXT"],
                };
                cx.send(&request).await.map(drop)
            }
        };
        // Harmless: `DryRunOperationException` is how KMS reports that the use is allowed.
        match result {
            Err(failure) if failure.code != "DryRunOperationException" => Err(failure),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Like [`Self::check_key`], for a resource that may have no key, and whose API has no error codes
    /// for keys. `context` is the only entry of the encryption context.
    ///
    /// # Errors
    /// `AccessDeniedException` with the reason, or `ServiceUnavailable` if a retry may succeed.
    pub async fn authorize_key(
        &self,
        service: &str,
        key: Option<&str>,
        key_use: KeyUse,
        context: (&str, &str),
    ) -> Result<(), Error> {
        let Some(key) = key else {
            return Ok(());
        };
        let checked = self.check_key(service, key, key_use, &[context]).await;
        checked.map_err(|failure| {
            let text = format!("The KMS key {key} cannot be used. {failure}");
            if failure.is_retryable() {
                Error::service_unavailable(text)
            } else {
                Error::access_denied(text)
            }
        })
    }

    /// Checks that the operator accepts a key that Hearth cannot enforce, if there is a key. `kind` and
    /// `property` name the setting as CloudFormation does.
    ///
    /// # Errors
    /// The message that names the option.
    pub fn check_placeholder_key(
        &self,
        kind: &str,
        property: &str,
        key: Option<&str>,
    ) -> Result<(), String> {
        match key {
            None | Some("") => Ok(()),
            Some(_) => self.platform.resource_types().check_setting(kind, property),
        }
    }
}
