//! A key that is ready for a cryptographic operation.

use hearth_aws_protocol::types::Blob;
use hearth_kit::{Context, Error, StoredDocument};

use crate::address::KeyRef;
use crate::ciphertext::{BlobHeader, EncryptionContext};
use crate::documents::{Key, KeySecrets, internal_error};
use crate::model::{RecipientInfo, codes};
use crate::specs::{ENCRYPT, MaterialKind, SYMMETRIC};
use crate::{invalid, material, pairs, unsupported};

/// A key that may be used, with its ARN.
#[derive(Debug)]
pub(crate) struct UsableKey {
    pub(crate) address: KeyRef,
    pub(crate) arn: String,
    pub(crate) found: StoredDocument<Key>,
}

pub(crate) fn invalid_usage(text: String) -> Error {
    Error::new(codes::INVALID_KEY_USAGE, text)
}

pub(crate) fn invalid_ciphertext() -> Error {
    Error::new(codes::INVALID_CIPHERTEXT, "")
}

/// Replaces a not-found error for the key that a ciphertext names with an access-denied error, so
/// that a missing key cannot be told apart from another account's key.
pub(crate) fn hide_missing_key(error: Error) -> Error {
    if error.code() == codes::NOT_FOUND {
        Error::access_denied(
            "The ciphertext refers to a customer master key that does not exist, does not exist in \
             this region, or you are not allowed to access.",
        )
    } else {
        error
    }
}

/// Returns an error if the request is a dry run, because AWS reports even a successful dry run as
/// an error.
pub(crate) fn check_dry_run(dry_run: Option<bool>) -> Result<(), Error> {
    match dry_run {
        Some(true) => {
            let text = "The request would have succeeded, but the DryRun option is set.";
            Err(Error::new(codes::DRY_RUN_OPERATION, text))
        }
        _ => Ok(()),
    }
}

/// Whether a dry run of `Decrypt` checks only the key and the permission to use it.
pub(crate) fn ignores_ciphertext(dry_run: Option<bool>, modifiers: &[String]) -> bool {
    dry_run == Some(true) && modifiers.iter().any(|one| one == "IGNORE_CIPHERTEXT")
}

/// Rejects a request with a `Recipient`, whose response would have to be encrypted for an enclave.
pub(crate) fn check_recipient(recipient: Option<&RecipientInfo>) -> Result<(), Error> {
    match recipient {
        None => Ok(()),
        Some(_) => Err(unsupported("Hearth has no Nitro enclaves.")),
    }
}

impl UsableKey {
    /// Finds the key that a request names.
    ///
    /// # Errors
    /// There is no such key, it cannot be used now, or it has a different usage.
    pub(crate) async fn resolve(
        cx: &Context,
        key_id: &str,
        usage: &str,
        operation: &str,
    ) -> Result<Self, Error> {
        let address = KeyRef::resolve(cx, key_id).await?;
        Self::load(address, usage, operation).await
    }

    /// Loads the referenced key.
    async fn load(address: KeyRef, usage: &str, operation: &str) -> Result<Self, Error> {
        let (found, arn) = (address.key().await?, address.arn());
        let now_ms = address.home.platform.unix_ms();
        found.value.check_state(&arn, now_ms, &[])?;
        let supported = &found.value.usage;
        if supported != usage {
            return Err(invalid_usage(format!(
                "{arn} key usage is {supported} which is not valid for {operation}."
            )));
        }
        Ok(Self {
            address,
            arn,
            found,
        })
    }

    pub(crate) fn kind(&self) -> MaterialKind {
        self.found.value.spec.kind()
    }

    /// Rejects an algorithm that the key does not support.
    pub(crate) fn check_algorithm(&self, algorithm: &str) -> Result<(), Error> {
        let key = &self.found.value;
        let supported = key.spec.algorithms(&key.usage).unwrap_or_default();
        if supported.contains(&algorithm) {
            Ok(())
        } else {
            Err(invalid_usage(format!(
                "Algorithm {algorithm} is incompatible with key spec {}.",
                key.spec.name()
            )))
        }
    }

    /// Returns the id of the material that the key uses now.
    pub(crate) fn material_id(&self) -> Result<&str, Error> {
        let current = self.found.value.current().map(|one| one.id.as_str());
        current.ok_or_else(|| internal_error("The key has no key material."))
    }

    /// Returns secret bytes of the key. Not to be logged.
    pub(crate) fn secret(&self, material_id: &str) -> Result<Vec<u8>, Error> {
        let secrets = KeySecrets::from_document(&self.found)?;
        let secret = secrets.get(material_id).map(<[u8]>::to_vec);
        secret.ok_or_else(|| internal_error("The key material is missing."))
    }

    /// Returns the secret bytes that the key uses now. Not to be logged.
    pub(crate) fn current_secret(&self) -> Result<Vec<u8>, Error> {
        self.secret(self.material_id()?)
    }

    /// Returns the public key of a pair.
    pub(crate) fn public(&self) -> Result<&Blob, Error> {
        let public = self.found.value.public.as_ref();
        public.ok_or_else(|| internal_error("The public key is missing."))
    }

