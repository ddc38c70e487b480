//! The stored documents: keys with their material, aliases and grants.

use std::collections::BTreeMap;

use hearth_aws_protocol::types::Blob;
use hearth_core::policy::Policy;
use hearth_kit::{DocumentType, Error, StoredDocument, WatchedDocument};
use serde::{Deserialize, Serialize};

use crate::model::{GrantConstraints, codes};
use crate::specs::Spec;

/// A key. Its document has the key's id, and its tags. The secret part is the key material.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Key {
    pub(crate) created_ms: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) description: String,
    pub(crate) spec: Spec,
    /// The key usage, such as `ENCRYPT_DECRYPT`.
    pub(crate) usage: String,
    /// Whether clients import the key material.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_external: bool,
    /// Whether this is an AWS managed key: one that belongs to a service and has an alias such as
    /// `alias/aws/ssm`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_managed: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_disabled: bool,
    /// The end of the waiting period of a key that is pending deletion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) deletion_ms: Option<u64>,
    /// The policy as the user wrote it.
    pub(crate) policy: String,
    pub(crate) rotation: Rotation,
    /// All key material, from the oldest to the newest.
    pub(crate) materials: Vec<KeyMaterial>,
    /// The public key of a key pair, in DER.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) public: Option<Blob>,
}

impl DocumentType for Key {
    const KIND: &'static str = "kms/key";
}

/// The rotation settings and state of a key.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Rotation {
    /// Days between two rotations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) period_days: Option<i32>,
    /// The time of the next rotation. `None`: the key is not rotated automatically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) next_ms: Option<u64>,
    /// The number of on-demand rotations.
    pub(crate) on_demand: u32,
}

/// The role of one version of key material in the key's rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MaterialRole {
    /// The material is used to encrypt and to decrypt.
    Current,
    /// The material was replaced by a rotation, and is used only to decrypt.
    Former,
    /// The material was imported, and becomes current with the next rotation.
    Pending,
}

/// The metadata of one version of key material, without its secret bytes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct KeyMaterial {
    /// 64 hexadecimal digits, derived from the key's id and the secret bytes.
    pub(crate) id: String,
    pub(crate) role: MaterialRole,
    /// Whether imported material was deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_deleted: bool,
    /// The time at which imported material expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) expires_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) description: Option<String>,
    /// The time of the rotation that made the material the current one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rotated_ms: Option<u64>,
    /// Whether the rotation that made this material current was requested on demand, rather than
    /// automatic.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) was_on_demand: bool,
}

impl KeyMaterial {
    /// Creates the metadata of key material that is current from the start.
    pub(crate) fn current(id: String) -> Self {
        Self {
            id,
            role: MaterialRole::Current,
            is_deleted: false,
            expires_ms: None,
            description: None,
            rotated_ms: None,
            was_on_demand: false,
        }
    }

    /// Whether the secret bytes can be used.
    pub(crate) fn is_available(&self, now_ms: u64) -> bool {
        !self.is_deleted && self.expires_ms.is_none_or(|end| now_ms < end)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyLifecycleState {
    Enabled,
    Disabled,
    PendingDeletion,
    PendingImport,
}

impl KeyLifecycleState {
    /// Returns AWS's name of the state.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Enabled => "Enabled",
            Self::Disabled => "Disabled",
            Self::PendingDeletion => "PendingDeletion",
            Self::PendingImport => "PendingImport",
        }
    }
}

impl Key {
    /// Whether the waiting period before the key's deletion has ended. Requests then treat the key
    /// as nonexistent.
    pub(crate) fn is_deleted(&self, now_ms: u64) -> bool {
        self.deletion_ms.is_some_and(|end| end <= now_ms)
    }

    /// Returns the material that encrypts. A key has none before its first import.
    pub(crate) fn current(&self) -> Option<&KeyMaterial> {
        self.materials
            .iter()
            .find(|one| one.role == MaterialRole::Current)
    }

    /// Deletes imported key material. Material that is pending rotation "is not permanently
    /// associated with the KMS key", so different material can be imported in its place. In all
    /// other cases, the same material must be imported again.
    pub(crate) fn delete_material(&mut self, id: &str) {
        self.materials
            .retain(|one| one.id != id || one.role != MaterialRole::Pending);
        for one in self.materials.iter_mut().filter(|one| one.id == id) {
            one.is_deleted = true;
        }
    }

    /// Returns the key's state at a given time. A key with imported material is usable only if all
    /// of that material is available, except for material that is pending rotation.
    pub(crate) fn state(&self, now_ms: u64) -> KeyLifecycleState {
        let mut used = self.materials.iter();
        let is_whole =
            used.all(|one| one.role == MaterialRole::Pending || one.is_available(now_ms));
        if self.deletion_ms.is_some() {
            KeyLifecycleState::PendingDeletion
        } else if self.current().is_none() || !is_whole {
            KeyLifecycleState::PendingImport
        } else if self.is_disabled {
            KeyLifecycleState::Disabled
        } else {
            KeyLifecycleState::Enabled
        }
    }

