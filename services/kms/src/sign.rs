//! Signatures, message authentication codes, public keys and shared secrets.

use aws_lc_rs::hmac;
use hearth_kit::{Context, Error};

use crate::address::KeyRef;
use crate::documents::{KeyLifecycleState, internal_error};
use crate::keys::algorithms;
use crate::model::{
    DeriveSharedSecretRequest, DeriveSharedSecretResponse, GenerateMacRequest, GenerateMacResponse,
    GetPublicKeyRequest, GetPublicKeyResponse, SignRequest, SignResponse, VerifyMacRequest,
    VerifyMacResponse, VerifyRequest, VerifyResponse, codes,
};
use crate::pairs::{self, SigningInput};
use crate::specs::{AGREE, ENCRYPT, MAC, MaterialKind, SIGN};
use crate::usable_key::{UsableKey, check_dry_run, check_recipient};
use crate::{invalid, material, unsupported};

/// Returns the part of a message that a key signs.
fn signing_input(
    key: &UsableKey,
    algorithm: &str,
    message: &[u8],
    message_type: Option<&str>,
) -> Result<SigningInput, Error> {
    key.check_algorithm(algorithm)?;
    let kind = message_type.unwrap_or("RAW");
    match (key.kind(), kind) {
        (MaterialKind::MlDsa(_), "RAW") => Ok(SigningInput::Whole(message.to_vec())),
        (MaterialKind::MlDsa(_), _) | (_, "EXTERNAL_MU" | "PRE_HASH") => Err(unsupported(format!(
            "MessageType {kind} is not supported for {algorithm}."
        ))),
        _ => {
            let digest = pairs::digest_of(algorithm, message, kind == "DIGEST");
            digest.map(SigningInput::Digest).map_err(|_| {
                invalid(format!(
                    "Digest is invalid length for algorithm {algorithm}."
                ))
            })
        }
    }
}

pub(crate) async fn sign(cx: &Context, input: SignRequest) -> Result<SignResponse, Error> {
    let key = UsableKey::resolve(cx, &input.key_id, SIGN, "Sign").await?;
    let algorithm = input.signing_algorithm;
    let message = input.message;
    let signed = signing_input(&key, &algorithm, &message, input.message_type.as_deref())?;
    check_dry_run(input.dry_run)?;
    let (kind, secret, name) = (key.kind(), key.current_secret()?, algorithm.clone());
    let signature = material::on_thread(move || pairs::sign(kind, &name, &secret, &signed)).await;
    let signature = signature.map_err(|_| internal_error("The message cannot be signed."))?;
    Ok(SignResponse {
        key_id: Some(key.arn),
        signature: Some(signature.into()),
        signing_algorithm: Some(algorithm),
    })
}

/// Verifies a signature. An invalid signature is an error.
pub(crate) async fn verify(cx: &Context, input: VerifyRequest) -> Result<VerifyResponse, Error> {
    let key = UsableKey::resolve(cx, &input.key_id, SIGN, "Verify").await?;
    let algorithm = input.signing_algorithm;
    let message = input.message;
    let signed = signing_input(&key, &algorithm, &message, input.message_type.as_deref())?;
    check_dry_run(input.dry_run)?;
    let signature = input.signature;
    if !pairs::is_valid_signature(
        key.kind(),
        &algorithm,
        key.public()?,
        &signed,
        &signature[..],
    ) {
        return Err(Error::new(codes::KMS_INVALID_SIGNATURE, ""));
    }
    Ok(VerifyResponse {
        key_id: Some(key.arn),
        signature_valid: Some(true),
        signing_algorithm: Some(algorithm),
    })
}

