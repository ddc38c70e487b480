//! Blobs in an S3-compatible store, through object_store. That store is responsible for durability
//! and replication.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt};
use object_store::aws::AmazonS3Builder;
use object_store::path::Path;
use object_store::{
    ClientOptions, ObjectStore, ObjectStoreExt as _, PutMode, PutPayload, RetryConfig,
    WriteMultipart,
};

use super::read::{DigestCheck, checked};
use super::{BlobError, BlobInfo, BlobStore, BlobStream, Digest, in_chunks};

/// Timeout of one HTTP request. It allows for uploading a 5 MiB part over a slow link.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of retries of one request, and the longest time of all retries together.
const RETRIES: usize = 4;
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
/// Number of parts in flight during an upload.
const PARTS_IN_FLIGHT: usize = 4;
/// Largest blob that is put in one request, bytes.
const SINGLE_PUT_BYTES: usize = 5 * 1024 * 1024;

/// Name of the object, stored beside the blobs, that contains the id of the cluster which owns
/// them.
pub(crate) const OWNER: &str = "hearth-owner";

/// The bucket's location and credentials.
#[derive(Clone, derive_more::Debug)]
#[debug(
    "S3Options {{ endpoint: {endpoint:?}, region: {region:?}, bucket: {bucket:?}, prefix: {prefix:?}, .. }}"
)]
pub struct S3Options {
    /// The endpoint `https://host[:port]`, or `None` for AWS itself.
    pub endpoint: Option<String>,
    /// The region; many stores accept any.
    pub region: String,
    /// The bucket, which must exist.
    pub bucket: String,
    /// The prefix of every key, without slashes at its ends; may be empty.
    pub prefix: String,
    /// The access key; `None` uses the credentials of the instance.
    pub access_key_id: Option<String>,
    pub secret_access_key: Option<String>,
    /// Whether plain HTTP is allowed. Default false.
    pub allow_http: bool,
}

/// Blobs in an object store under `<prefix>/ab/cdef…`.
#[derive(Debug, Clone)]
pub struct ObjectBlobs {
    store: Arc<dyn ObjectStore>,
    prefix: Path,
}

impl ObjectBlobs {
    /// Creates a blob store in an S3 bucket. It connects at its first use.
    pub fn s3(options: &S3Options) -> Result<Self, BlobError> {
        let client = ClientOptions::new()
            .with_timeout(REQUEST_TIMEOUT)
            .with_connect_timeout(CONNECT_TIMEOUT)
            .with_allow_http(options.allow_http);
        let retry = RetryConfig {
            max_retries: RETRIES,
            retry_timeout: RETRY_TIMEOUT,
            ..RetryConfig::default()
        };
        let mut builder = AmazonS3Builder::new()
            .with_region(&options.region)
            .with_bucket_name(&options.bucket)
            .with_client_options(client)
            .with_retry(retry);
        if let Some(endpoint) = &options.endpoint {
            // Use path-style URLs, because self-hosted stores rarely have a DNS name per bucket.
            builder = builder
                .with_endpoint(endpoint)
                .with_virtual_hosted_style_request(false);
        }
        if let (Some(id), Some(secret)) = (&options.access_key_id, &options.secret_access_key) {
            builder = builder
                .with_access_key_id(id)
                .with_secret_access_key(secret);
        }
        let store = builder.build().map_err(|source| BlobError::Store {
            action: "configure",
            source: source.into(),
        })?;
        Ok(Self::from_object_store(Arc::new(store), &options.prefix))
    }

    /// Creates a blob store in any object store.
    pub fn from_object_store(store: Arc<dyn ObjectStore>, prefix: &str) -> Self {
        Self {
            store,
            prefix: Path::from(prefix),
        }
    }

    /// Returns the client of the whole bucket.
    pub(crate) fn object_store(&self) -> Arc<dyn ObjectStore> {
        Arc::clone(&self.store)
    }

    /// Whether the cluster with this id owns the blobs. If the store has no owner yet, this call
    /// claims it for that cluster.
    pub async fn is_owned_by(&self, id: &str) -> Result<bool, BlobError> {
        let key = self.prefix.clone().join(OWNER);
        let failed = |source: object_store::Error| BlobError::Store {
            action: "find the owner of",
            source: source.into(),
        };
        match self.store.get(&key).await {
            Ok(found) => return Ok(found.bytes().await.map_err(failed)? == id),
            Err(object_store::Error::NotFound { .. }) => {}
            Err(error) => return Err(failed(error)),
        }
        let payload = PutPayload::from(id.as_bytes().to_vec());
        let create = PutMode::Create.into();
        let put = self.store.put_opts(&key, payload.clone(), create).await;
        match put {
            // Another cluster may have claimed the store first. Either way, the id that is now
            // stored decides who owns it.
            Ok(_) | Err(object_store::Error::AlreadyExists { .. }) => {}
            Err(error) if has_no_conditions(&error) => {
                let put = self.store.put(&key, payload).await;
                put.map_err(failed)?;
            }
            Err(error) => return Err(failed(error)),
        }
        let found = self.store.get(&key).await.map_err(failed)?;
        Ok(found.bytes().await.map_err(failed)? == id)
    }

    fn key(&self, digest: Digest) -> Path {
        let hex = digest.to_string();
        self.prefix.clone().join(&hex[..2]).join(&hex[2..])
    }

