//! Encryption, data keys and random numbers.

use hearth_aws_protocol::types::Blob;
use hearth_kit::{Context, Error};

use crate::ciphertext::EncryptionContext;
use crate::model::{
    DecryptRequest, DecryptResponse, EncryptRequest, EncryptResponse, GenerateDataKeyPairRequest,
    GenerateDataKeyPairResponse, GenerateDataKeyPairWithoutPlaintextRequest,
    GenerateDataKeyPairWithoutPlaintextResponse, GenerateDataKeyRequest, GenerateDataKeyResponse,
    GenerateDataKeyWithoutPlaintextRequest, GenerateDataKeyWithoutPlaintextResponse,
    GenerateRandomRequest, GenerateRandomResponse, ReEncryptRequest, ReEncryptResponse, codes,
};
use crate::specs::{ENCRYPT, MaterialKind, SYMMETRIC, Spec};
use crate::usable_key::{
    DecryptInput, UsableKey, check_dry_run, check_recipient, ignores_ciphertext,
};
use crate::{invalid, material, unsupported};

pub(crate) async fn encrypt(cx: &Context, input: EncryptRequest) -> Result<EncryptResponse, Error> {
    let key = UsableKey::resolve(cx, &input.key_id, ENCRYPT, "Encrypt").await?;
    let algorithm = input.encryption_algorithm;
    let algorithm = algorithm.unwrap_or_else(|| SYMMETRIC.to_owned());
    let context = input.encryption_context.unwrap_or_default();
    let plaintext = input.plaintext;
    let ciphertext = key.encrypt(cx, &algorithm, &context, &plaintext)?;
    check_dry_run(input.dry_run)?;
    Ok(EncryptResponse {
        ciphertext_blob: Some(ciphertext.into()),
        key_id: Some(key.arn),
        encryption_algorithm: Some(algorithm),
    })
}

pub(crate) async fn decrypt(cx: &Context, input: DecryptRequest) -> Result<DecryptResponse, Error> {
    check_recipient(input.recipient.as_ref())?;
    if ignores_ciphertext(input.dry_run, &input.dry_run_modifiers.unwrap_or_default()) {
        UsableKey::resolve(
            cx,
            input.key_id.as_deref().unwrap_or_default(),
            ENCRYPT,
            "Decrypt",
        )
        .await?;
        check_dry_run(input.dry_run)?;
    }
    let encrypted = DecryptInput {
        key_id: input.key_id,
        algorithm: input.encryption_algorithm,
        context: input.encryption_context.unwrap_or_default(),
        blob: input.ciphertext_blob.unwrap_or_default(),
    };
    let decrypted = encrypted.decrypt(cx, "Decrypt").await?;
    check_dry_run(input.dry_run)?;
    Ok(DecryptResponse {
        key_id: Some(decrypted.key.arn),
        plaintext: Some(decrypted.plaintext.into()),
        encryption_algorithm: Some(decrypted.algorithm),
        ciphertext_for_recipient: None,
        key_material_id: decrypted.material_id,
    })
}

pub(crate) async fn re_encrypt(
    cx: &Context,
    input: ReEncryptRequest,
) -> Result<ReEncryptResponse, Error> {
    let encrypted = DecryptInput {
        key_id: input.source_key_id,
        algorithm: input.source_encryption_algorithm,
        context: input.source_encryption_context.unwrap_or_default(),
        blob: input.ciphertext_blob.unwrap_or_default(),
    };
    let source = encrypted.decrypt(cx, "ReEncryptFrom").await?;
    let key_id = input.destination_key_id.as_str();
    let key = UsableKey::resolve(cx, key_id, ENCRYPT, "ReEncryptTo").await?;
    let algorithm = input.destination_encryption_algorithm;
    let algorithm = algorithm.unwrap_or_else(|| SYMMETRIC.to_owned());
    let context = input.destination_encryption_context.unwrap_or_default();
    let ciphertext = key.encrypt(cx, &algorithm, &context, &source.plaintext)?;
    check_dry_run(input.dry_run)?;
    let material_id = match key.kind() {
        MaterialKind::Symmetric => Some(key.material_id()?.to_owned()),
        _ => None,
    };
    Ok(ReEncryptResponse {
        ciphertext_blob: Some(ciphertext.into()),
        source_key_id: Some(source.key.arn),
        key_id: Some(key.arn),
        source_encryption_algorithm: Some(source.algorithm),
        destination_encryption_algorithm: Some(algorithm),
        source_key_material_id: source.material_id,
        destination_key_material_id: material_id,
    })
}

/// Returns the length of a data key.
// Harmless: the API model rejects negative lengths.
fn data_key_len(spec: Option<&str>, bytes: Option<i32>) -> Result<usize, Error> {
    match (spec, bytes) {
        (Some("AES_128"), None) => Ok(16),
        (Some(_), None) => Ok(32),
        // The conversion cannot fail, because the API model limits the number of bytes to between 1
        // and 1,024.
        (None, Some(bytes)) => Ok(usize::try_from(bytes).unwrap_or(0)),
        _ => Err(invalid(
            "Please specify either number of bytes or key spec.",
        )),
    }
}

