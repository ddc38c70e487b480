//! Encryption of secrets on their way into the log, and decryption on their way out of the state.
//! Secrets are the environment variables of functions and the secret parts of documents. They are
//! encrypted in the log and in the state, and so on every disk and in every backup. Gateways get
//! them in plaintext. Workers get the variables of the functions that they run.

use std::collections::BTreeMap;

use hearth_core::control::{ControlReply, ControlRequest};
use hearth_core::error::Error;
use hearth_core::function::{Function, FunctionConfig};
use hearth_core::ids::AccountId;
use hearth_core::name::FunctionName;
use hearth_core::store::{Key, Page, Secret, Transaction};
use hearth_node::credentials::Vault;
use hearth_node::random::SharedRandom;
use tracing::warn;

use crate::keys::SharedKeys;

/// Encrypts and decrypts secrets, if the operator gave this controller a key.
#[derive(Debug)]
pub(crate) struct SecretCipher(SharedKeys);

type Variables = BTreeMap<String, String>;

/// Returns the encryption context for a function's environment variables. It names the function, so
/// that one function's ciphertext cannot be decrypted for another.
fn purpose(account: &AccountId, name: &FunctionName) -> String {
    format!("environment\n{account}\n{name}")
}

/// Returns the encryption context for a document's secret. It names the document, so that one
/// document's ciphertext cannot be decrypted for another.
fn document_purpose(account: &AccountId, key: &Key) -> String {
    format!("document\n{account}\n{}\n{}", key.kind, key.name)
}

impl SecretCipher {
    pub(crate) fn new(keys: SharedKeys) -> Self {
        Self(keys)
    }

    /// Waits until the controller has its keys. Call it before the other methods.
    pub(crate) async fn wait_for_keys(&self) -> Result<(), Error> {
        self.0.wait().await
    }

    /// Returns the request with its secrets encrypted, so that it can be written to the log.
    pub(crate) fn encrypt_request(
        &self,
        mut request: ControlRequest,
        random: &SharedRandom,
    ) -> ControlRequest {
        if let Some(keys) = self.0.get() {
            encrypt_secrets_in(&mut request, &keys.secrets, random);
        }
        request
    }

    /// Decrypts a function's environment variables in place. Call it only for readers that are
    /// allowed to see them.
    pub(crate) fn decrypt_function(&self, function: &mut Function) {
        let purpose = purpose(&function.account, &function.name);
        let published = function.versions.values_mut().map(|v| &mut v.snapshot);
        let current = std::iter::once(&mut function.latest).chain(&mut function.serving);
        for version in current.chain(published) {
            if !self.decrypt_config(&purpose, &mut version.config) {
                warn!(account = %function.account, function = %function.name, "environment variables cannot be decrypted: this controller does not have their key");
            }
        }
    }

    /// Decrypts the variables of all functions in a response.
    pub(crate) fn decrypt_reply(&self, mut reply: ControlReply) -> ControlReply {
        match &mut reply {
            ControlReply::Function(function) => self.decrypt_function(function),
            ControlReply::Functions { functions, .. } => {
                functions
                    .iter_mut()
                    .for_each(|function| self.decrypt_function(function));
            }
            _ => {}
        }
        reply
    }

    /// Decrypts the secrets of documents. A secret that this controller's keys cannot decrypt stays
    /// encrypted.
    pub(crate) fn decrypt_documents(&self, account: &AccountId, page: &mut Page) {
        let Some(keys) = self.0.get() else { return };
        for (key, document) in &mut page.documents {
            let Some(Secret::Sealed(encrypted)) = &document.content.secret else {
                continue;
            };
            let plain = keys
                .secrets
                .open(&document_purpose(account, key), encrypted);
            match plain.and_then(|plain| String::from_utf8(plain).ok()) {
                Some(plain) => document.content.secret = Some(Secret::Plain(plain)),
                None => {
                    warn!(%account, kind = key.kind, "a document's secret cannot be decrypted: this controller does not have its key")
                }
            }
        }
    }

    /// Decrypts the variables of one configuration. Returns whether all were decrypted.
    fn decrypt_config(&self, purpose: &str, config: &mut FunctionConfig) -> bool {
        let Some(encrypted) = &config.sealed_environment else {
            return true;
        };
        let keys = self.0.get();
        let plain = keys.and_then(|keys| keys.secrets.open(purpose, encrypted));
        // Harmless: the caller logs the failure. The parser's error could quote a variable.
        let Some(variables) = plain.and_then(|plain| serde_json::from_slice(&plain).ok()) else {
            return false;
        };
        config.environment = Some(variables);
        config.sealed_environment = None;
        true
    }
}

fn encrypt_secrets_in(request: &mut ControlRequest, vault: &Vault, random: &SharedRandom) {
    let seal = |account: &AccountId, name: &FunctionName, plain: &mut Option<Variables>| {
        let json = serde_json::to_vec(plain.as_ref()?).expect("strings are valid JSON");
        let encrypted = vault.encrypt(&purpose(account, name), &json, random)?;
        *plain = None;
        Some(encrypted)
    };
    match request {
        ControlRequest::CreateFunction {
            account,
            name,
            config,
            ..
        } => config.sealed_environment = seal(account, name, &mut config.environment),
        ControlRequest::UpdateFunctionConfiguration {
            account,
            name,
            patch,
            ..
        } => patch.sealed_environment = seal(account, name, &mut patch.environment),
        ControlRequest::ThenPublish { first } => encrypt_secrets_in(first, vault, random),
        ControlRequest::Transact { transaction } => encrypt_documents(transaction, vault, random),
        ControlRequest::WithDocuments { first, transaction } => {
            encrypt_secrets_in(first, vault, random);
            encrypt_documents(transaction, vault, random);
        }
        _ => {}
    }
}