    /// Rejects the use of a key unless its state is `Enabled` or one of `others`.
    pub(crate) fn check_state(
        &self,
        arn: &str,
        now_ms: u64,
        others: &[KeyLifecycleState],
    ) -> Result<(), Error> {
        let state = self.state(now_ms);
        if others.contains(&state) {
            return Ok(());
        }
        let (code, why) = match state {
            KeyLifecycleState::Enabled => return Ok(()),
            KeyLifecycleState::Disabled => (codes::DISABLED, "disabled"),
            KeyLifecycleState::PendingDeletion => (codes::KMS_INVALID_STATE, "pending deletion"),
            KeyLifecycleState::PendingImport => (codes::KMS_INVALID_STATE, "pending import"),
        };
        Err(Error::new(code, format!("{arn} is {why}.")))
    }
}

/// The secret bytes of a key, by the id of their material. `Debug` shows only lengths.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct KeySecrets(pub(crate) BTreeMap<String, Blob>);

impl KeySecrets {
    /// Reads the secret part of a key's document.
    pub(crate) fn from_document(found: &StoredDocument<Key>) -> Result<Self, Error> {
        let Some(text) = &found.secret else {
            return Ok(Self::default());
        };
        // Discard the JSON parser's error, because it may quote part of the secret.
        hearth_core::json::from_str(text)
            .map_err(|_| internal_error("The key material cannot be read."))
    }

    /// Serializes the secret bytes for the secret part of the key's document.
    pub(crate) fn text(&self) -> Result<String, Error> {
        serde_json::to_string(self)
            .map_err(|_| internal_error("The key material cannot be written."))
    }

    /// Returns the secret bytes of a material.
    pub(crate) fn get(&self, id: &str) -> Option<&[u8]> {
        self.0.get(id).map(|secret| &secret.0[..])
    }
}

pub(crate) fn internal_error(text: &str) -> Error {
    Error::new(codes::KMS_INTERNAL, text)
}

/// The parts of a KMS key that gateways keep in memory for permission checks.
#[derive(Clone, Debug)]
pub(crate) struct KeyView {
    pub(crate) key: Key,
    pub(crate) tags: BTreeMap<String, String>,
    /// The parsed key policy. It is `None` only if parsing fails, which does not happen because
    /// policies are validated before they are stored.
    pub(crate) policy: Option<Policy>,
}

impl WatchedDocument for Key {
    type View = KeyView;

    fn view(found: StoredDocument<Self>) -> KeyView {
        KeyView {
            // Harmless: policies are validated before they are stored, and `None` allows nothing.
            policy: hearth_core::json::from_str(&found.value.policy).ok(),
            key: found.value,
            tags: found.tags,
        }
    }
}

/// An alias of a key. The document's name is the alias name, including the prefix `alias/`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Alias {
    pub(crate) key_id: String,
    pub(crate) created_ms: u64,
    pub(crate) updated_ms: u64,
}

impl DocumentType for Alias {
    const KIND: &'static str = "kms/alias";
}

hearth_kit::watched_as_is!(Alias);

/// A grant. The name of its document is `KEY ID/GRANT ID`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Grant {
    pub(crate) created_ms: u64,
    /// The account that created the grant.
    pub(crate) issuer: String,
    pub(crate) definition: GrantDefinition,
}

impl DocumentType for Grant {
    const KIND: &'static str = "kms/grant";
}

/// The definition of a grant: who may use the key, for which operations, and under which constraints.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct GrantDefinition {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    /// The ARN of the principal that may use the key, or the name of a service.
    pub(crate) grantee: String,
    /// The principal that may retire the grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) retiree: Option<String>,
    pub(crate) operations: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) constraints: Option<GrantConstraints>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_follows_from_the_material_and_the_dates() {
        let key = Key {
            created_ms: 0,
            description: String::new(),
            spec: Spec::from_name("SYMMETRIC_DEFAULT").unwrap(),
            usage: "ENCRYPT_DECRYPT".to_owned(),
            is_external: true,
            is_managed: false,
            is_disabled: false,
            deletion_ms: None,
            policy: "{}".to_owned(),
            rotation: Rotation::default(),
            materials: vec![KeyMaterial::current("a".to_owned())],
            public: None,
        };
        let pending = KeyMaterial {
            role: MaterialRole::Pending,
            is_deleted: true,
            ..KeyMaterial::current("b".to_owned())
        };
        let expired = KeyMaterial {
            role: MaterialRole::Former,
            expires_ms: Some(5),
            ..pending.clone()
        };
        type Change = fn(&mut Key);
        let cases: [(Change, KeyLifecycleState); 4] = [
            (|_| (), KeyLifecycleState::Enabled),
            (|key| key.is_disabled = true, KeyLifecycleState::Disabled),
            (
                |key| key.materials.clear(),
                KeyLifecycleState::PendingImport,
            ),
            (
                |key| key.deletion_ms = Some(9),
                KeyLifecycleState::PendingDeletion,
            ),
        ];
        for (change, state) in cases {
            let mut changed = key.clone();
            change(&mut changed);
            assert_eq!(changed.state(5), state);
            let rejected = changed.check_state("k", 5, &[]);
            assert_eq!(rejected.is_ok(), state == KeyLifecycleState::Enabled);
            assert!(changed.check_state("k", 5, &[state]).is_ok());
        }
        let mut key = key;
        key.materials.push(pending);
        assert_eq!(key.state(5), KeyLifecycleState::Enabled);
        key.materials.push(expired);
        assert_eq!(key.state(5), KeyLifecycleState::PendingImport);
    }
}