/// Generates a data key, and returns it in plaintext and encrypted. The response omits
/// `KeyMaterialId`, as do the responses recorded from AWS.
pub(crate) async fn generate_data_key(
    cx: &Context,
    input: GenerateDataKeyRequest,
) -> Result<GenerateDataKeyResponse, Error> {
    check_recipient(input.recipient.as_ref())?;
    let key = UsableKey::resolve(cx, &input.key_id, ENCRYPT, "GenerateDataKey").await?;
    let length = data_key_len(input.key_spec.as_deref(), input.number_of_bytes)?;
    let context = input.encryption_context.unwrap_or_default();
    let plaintext = material::random(cx, length);
    let ciphertext = key.encrypt(cx, SYMMETRIC, &context, &plaintext)?;
    check_dry_run(input.dry_run)?;
    Ok(GenerateDataKeyResponse {
        ciphertext_blob: Some(ciphertext.into()),
        plaintext: Some(plaintext.into()),
        key_id: Some(key.arn),
        ..GenerateDataKeyResponse::default()
    })
}

pub(crate) async fn generate_data_key_without_plaintext(
    cx: &Context,
    input: GenerateDataKeyWithoutPlaintextRequest,
) -> Result<GenerateDataKeyWithoutPlaintextResponse, Error> {
    let operation = "GenerateDataKeyWithoutPlaintext";
    let key = UsableKey::resolve(cx, &input.key_id, ENCRYPT, operation).await?;
    let length = data_key_len(input.key_spec.as_deref(), input.number_of_bytes)?;
    let context = input.encryption_context.unwrap_or_default();
    let plaintext = material::random(cx, length);
    let ciphertext = key.encrypt(cx, SYMMETRIC, &context, &plaintext)?;
    check_dry_run(input.dry_run)?;
    Ok(GenerateDataKeyWithoutPlaintextResponse {
        ciphertext_blob: Some(ciphertext.into()),
        key_id: Some(key.arn),
        key_material_id: None,
    })
}

/// An asymmetric data key pair. It does not implement `Debug`, because it must not be logged.
struct DataKeyPair {
    arn: String,
    public: Blob,
    private: Blob,
    ciphertext: Blob,
}

/// Generates a data key pair, and encrypts the private key.
async fn data_key_pair(
    cx: &Context,
    key: UsableKey,
    spec: &str,
    context: Option<EncryptionContext>,
    dry_run: Option<bool>,
) -> Result<DataKeyPair, Error> {
    key.check_algorithm(SYMMETRIC)?;
    let kind = Spec::from_name(spec).map(Spec::kind);
    let kind = kind.filter(|kind| matches!(kind, MaterialKind::Rsa(_) | MaterialKind::Curve(_)));
    let kind = kind.ok_or_else(|| unsupported(format!("KeyPairSpec {spec} is not supported")))?;
    check_dry_run(dry_run)?;
    let pair = material::pair(cx, kind).await?;
    let context = context.unwrap_or_default();
    let ciphertext = key.encrypt(cx, SYMMETRIC, &context, &pair.private)?;
    Ok(DataKeyPair {
        arn: key.arn,
        public: pair.public.into(),
        private: pair.private.into(),
        ciphertext: ciphertext.into(),
    })
}

pub(crate) async fn generate_data_key_pair(
    cx: &Context,
    input: GenerateDataKeyPairRequest,
) -> Result<GenerateDataKeyPairResponse, Error> {
    check_recipient(input.recipient.as_ref())?;
    let key = UsableKey::resolve(cx, &input.key_id, ENCRYPT, "GenerateDataKeyPair").await?;
    let spec = input.key_pair_spec;
    let pair = data_key_pair(cx, key, &spec, input.encryption_context, input.dry_run).await?;
    Ok(GenerateDataKeyPairResponse {
        private_key_ciphertext_blob: Some(pair.ciphertext),
        private_key_plaintext: Some(pair.private),
        public_key: Some(pair.public),
        key_id: Some(pair.arn),
        key_pair_spec: Some(spec),
        ..GenerateDataKeyPairResponse::default()
    })
}

pub(crate) async fn generate_data_key_pair_without_plaintext(
    cx: &Context,
    input: GenerateDataKeyPairWithoutPlaintextRequest,
) -> Result<GenerateDataKeyPairWithoutPlaintextResponse, Error> {
    let operation = "GenerateDataKeyPairWithoutPlaintext";
    let key = UsableKey::resolve(cx, &input.key_id, ENCRYPT, operation).await?;
    let spec = input.key_pair_spec;
    let pair = data_key_pair(cx, key, &spec, input.encryption_context, input.dry_run).await?;
    Ok(GenerateDataKeyPairWithoutPlaintextResponse {
        private_key_ciphertext_blob: Some(pair.ciphertext),
        public_key: Some(pair.public),
        key_id: Some(pair.arn),
        key_pair_spec: Some(spec),
        key_material_id: None,
    })
}

pub(crate) async fn generate_random(
    cx: &Context,
    input: GenerateRandomRequest,
) -> Result<GenerateRandomResponse, Error> {
    check_recipient(input.recipient.as_ref())?;
    if input.custom_key_store_id.is_some() {
        let text = "Hearth has no custom key stores.";
        return Err(Error::new(codes::CUSTOM_KEY_STORE_NOT_FOUND, text));
    }
    let length = input.number_of_bytes;
    let length = length.ok_or_else(|| invalid("NumberOfBytes is required."))?;
    // The conversion cannot fail, because the API model limits the number of bytes to between 1 and
    // 1,024.
    // Harmless: the API model rejects negative lengths.
    let length = usize::try_from(length).unwrap_or(0);
    Ok(GenerateRandomResponse {
        plaintext: Some(material::random(cx, length).into()),
        ciphertext_for_recipient: None,
    })
}