    /// Encrypts a plaintext.
    pub(crate) fn encrypt(
        &self,
        cx: &Context,
        algorithm: &str,
        context: &EncryptionContext,
        plaintext: &[u8],
    ) -> Result<Vec<u8>, Error> {
        self.check_algorithm(algorithm)?;
        let failed = |_| internal_error("The text cannot be encrypted.");
        let MaterialKind::Rsa(size) = self.kind() else {
            let head = BlobHeader {
                account: self.address.home.account().clone(),
                key_id: self.address.id.clone(),
                material_id: self.material_id()?.to_owned(),
            };
            let secret = self.secret(&head.material_id)?;
            let encrypted = head.encrypt(cx, &secret, context, plaintext);
            return encrypted.map_err(failed);
        };
        check_no_context(context)?;
        let max = pairs::max_plaintext_len(size, algorithm);
        if plaintext.len() > max {
            return Err(invalid(format!(
                "Algorithm {algorithm} and key spec {} cannot encrypt data larger than {max} bytes.",
                self.found.value.spec.name()
            )));
        }
        pairs::encrypt(algorithm, self.public()?, plaintext).map_err(failed)
    }
}

/// "An encryption context is supported only on operations with symmetric encryption KMS keys."
fn check_no_context(context: &EncryptionContext) -> Result<(), Error> {
    if context.is_empty() {
        Ok(())
    } else {
        Err(invalid(
            "An encryption context is supported only with symmetric encryption keys.",
        ))
    }
}

/// A ciphertext that a request wants decrypted.
#[derive(Debug)]
pub(crate) struct DecryptInput {
    pub(crate) key_id: Option<String>,
    pub(crate) algorithm: Option<String>,
    pub(crate) context: EncryptionContext,
    pub(crate) blob: Blob,
}

/// A decrypted plaintext. It has no `Debug` form, since it must not be logged.
pub(crate) struct DecryptOutput {
    pub(crate) key: UsableKey,
    pub(crate) algorithm: String,
    pub(crate) plaintext: Vec<u8>,
    /// The id of the material of a symmetric key.
    pub(crate) material_id: Option<String>,
}

/// Returns a reference to the key that decrypts a ciphertext. Only ciphertexts of symmetric keys
/// name their key, so for other ciphertexts the request must name it.
pub(crate) async fn source(
    cx: &Context,
    key_id: Option<&str>,
    algorithm: Option<&str>,
    blob: &[u8],
) -> Result<KeyRef, Error> {
    let named = match key_id {
        Some(id) => Some(KeyRef::resolve(cx, id).await?),
        None => None,
    };
    if algorithm.unwrap_or(SYMMETRIC) != SYMMETRIC {
        return named.ok_or_else(|| {
            invalid("KeyId is required to decrypt with an asymmetric encryption key.")
        });
    }
    let (head, _) = BlobHeader::read(blob).ok_or_else(invalid_ciphertext)?;
    match named {
        None => Ok(KeyRef::new(cx.in_account(&head.account), head.key_id)),
        Some(named) if named.id == head.key_id && *named.home.account() == head.account => {
            Ok(named)
        }
        Some(_) => {
            let text = "The key ID in the request does not identify a CMK that can perform this \
                        operation.";
            Err(Error::new(codes::INCORRECT_KEY, text))
        }
    }
}

impl DecryptInput {
    /// Decrypts the ciphertext.
    pub(crate) async fn decrypt(
        self,
        cx: &Context,
        operation: &str,
    ) -> Result<DecryptOutput, Error> {
        let (key_id, algorithm) = (self.key_id.as_deref(), self.algorithm.as_deref());
        let address = source(cx, key_id, algorithm, &self.blob).await?;
        let algorithm = self.algorithm.unwrap_or_else(|| SYMMETRIC.to_owned());
        let key = UsableKey::load(address, ENCRYPT, operation).await;
        let key = match self.key_id {
            Some(_) => key?,
            None => key.map_err(hide_missing_key)?,
        };
        key.check_algorithm(&algorithm)?;
        if let Some((head, encrypted)) =
            BlobHeader::read(&self.blob).filter(|_| algorithm == SYMMETRIC)
        {
            let secret = key
                .secret(&head.material_id)
                .map_err(|_| invalid_ciphertext())?;
            let opened = head.decrypt(&secret, &self.context, encrypted);
            return Ok(DecryptOutput {
                key,
                algorithm,
                plaintext: opened.map_err(|_| invalid_ciphertext())?,
                material_id: Some(head.material_id),
            });
        }
        check_no_context(&self.context)?;
        let (secret, name, blob) = (key.current_secret()?, algorithm.clone(), self.blob);
        let opened = material::on_thread(move || pairs::decrypt(&name, &secret, &blob)).await;
        Ok(DecryptOutput {
            key,
            algorithm,
            plaintext: opened.map_err(|_| invalid_ciphertext())?,
            material_id: None,
        })
    }
}
