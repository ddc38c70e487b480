//! Import of key material. The client encrypts (wraps) the material with the public key of a key
//! pair that is generated for this import.
//!
//! The private key of that pair is not stored. It travels in the import token, encrypted with a
//! secret of the KMS key, so an import that never happens leaves nothing behind.

use hearth_aws_protocol::types::{Blob, Timestamp};
use hearth_kit::{Context, Error, StoredDocument, timestamp};
use serde::{Deserialize, Serialize};

use crate::address::KeyRef;
use crate::documents::{
    Key, KeyLifecycleState, KeyMaterial, KeySecrets, MaterialRole, internal_error,
};
use crate::model::{
    DeleteImportedKeyMaterialRequest, DeleteImportedKeyMaterialResponse,
    GetParametersForImportRequest, GetParametersForImportResponse, ImportKeyMaterialRequest,
    ImportKeyMaterialResponse, codes,
};
use crate::rotation::{YEAR_DAYS, after_days};
use crate::specs::{MaterialKind, Spec};
use crate::{ciphertext, invalid, material, pairs, states, unsupported};

/// The name of the secret that encrypts import tokens. The secret is stored with the secret bytes
/// of the key's material.
pub(crate) const IMPORT_SECRET: &str = "import";
/// The states in which material can be imported.
const STATES: [KeyLifecycleState; 2] = [
    KeyLifecycleState::Disabled,
    KeyLifecycleState::PendingImport,
];

#[derive(Serialize, Deserialize)]
struct ImportTokenContent {
    /// The algorithm that wraps the material.
    algorithm: String,
    /// The private key that unwraps the imported material.
    private: Blob,
    valid_to_ms: u64,
}

fn check_external(address: &KeyRef, key: &Key) -> Result<(), Error> {
    if key.is_external {
        Ok(())
    } else {
        Err(unsupported(format!(
            "{} origin is AWS_KMS which is not valid for this operation.",
            address.arn()
        )))
    }
}

pub(crate) async fn get_parameters_for_import(
    cx: &Context,
    input: GetParametersForImportRequest,
) -> Result<GetParametersForImportResponse, Error> {
    let address = KeyRef::resolve_in_account(cx, &input.key_id).await?;
    let found = address.key().await?;
    let (arn, now_ms) = (address.arn(), cx.platform.unix_ms());
    check_external(&address, &found.value)?;
    found.value.check_state(&arn, now_ms, &STATES)?;
    let algorithm = input.wrapping_algorithm;
    let spec = Spec::from_name(&input.wrapping_key_spec);
    let kind = spec.map(Spec::kind);
    let kind = kind.filter(|kind| matches!(kind, MaterialKind::Rsa(_)));
    let (Some(kind), false) = (kind, algorithm.contains("PKCS1") || algorithm == "SM2PKE") else {
        let text = "Hearth does not have this wrapping algorithm or wrapping key spec.";
        return Err(unsupported(text));
    };
    let pair = material::pair(cx, kind).await?;
    // "Each public key and import token set is valid for 24 hours."
    let valid_to_ms = after_days(now_ms, 1);
    let token = ImportTokenContent {
        algorithm,
        private: pair.private.into(),
        valid_to_ms,
    };
    let secrets = KeySecrets::from_document(&found)?;
    let secret = secrets.get(IMPORT_SECRET).unwrap_or_default();
    let failed = || internal_error("The import token cannot be created.");
    let token = serde_json::to_vec(&token).map_err(|_| failed())?;
    let token =
        ciphertext::encrypt(cx, secret, address.id.as_bytes(), &token).map_err(|_| failed())?;
    Ok(GetParametersForImportResponse {
        key_id: Some(arn),
        import_token: Some(token.into()),
        public_key: Some(pair.public.into()),
        parameters_valid_to: Some(timestamp(valid_to_ms)),
    })
}