fn encrypt_documents(transaction: &mut Transaction, vault: &Vault, random: &SharedRandom) {
    for write in &mut transaction.writes {
        let secret = write
            .content
            .as_mut()
            .and_then(|content| content.secret.as_mut());
        if let Some(secret) = secret
            && let Secret::Plain(plain) = secret
            && let purpose = document_purpose(&transaction.account, &write.key)
            && let Some(encrypted) = vault.encrypt(&purpose, plain.as_bytes(), random)
        {
            *secret = Secret::Sealed(encrypted);
        }
    }
}

#[cfg(test)]
mod tests {
    use hearth_core::function::ConfigPatch;
    use hearth_core::store::{self, Document, DocumentContent, DocumentWrite, JsonBody};
    use hearth_node::credentials::{KeySet, MasterKey};
    use hearth_node::random::SystemRandom;

    use super::*;

    fn new_keys() -> KeySet {
        let random = SystemRandom::shared();
        KeySet::generate(MasterKey::generate(&random), &random)
    }

    fn cipher(keys: KeySet) -> SecretCipher {
        SecretCipher::new(SharedKeys::fixed(keys, "c"))
    }

    fn update(name: &str, value: &str) -> ControlRequest {
        let variables = BTreeMap::from([("A".to_owned(), value.to_owned())]);
        let first = ControlRequest::UpdateFunctionConfiguration {
            account: "123456789012".parse().unwrap(),
            name: name.parse().unwrap(),
            patch: ConfigPatch {
                environment: Some(variables),
                ..ConfigPatch::default()
            },
            revision_id: None,
        };
        ControlRequest::ThenPublish {
            first: Box::new(first),
        }
    }

    /// Returns the function configuration that results from applying the request's patch to the
    /// defaults.
    fn config(request: &ControlRequest) -> FunctionConfig {
        let mut config = FunctionConfig::with_defaults("r".into());
        let ControlRequest::ThenPublish { first } = request else {
            panic!("{request:?}");
        };
        let ControlRequest::UpdateFunctionConfiguration { patch, .. } = &**first else {
            panic!("{request:?}");
        };
        patch.apply_to(&mut config);
        config
    }

    #[test]
    fn sealed_variables_open_only_for_their_function_and_key() {
        let mut keys = new_keys();
        let own = cipher(keys.clone());
        let request = own.encrypt_request(update("f", "hush"), &SystemRandom::shared());
        assert!(!serde_json::to_string(&request).unwrap().contains("hush"));
        let encrypted = config(&request);
        let purpose =
            |name: &str| purpose(&"123456789012".parse().unwrap(), &name.parse().unwrap());
        let opens = |by: &SecretCipher, name: &str| {
            let mut config = encrypted.clone();
            by.decrypt_config(&purpose(name), &mut config)
                .then_some(config)
        };
        assert_eq!(opens(&own, "f"), Some(config(&update("f", "hush"))));
        assert_eq!(opens(&own, "g"), None);
        assert_eq!(opens(&cipher(new_keys()), "f"), None);
        assert_eq!(opens(&SecretCipher::new(SharedKeys::default()), "f"), None);
        keys.cluster = keys.cluster.replaced(&SystemRandom::shared());
        assert!(opens(&cipher(keys), "f").is_some());
    }

    #[test]
    fn encrypted_secrets_open_only_for_their_own_document() {
        let own = cipher(new_keys());
        let account: AccountId = "123456789012".parse().unwrap();
        let content = DocumentContent {
            schema: 1,
            tags: BTreeMap::new(),
            body: JsonBody::from_value(&1).unwrap(),
            secret: Some(store::Secret::Plain("hush".into())),
            blobs: Vec::new(),
        };
        let write = DocumentWrite {
            key: Key::new("ssm/parameter", "a"),
            content: Some(content),
        };
        let transaction = Transaction {
            account: account.clone(),
            checks: Vec::new(),
            writes: vec![write],
        };
        let request = ControlRequest::Transact { transaction };
        let encrypted = own.encrypt_request(request, &SystemRandom::shared());
        assert!(!serde_json::to_string(&encrypted).unwrap().contains("hush"));
        let ControlRequest::Transact { transaction } = encrypted else {
            panic!("{encrypted:?}")
        };
        let content = transaction.writes[0].content.clone().unwrap();
        let open = |name: &str| {
            let document = Document {
                revision: 1,
                content: content.clone(),
            };
            let documents = vec![(Key::new("ssm/parameter", name), document)];
            let mut page = Page {
                documents,
                more: false,
            };
            own.decrypt_documents(&account, &mut page);
            page.documents[0].1.content.secret.clone()
        };
        assert_eq!(open("a"), Some(store::Secret::Plain("hush".into())));
        assert_eq!(open("b"), content.secret);
    }

    #[test]
    fn without_a_key_nothing_is_sealed() {
        let none = SecretCipher::new(SharedKeys::default())
            .encrypt_request(update("f", "x"), &SystemRandom::shared());
        assert_eq!(none, update("f", "x"));
    }
}