    fn digest(&self, key: &Path) -> Option<Digest> {
        let parts: Vec<String> = key
            .prefix_match(&self.prefix)?
            .map(|part| part.as_ref().to_owned())
            .collect();
        // Harmless: an object with another name is not a blob.
        parts.concat().parse().ok()
    }

    /// Uploads a blob in parts. After any failure nothing of it stays visible.
    async fn put_parts(
        &self,
        expected: Digest,
        mut check: DigestCheck,
        first: Vec<u8>,
        mut content: BlobStream,
    ) -> Result<(), BlobError> {
        let key = self.key(expected);
        let upload = self.store.put_multipart(&key).await;
        let mut upload = WriteMultipart::new(upload.map_err(failed(expected, "put"))?);
        upload.write(&first);
        let received = async {
            while let Some(chunk) = content.try_next().await? {
                check.add(&chunk)?;
                upload
                    .wait_for_capacity(PARTS_IN_FLIGHT)
                    .await
                    .map_err(failed(expected, "put"))?;
                upload.put(chunk);
            }
            matches(expected, check.digest())
        };
        match received.await {
            Ok(()) => {
                let put = upload.finish().await;
                put.map(drop).map_err(failed(expected, "put"))
            }
            Err(error) => {
                if let Err(abort) = upload.abort().await {
                    tracing::warn!(digest = %expected, error = %abort, "upload cannot be aborted");
                }
                Err(error)
            }
        }
    }
}

/// Whether an error means that the store does not support conditional requests. S3-compatible
/// stores report that with status 501, which the client library exposes only in the error text.
/// `tests/blobs_contract.rs` provokes that error.
fn has_no_conditions(error: &object_store::Error) -> bool {
    match error {
        object_store::Error::NotImplemented { .. } => true,
        object_store::Error::Generic { source, .. } => {
            source.to_string().contains("status code: 501")
        }
        _ => false,
    }
}

fn matches(expected: Digest, actual: Digest) -> Result<(), BlobError> {
    if actual == expected {
        Ok(())
    } else {
        Err(BlobError::Mismatch { expected, actual })
    }
}

fn failed(digest: Digest, action: &'static str) -> impl FnOnce(object_store::Error) -> BlobError {
    move |source| match source {
        object_store::Error::NotFound { .. } => BlobError::NotFound(digest),
        other => BlobError::Io {
            action,
            digest,
            source: other.into(),
        },
    }
}

#[async_trait]
impl BlobStore for ObjectBlobs {
    async fn put_stream(&self, expected: Digest, mut content: BlobStream) -> Result<(), BlobError> {
        let mut check = DigestCheck::default();
        let mut first = Vec::new();
        while let Some(chunk) = content.try_next().await? {
            check.add(&chunk)?;
            first.extend_from_slice(&chunk);
            if first.len() > SINGLE_PUT_BYTES {
                return self.put_parts(expected, check, first, content).await;
            }
        }
        matches(expected, check.digest())?;
        let payload = PutPayload::from(first);
        let put = self.store.put(&self.key(expected), payload).await;
        put.map(drop).map_err(failed(expected, "put"))
    }

    async fn get_stream(&self, digest: Digest) -> Result<BlobStream, BlobError> {
        let object = self.store.get(&self.key(digest)).await;
        let chunks = object.map_err(failed(digest, "get"))?.into_stream();
        let chunks = chunks.map_err(move |error| failed(digest, "read")(error));
        // Split the chunks again, because the S3 client may return chunks that exceed the gRPC
        // message limit.
        let chunks = chunks.map_ok(in_chunks).try_flatten();
        // A corrupted blob is only logged, and left in place for the store's operator to inspect.
        // Uploading the blob again replaces it.
        Ok(checked(digest, chunks, move || {
            tracing::error!(%digest, "blob is corrupted in the object store");
        }))
    }

    async fn exists(&self, digest: Digest) -> Result<bool, BlobError> {
        match self.store.head(&self.key(digest)).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(failed(digest, "find")(error)),
        }
    }

    async fn delete(&self, digest: Digest) -> Result<(), BlobError> {
        match self.store.delete(&self.key(digest)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(failed(digest, "delete")(error)),
        }
    }

    /// Checks that the blob is unchanged and then deletes it. The two steps are not atomic, because
    /// the store has no conditional delete, so an upload between them is lost. That window lasts
    /// one round trip, and occurs once for each unreferenced blob older than the grace period.
    async fn delete_unchanged(&self, info: &BlobInfo) -> Result<bool, BlobError> {
        match self.store.head(&self.key(info.digest)).await {
            Ok(found) if SystemTime::from(found.last_modified) > info.modified => Ok(false),
            Ok(_) => self.delete(info.digest).await.map(|()| true),
            Err(object_store::Error::NotFound { .. }) => Ok(true),
            Err(error) => Err(failed(info.digest, "find")(error)),
        }
    }

    async fn list(&self) -> Result<Vec<BlobInfo>, BlobError> {
        let mut found = Vec::new();
        let mut objects = self.store.list(Some(&self.prefix));
        while let Some(object) = objects.next().await {
            let object = object.map_err(|source| BlobError::Store {
                action: "list",
                source: source.into(),
            })?;
            if let Some(digest) = self.digest(&object.location) {
                found.push(BlobInfo {
                    digest,
                    length: object.size,
                    modified: object.last_modified.into(),
                });
            }
        }
        found.sort_unstable_by_key(|info| info.digest);
        Ok(found)
    }
}