/// Decrypts the key material that a client wrapped for an import.
// Harmless: the client gets an error for an invalid token, and the cause must stay hidden.
fn unwrap(
    found: &StoredDocument<Key>,
    now_ms: u64,
    input: &MaterialImport<'_>,
) -> Result<Vec<u8>, Error> {
    let secrets = KeySecrets::from_document(found)?;
    let secret = secrets.get(IMPORT_SECRET).unwrap_or_default();
    let token = ciphertext::open(secret, found.name.as_bytes(), input.token).ok();
    let token =
        token.and_then(|token| hearth_core::json::from_slice::<ImportTokenContent>(&token).ok());
    let token = token.ok_or_else(|| {
        let text = "The import token does not belong to this key. Call GetParametersForImport.";
        Error::new(codes::INVALID_IMPORT_TOKEN, text)
    })?;
    if token.valid_to_ms <= now_ms {
        return Err(Error::new(codes::EXPIRED_IMPORT_TOKEN, ""));
    }
    let opened = pairs::unwrap(&token.algorithm, &token.private, input.wrapped);
    opened.map_err(|_| Error::new(codes::INVALID_CIPHERTEXT, ""))
}

/// The parameters of an import that the key update needs.
struct MaterialImport<'a> {
    token: &'a [u8],
    wrapped: &'a [u8],
    expires_ms: Option<u64>,
    description: Option<String>,
    /// Whether the request is for material that the key did not have before.
    is_new: Option<bool>,
    material_id: Option<String>,
}

/// Returns the time at which the material expires. "The value of this parameter must be a future
/// date and time. The maximum value is 365 days from the request date."
fn expiry(
    now_ms: u64,
    model: Option<&str>,
    valid_to: Option<Timestamp>,
) -> Result<Option<u64>, Error> {
    if model == Some("KEY_MATERIAL_DOES_NOT_EXPIRE") {
        return match valid_to {
            None => Ok(None),
            Some(_) => Err(invalid(
                "A validTo date must not be set if the ExpirationModel is \
                 KEY_MATERIAL_DOES_NOT_EXPIRE",
            )),
        };
    }
    let Some(Timestamp(time)) = valid_to else {
        return Err(invalid(
            "A validTo date must be set if the ExpirationModel is KEY_MATERIAL_EXPIRES",
        ));
    };
    // Harmless: a time before 1970 counts as 0, which is also in the past.
    let ms = u64::try_from(time.unix_timestamp_nanos() / 1_000_000).unwrap_or(0);
    if now_ms < ms && ms <= after_days(now_ms, YEAR_DAYS) {
        Ok(Some(ms))
    } else {
        Err(invalid("ValidTo must be within the next 365 days"))
    }
}

/// Returns the index of imported material in the key's list, adding an entry for new material.
fn material_index(
    address: &KeyRef,
    key: &mut Key,
    id: &str,
    is_new: Option<bool>,
) -> Result<usize, Error> {
    let wrong = || Error::new(codes::INCORRECT_KEY_MATERIAL, "");
    let known = key.materials.iter().position(|one| one.id == id);
    match known {
        Some(_) if is_new == Some(true) => return Err(wrong()),
        Some(index) => return Ok(index),
        None if key.materials.is_empty() => {
            key.materials.push(KeyMaterial::current(id.to_owned()));
            return Ok(0);
        }
        // If the key already has material, a request reimports it by default. So unknown material
        // is rejected, unless the request explicitly imports new material into a symmetric key.
        None if is_new != Some(true) || !key.spec.is_symmetric() => return Err(wrong()),
        None => {}
    }
    let mut waiting = key.materials.iter();
    if let Some(other) = waiting.find(|one| one.role == MaterialRole::Pending) {
        let (arn, other) = (address.arn(), &other.id);
        let text = format!(
            "New key material (id: {id}) cannot be imported into KMS key {arn}, because another \
             key material (id: {other}) is pending rotation."
        );
        return Err(Error::new(codes::KMS_INVALID_STATE, text));
    }
    key.materials.push(KeyMaterial {
        role: MaterialRole::Pending,
        ..KeyMaterial::current(id.to_owned())
    });
    Ok(key.materials.len() - 1)
}

