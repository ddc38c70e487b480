//! Encrypts verification codes for a pool's custom sender trigger, in the message format of the AWS
//! Encryption SDK. "Amazon Cognito encrypts the secret with your KMS key by the AWS Encryption
//! SDK". The trigger's function decrypts the message with the same library. Source of the format:
//! <https://docs.aws.amazon.com/encryption-sdk/latest/developer-guide/message-format.html>

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_kit::Error;
use hearth_kit::requests::GenerateDataKey;
use serde_json::Value;

use crate::documents::internal_error;
use crate::model::codes;
use crate::pool_context::PoolContext;

/// The start of the message header: format version 1, the type "customer authenticated encrypted
/// data", and the algorithm AES-256-GCM without key derivation.
const HEAD: [u8; 4] = [1, 0x80, 0x00, 0x78];
/// The end of the message header: the content type (non-framed), four reserved bytes, the nonce
/// length (12), and the frame length (0).
const END: [u8; 10] = [1, 0, 0, 0, 0, 12, 0, 0, 0, 0];
const BODY: &[u8] = b"AWSKMSEncryptionClient Single Block";
const PROVIDER: &str = "aws-kms";
const CONTEXT: &str = "userpool-id";

/// A KMS data key: the plaintext key, the same key encrypted by KMS, and the ARN of the KMS key
/// that encrypted it.
pub(crate) struct DataKey {
    pub(crate) plain: Vec<u8>,
    pub(crate) encrypted: Vec<u8>,
    pub(crate) arn: String,
}

/// Appends bytes to the message, prefixed with their length.
fn put(message: &mut Vec<u8>, bytes: &[u8]) {
    let length = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    message.extend(length.to_be_bytes());
    message.extend(bytes);
}

/// Encrypts a plaintext into a message of the AWS Encryption SDK. Counters are safe as nonces,
/// because each data key encrypts only one message.
// Harmless: the cipher's errors have no details, and the caller reports `None`.
pub(crate) fn message(id: [u8; 16], key: &DataKey, pool: &str, plain: &[u8]) -> Option<Vec<u8>> {
    let aead = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &key.plain).ok()?);
    let encrypt = |number: u8, aad: &[u8], text: &[u8]| {
        let mut nonce = [0; 12];
        nonce[11] = number;
        let mut text = text.to_vec();
        let unique = Nonce::assume_unique_for_key(nonce);
        let encrypted = aead.seal_in_place_append_tag(unique, Aad::from(aad), &mut text);
        encrypted.ok()?;
        Some([&nonce[..], &text].concat())
    };
    let mut pairs = vec![0, 1];
    put(&mut pairs, CONTEXT.as_bytes());
    put(&mut pairs, pool.as_bytes());
    let mut message = [&HEAD[..], &id].concat();
    put(&mut message, &pairs);
    message.extend([0, 1]);
    put(&mut message, PROVIDER.as_bytes());
    put(&mut message, key.arn.as_bytes());
    put(&mut message, &key.encrypted);
    message.extend(END);
    let proof = encrypt(0, &message, &[])?;
    message.extend(proof);
    let length = u64::try_from(plain.len()).ok()?.to_be_bytes();
    let aad = [&id[..], BODY, &[0, 0, 0, 1], &length].concat();
    let encrypted = encrypt(1, &aad, plain)?;
    let (nonce, content) = encrypted.split_at_checked(12)?;
    message.extend([nonce, &length, content].concat());
    Some(message)
}

/// Encrypts a code with the pool's KMS key.
pub(crate) async fn encrypt(home: &PoolContext, code: &str) -> Result<String, Error> {
    let functions = home.settings().get("LambdaConfig");
    let key_id = functions.and_then(|functions| functions.get("KMSKeyID"));
    let undelivered = |text: &str| Error::new(codes::CODE_DELIVERY_FAILURE, text);
    let key_id = key_id
        .and_then(Value::as_str)
        .ok_or_else(|| undelivered("A custom sender needs a KMSKeyID."))?;
    let request = GenerateDataKey {
        key_id,
        key_spec: "AES_256",
        encryption_context: [(CONTEXT, home.id())].into(),
        dry_run: false,
    };
    // Cognito may use the KMS key as a service, because the caller who configured it for the pool
    // had to have `kms:CreateGrant` on it.
    let owner = home
        .cx
        .service_linked("cognito-idp.amazonaws.com", &["kms:GenerateDataKey"], "*");
    let key = owner.send(&request).await.map_err(|failure| {
        undelivered(&format!("KMS does not encrypt the code: {}", failure.code))
    })?;
    let key = DataKey {
        plain: key.plaintext.0.to_vec(),
        encrypted: key.ciphertext_blob.0.to_vec(),
        arn: key.key_id,
    };
    let mut id = [0; 16];
    home.cx.platform.fill_random(&mut id);
    let message = message(id, &key, home.id(), code.as_bytes());
    let message = message.ok_or_else(|| internal_error("The code cannot be encrypted."))?;
    Ok(STANDARD.encode(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected bytes are a message that version 4 of `aws-encryption-sdk` for Python can
    /// decrypt.
    #[test]
    fn messages_have_the_format_of_the_encryption_sdk() {
        let key = DataKey {
            plain: vec![7; 32],
            encrypted: vec![8; 4],
            arn: "arn:aws:kms:us-east-1:123456789012:key/k".to_owned(),
        };
        let encrypted = message([9; 16], &key, "us-east-1_a", b"123456").unwrap();
        assert_eq!(hex::encode(encrypted), MESSAGE);
    }

    const MESSAGE: &str = "\
0180007809090909090909090909090909090909001c0001000b75736572706f6f6c2d6964000b75\
732d656173742d315f61000100076177732d6b6d73002861726e3a6177733a6b6d733a75732d6561\
73742d313a3132333435363738393031323a6b65792f6b00040808080801000000000c0000000000\
00000000000000000000007e20b5851495f84947085b54fb3531f100000000000000000000000100\
00000000000006017a8a5401769c8bda1f3b8aa3cd1f16f2c63b0f76de";
}
