//! The locations from which a backup is read: a file, or an object in an S3 bucket. Either is an
//! archive, or the index of one.

use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use object_store::aws::AmazonS3Builder;
use object_store::path::Path;
use object_store::{ClientOptions, ObjectStore, ObjectStoreExt as _, RetryConfig};
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio_util::io::StreamReader;

use super::index::{self, INDEX_MAX_BYTES, Index};
use super::names::StoredBackup;
use super::place::BackupPlace;
use crate::blobs::CHUNK_BYTES;

const SCHEME: &str = "s3://";
/// The size of one request for an object, bytes. An object is read in ranges, because each request
/// has a timeout.
const RANGE_BYTES: u64 = 8 << 20;
/// The number of retries of one request.
const RETRIES: usize = 4;

/// The content of an archive.
pub type BackupInput = Pin<Box<dyn AsyncBufRead + Send>>;

/// The location of a backup.
#[derive(Clone, Debug, derive_more::Display)]
pub enum BackupSource {
    #[display("{}", _0.display())]
    File(PathBuf),
    #[display("{SCHEME}{bucket}/{key}")]
    Object {
        store: Arc<dyn ObjectStore>,
        bucket: String,
        key: Path,
    },
}

impl BackupSource {
    /// Whether an operator's argument names an object.
    pub fn is_url(location: &std::path::Path) -> bool {
        location.to_string_lossy().starts_with(SCHEME)
    }

    /// Resolves an operator's argument: a file or `s3://BUCKET/KEY`, or else a directory or
    /// `s3://BUCKET/PREFIX/` for the newest verified backup there. The endpoint and the credentials are in AWS's variables.
    pub async fn resolve(location: &std::path::Path) -> io::Result<Self> {
        let text = location.to_string_lossy();
        let Some(rest) = text.strip_prefix(SCHEME) else {
            if location.is_dir() {
                return Self::newest(&BackupPlace::Directory(location.to_owned())).await;
            }
            return Ok(Self::File(location.to_owned()));
        };
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        let retry = RetryConfig {
            max_retries: RETRIES,
            ..RetryConfig::default()
        };
        let store = AmazonS3Builder::from_env()
            .with_bucket_name(bucket)
            .with_client_options(ClientOptions::new().with_allow_http(true))
            .with_retry(retry);
        let store: Arc<dyn ObjectStore> = Arc::new(store.build().map_err(store_error)?);
        let (is_prefix, bucket) = (key.is_empty() || key.ends_with('/'), bucket.to_owned());
        let key = Path::from(key);
        if !is_prefix {
            return Ok(Self::Object { store, bucket, key });
        }
        Self::newest(&BackupPlace::Bucket {
            store,
            bucket,
            prefix: key,
        })
        .await
    }

    async fn newest(place: &BackupPlace) -> io::Result<Self> {
        let backups = StoredBackup::among(&place.list().await?);
        let newest = backups.into_iter().rfind(|backup| backup.is_verified);
        let newest = newest.ok_or_else(|| io::Error::other("there is no verified backup"))?;
        Ok(place.source(&newest.name()))
    }

    /// Returns the length and the content of the backup's archive. It is not verified.
    pub async fn open(&self) -> io::Result<(u64, BackupInput)> {
        let (length, mut input) = self.open_file().await?;
        if !input
            .fill_buf()
            .await?
            .starts_with(index::HEADER.as_bytes())
        {
            return Ok((length, input));
        }
        let mut file = Vec::new();
        input.take(INDEX_MAX_BYTES).read_to_end(&mut file).await?;
        let (length, archive) = Index::decode(&file)?.assemble(&BackupPlace::of(self)?);
        Ok((
            length,
            Box::pin(StreamReader::new(archive.map_err(io::Error::other))),
        ))
    }

    async fn open_file(&self) -> io::Result<(u64, BackupInput)> {
        let (store, key) = match self {
            Self::File(path) => {
                let file = tokio::fs::File::open(path).await?;
                let length = file.metadata().await?.len();
                let input = BufReader::with_capacity(CHUNK_BYTES, file);
                return Ok((length, Box::pin(input)));
            }
            Self::Object { store, key, .. } => (Arc::clone(store), key.clone()),
        };
        let length = store.head(&key).await.map_err(store_error)?.size;
        let ranges = stream::iter(0..length.div_ceil(RANGE_BYTES)).then(move |number| {
            let (store, key, start) = (Arc::clone(&store), key.clone(), number * RANGE_BYTES);
            let range = start..length.min(start + RANGE_BYTES);
            async move { store.get_range(&key, range).await.map_err(store_error) }
        });
        Ok((length, Box::pin(StreamReader::new(ranges))))
    }
}

/// Converts an error of the object store. Its text may have a response of several lines.
pub(super) fn store_error(error: object_store::Error) -> io::Error {
    let text = error.to_string();
    io::Error::other(text.split_whitespace().collect::<Vec<_>>().join(" "))
}