/// Returns the public key of a pair. This also works for a disabled key.
pub(crate) async fn get_public_key(
    cx: &Context,
    input: GetPublicKeyRequest,
) -> Result<GetPublicKeyResponse, Error> {
    let address = KeyRef::resolve(cx, &input.key_id).await?;
    let (key, arn) = (address.key().await?.value, address.arn());
    let spec = key.spec.name();
    if matches!(
        key.spec.kind(),
        MaterialKind::Symmetric | MaterialKind::Hmac(_)
    ) {
        let text = format!("{arn} key spec is {spec} which is not valid for this operation.");
        return Err(unsupported(text));
    }
    key.check_state(&arn, cx.platform.unix_ms(), &[KeyLifecycleState::Disabled])?;
    Ok(GetPublicKeyResponse {
        key_id: Some(arn),
        customer_master_key_spec: Some(spec.to_owned()),
        key_spec: Some(spec.to_owned()),
        encryption_algorithms: algorithms(&key, ENCRYPT),
        signing_algorithms: algorithms(&key, SIGN),
        key_agreement_algorithms: algorithms(&key, AGREE),
        encapsulation_algorithms: None,
        public_key: key.public,
        key_usage: Some(key.usage),
    })
}

/// Returns the key of a message authentication code.
fn mac_key(key: &UsableKey, algorithm: &str) -> Result<hmac::Key, Error> {
    key.check_algorithm(algorithm)?;
    let with = match algorithm {
        "HMAC_SHA_224" => hmac::HMAC_SHA224,
        "HMAC_SHA_256" => hmac::HMAC_SHA256,
        "HMAC_SHA_384" => hmac::HMAC_SHA384,
        _ => hmac::HMAC_SHA512,
    };
    Ok(hmac::Key::new(with, &key.current_secret()?))
}

pub(crate) async fn generate_mac(
    cx: &Context,
    input: GenerateMacRequest,
) -> Result<GenerateMacResponse, Error> {
    let key = UsableKey::resolve(cx, &input.key_id, MAC, "GenerateMac").await?;
    let algorithm = input.mac_algorithm;
    let mac = hmac::sign(&mac_key(&key, &algorithm)?, &input.message);
    check_dry_run(input.dry_run)?;
    Ok(GenerateMacResponse {
        mac: Some(mac.as_ref().to_vec().into()),
        mac_algorithm: Some(algorithm),
        key_id: Some(key.arn),
    })
}

pub(crate) async fn verify_mac(
    cx: &Context,
    input: VerifyMacRequest,
) -> Result<VerifyMacResponse, Error> {
    let key = UsableKey::resolve(cx, &input.key_id, MAC, "VerifyMac").await?;
    let algorithm = input.mac_algorithm;
    let with = mac_key(&key, &algorithm)?;
    check_dry_run(input.dry_run)?;
    let message = input.message;
    let verified = hmac::verify(&with, &message, &input.mac);
    verified.map_err(|_| Error::new(codes::KMS_INVALID_MAC, ""))?;
    Ok(VerifyMacResponse {
        key_id: Some(key.arn),
        mac_valid: Some(true),
        mac_algorithm: Some(algorithm),
    })
}

pub(crate) async fn derive_shared_secret(
    cx: &Context,
    input: DeriveSharedSecretRequest,
) -> Result<DeriveSharedSecretResponse, Error> {
    check_recipient(input.recipient.as_ref())?;
    let key = UsableKey::resolve(cx, &input.key_id, AGREE, "DeriveSharedSecret").await?;
    let algorithm = input.key_agreement_algorithm;
    key.check_algorithm(&algorithm)?;
    check_dry_run(input.dry_run)?;
    let other = input.public_key;
    let secret = pairs::agree(key.kind(), &key.current_secret()?, &other);
    // If the other public key is not on this key's curve, the error has an empty message, as on
    // AWS.
    let secret = secret.map_err(|_| invalid(""))?;
    let is_external = key.found.value.is_external;
    let origin = if is_external { "EXTERNAL" } else { "AWS_KMS" };
    Ok(DeriveSharedSecretResponse {
        key_id: Some(key.arn),
        shared_secret: Some(secret.into()),
        ciphertext_for_recipient: None,
        key_agreement_algorithm: Some(algorithm),
        key_origin: Some(origin.to_owned()),
    })
}