/// Adds imported material to a key. Returns the id of the material.
fn import(
    address: &KeyRef,
    found: &mut StoredDocument<Key>,
    now_ms: u64,
    input: &MaterialImport<'_>,
) -> Result<String, Error> {
    check_external(address, &found.value)?;
    let wrong = || Error::new(codes::INCORRECT_KEY_MATERIAL, "");
    let mut secret = unwrap(found, now_ms, input)?;
    match found.value.spec.kind() {
        MaterialKind::Symmetric if secret.len() == material::SYMMETRIC_LEN => {}
        MaterialKind::Hmac(length) if secret.len() == length => {}
        kind => {
            let pair = pairs::read(kind, &secret).map_err(|_| wrong())?;
            secret = pair.private;
            found.value.public = Some(pair.public.into());
        }
    }
    let id = material::id(&found.name, &secret);
    if input
        .material_id
        .as_ref()
        .is_some_and(|requested| *requested != id)
    {
        return Err(wrong());
    }
    let key = &mut found.value;
    if key.state(now_ms) == KeyLifecycleState::PendingImport {
        key.is_disabled = false;
    }
    let index = material_index(address, key, &id, input.is_new)?;
    let one = &mut key.materials[index];
    one.is_deleted = false;
    one.expires_ms = input.expires_ms;
    if input.description.is_some() {
        one.description.clone_from(&input.description);
    }
    let mut secrets = KeySecrets::from_document(found)?;
    secrets.0.insert(id.clone(), secret.into());
    found.secret = Some(secrets.text()?);
    Ok(id)
}

pub(crate) async fn import_key_material(
    cx: &Context,
    input: ImportKeyMaterialRequest,
) -> Result<ImportKeyMaterialResponse, Error> {
    let (token, wrapped) = (input.import_token, input.encrypted_key_material);
    let now_ms = cx.platform.unix_ms();
    let request = MaterialImport {
        token: &token,
        wrapped: &wrapped,
        expires_ms: expiry(now_ms, input.expiration_model.as_deref(), input.valid_to)?,
        description: input.key_material_description,
        is_new: input.import_type.map(|kind| kind == "NEW_KEY_MATERIAL"),
        material_id: input.key_material_id,
    };
    let set = |address: &KeyRef, found: &mut StoredDocument<Key>| {
        let id = import(address, found, now_ms, &request)?;
        Ok(found.value.spec.is_symmetric().then_some(id))
    };
    let (address, id) = states::change(cx, &input.key_id, &STATES, set).await?;
    Ok(ImportKeyMaterialResponse {
        key_id: Some(address.arn()),
        key_material_id: id,
    })
}

/// Deletes imported key material: the material that the request names, or else the key's current
/// material.
pub(crate) async fn delete_imported_key_material(
    cx: &Context,
    input: DeleteImportedKeyMaterialRequest,
) -> Result<DeleteImportedKeyMaterialResponse, Error> {
    let requested = input.key_material_id;
    let set = |address: &KeyRef, found: &mut StoredDocument<Key>| {
        check_external(address, &found.value)?;
        let mut secrets = KeySecrets::from_document(found)?;
        let is_selected = |one: &&KeyMaterial| match &requested {
            Some(id) => one.id == *id,
            None => one.role == MaterialRole::Current,
        };
        let one = found.value.materials.iter().find(is_selected);
        let id = one.map(|one| one.id.clone());
        if id.is_none() && requested.is_some() {
            return Err(Error::new(codes::INCORRECT_KEY_MATERIAL, ""));
        }
        if let Some(id) = &id {
            found.value.delete_material(id);
            secrets.0.remove(id);
        }
        found.secret = Some(secrets.text()?);
        Ok(id.filter(|_| found.value.spec.is_symmetric()))
    };
    let states = [
        KeyLifecycleState::Disabled,
        KeyLifecycleState::PendingImport,
        KeyLifecycleState::PendingDeletion,
    ];
    let (address, id) = states::change(cx, &input.key_id, &states, set).await?;
    Ok(DeleteImportedKeyMaterialResponse {
        key_id: Some(address.arn()),
        key_material_id: id,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn material_expires_within_a_year_or_never() {
        let (expires, lasts) = ("KEY_MATERIAL_EXPIRES", "KEY_MATERIAL_DOES_NOT_EXPIRE");
        for (model, valid_to, expected) in [
            (Some(lasts), None, Some(None)),
            (Some(lasts), Some(2_000), None),
            (None, Some(2_000), Some(Some(2_000))),
            (Some(expires), None, None),
            (Some(expires), Some(1_000), None),
            (Some(expires), Some(after_days(1_001, YEAR_DAYS)), None),
        ] {
            let found = expiry(1_000, model, valid_to.map(timestamp));
            assert_eq!(found.ok(), expected, "{model:?} {valid_to:?}");
        }
    }
}
