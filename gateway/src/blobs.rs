//! The blobs of services, such as the histories of executions. Each is compressed, and encrypted
//! with a key of its own.

use std::io::{Read as _, Write as _};

use bytes::Bytes;
use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use hearth_aws_protocol::sigv4::digest;
use hearth_core::error::{Error, ErrorCode, Result};
use hearth_core::ids::{AccountId, Digest};
use hearth_core::store::Blob;
use hearth_kit::durable::EncryptedBlob;
use hearth_node::credentials::Vault;
use hearth_routing::Budget;

use crate::app::App;

const PURPOSE: &str = "blob";
const KEY_BYTES: usize = 32;
/// The maximum size of a blob, before and after compression. The history of a durable function has
/// at most 100 MB.
const BLOB_MAX_BYTES: usize = 192 << 20;

pub(crate) async fn write(
    app: &App,
    account: &AccountId,
    content: Vec<u8>,
) -> Result<EncryptedBlob> {
    let random = app.node_env.random.clone();
    let (blob, key, encrypted) = off_thread(move || {
        let key = hex::encode(random.bytes(KEY_BYTES));
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
        // Harmless: writing to memory does not fail.
        let compressed = encoder
            .write_all(&content)
            .and_then(|()| encoder.finish())
            .ok()?;
        let encrypted = Vault::new([&*key], "").encrypt(PURPOSE, &compressed, &random)?;
        let blob = Blob {
            digest: Digest(digest(encrypted.as_bytes())),
            size_bytes: encrypted.len() as u64,
        };
        (content.len() <= BLOB_MAX_BYTES).then_some((blob, key, Bytes::from(encrypted)))
    })
    .await?;
    app.lambda
        .code
        .blobs
        .put(account, &blob.digest, encrypted)
        .await?;
    Ok(EncryptedBlob { blob, key })
}

pub(crate) async fn read(app: &App, stored: &EncryptedBlob) -> Result<Vec<u8>> {
    let memory = Budget::new(BLOB_MAX_BYTES);
    let (encrypted, _share) = app
        .lambda
        .code
        .blobs
        .get(&stored.blob.digest, &memory)
        .await?;
    let vault = Vault::new([&*stored.key], "");
    off_thread(move || {
        let compressed = vault.open(PURPOSE, &String::from_utf8_lossy(&encrypted))?;
        let mut content = Vec::new();
        let mut decoder = DeflateDecoder::new(&*compressed).take(BLOB_MAX_BYTES as u64);
        // Harmless: `None` becomes an error, and authenticated content was compressed by `write`.
        decoder.read_to_end(&mut content).ok()?;
        Some(content)
    })
    .await
}

async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> Option<T> + Send + 'static,
) -> Result<T> {
    let failed = |cause| {
        Error::new(
            ErrorCode::Internal,
            format!("A blob cannot be converted: {cause}"),
        )
    };
    let converted = tokio::task::spawn_blocking(work).await;
    let converted = converted.map_err(|error| failed(error.to_string()))?;
    converted.ok_or_else(|| failed("it is too large or damaged".to_owned()))
}
