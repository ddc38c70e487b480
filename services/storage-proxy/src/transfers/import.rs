//! Reads the objects of an import, in the order of their keys.

use std::io::{self, BufRead, BufReader, Read};

use bytes::{Buf as _, Bytes};
use flate2::read::MultiGzDecoder;
use hearth_aws_protocol::xml::{first_text, texts};
use hearth_dynamodb::formats::{ImportFormat, ImportRecord, RecordReader};
use hearth_dynamodb::model::{AttributeDefinition, CsvOptions, S3BucketSource};
use hearth_dynamodb::transfers::{Continuation, RecordBatch};
use hearth_kit::CallError;
use http::Request;
use http::header::{IF_MATCH, RANGE};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::runtime::Handle;

use super::{Bucket, Transfer, retryable, to_text};
use crate::json::offload;
use crate::{decoded, encoded};

/// The bytes of an object that one request reads.
const RANGE_BYTES: u64 = 4 << 20;
/// The limits of the records that the storage writes in one transaction.
const BATCH_RECORDS: usize = 100;
const BATCH_BYTES: usize = 256 << 10;
/// An import gives its turn to other transfers after this time. Its next turn must first skip the
/// stored records, so a turn also lasts for a multiple of the time that this took.
const TURN_MS: u64 = 10_000;
const TURN_PER_SKIPPING: u64 = 4;
/// The largest window of Zstandard is 2 to this power. Only `--long` and `--ultra` need more.
const WINDOW_LOG_MAX: u32 = 25;

#[derive(Default, Serialize, Deserialize)]
struct Progress {
    /// The key of the last object that is complete.
    after: Option<String>,
    current: Option<SourceObject>,
    /// The records of the current object that are stored.
    records: u64,
}

#[derive(Clone, Serialize, Deserialize)]
struct SourceObject {
    key: String,
    /// The object must not change between two attempts.
    etag: String,
    size: u64,
}

/// Returns the first object with a prefix whose key is after `after`.
async fn next_object(
    bucket: &Bucket,
    prefix: &str,
    after: Option<&str>,
) -> Result<Option<SourceObject>, CallError> {
    let (name, prefix) = (encoded(&bucket.name), encoded(prefix));
    let mut path = format!("/{name}?list-type=2&max-keys=1&encoding-type=url&prefix={prefix}");
    path.extend(after.map(|after| format!("&start-after={}", encoded(after))));
    let response = bucket.send(Request::get(path), Bytes::new()).await?;

    let list = String::from_utf8_lossy(response.body());
    let Some(key) = texts(&list, "Key").pop() else {
        // A page without objects that has a successor would end the import early.
        return match first_text(&list, "IsTruncated").as_deref() {
            Some("false") => Ok(None),
            _ => Err(retryable("The list of objects is incomplete.")),
        };
    };
    let text =
        |name| first_text(&list, name).ok_or_else(|| retryable("The list of objects is invalid."));
    Ok(Some(SourceObject {
        key: decoded(&key.replace('+', " "))?,
        etag: text("ETag")?,
        size: text("Size")?.parse().map_err(retryable)?,
    }))
}

/// Lets a blocking thread read an object. The cause of its errors is a [`CallError`].
struct ObjectReader {
    bucket: Bucket,
    object: SourceObject,
    offset: u64,
    chunk: Bytes,
    runtime: Handle,
}

impl Read for ObjectReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.chunk.is_empty() && self.offset < self.object.size {
            let end = self.object.size.min(self.offset + RANGE_BYTES);
            let head = Request::get(self.bucket.path(&self.object.key))
                .header(RANGE, format!("bytes={}-{}", self.offset, end - 1))
                .header(IF_MATCH, &self.object.etag);
            let response = self.runtime.block_on(self.bucket.send(head, Bytes::new()));
            self.chunk = response.map_err(io::Error::other)?.into_body();
            if self.chunk.len() as u64 != end - self.offset {
                return Err(io::Error::other(retryable(
                    "A part of an object is incomplete.",
                )));
            }
            self.offset = end;
        }
        let length = out.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut out[..length]);
        Ok(length)
    }
}

/// The members of an import's description that say how to read its objects.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Encoding {
    input_format: ImportFormat,
    input_compression_type: String,
}

type Records = RecordReader<Box<dyn BufRead + Send>>;

fn open(description: &Value, object: ObjectReader) -> io::Result<Records> {
    let encoding = Encoding::deserialize(description)?;
    let options = Option::<CsvOptions>::deserialize(&description["InputFormatOptions"]["Csv"])?;
    let keys = &description["TableCreationParameters"]["AttributeDefinitions"];
    let keys = Vec::<AttributeDefinition>::deserialize(keys)?;

    // An empty object stands for a folder, and is not compressed.
    let input: Box<dyn Read + Send> = match &*encoding.input_compression_type {
        "GZIP" if object.object.size > 0 => Box::new(MultiGzDecoder::new(object)),
        "ZSTD" if object.object.size > 0 => {
            let mut decoder = zstd::Decoder::new(object)?;
            decoder.window_log_max(WINDOW_LOG_MAX)?;
            Box::new(decoder)
        }
        _ => Box::new(object),
    };
    let (input, options) = (Box::new(BufReader::new(input)), options.unwrap_or_default());
    Ok(RecordReader::new(
        input,
        encoding.input_format,
        options,
        keys,
    ))
}

/// Returns the next records, and whether they are the last. An object that is damaged ends with one
/// invalid record. This function blocks.
fn read_batch(reader: &mut Records) -> Result<(Vec<ImportRecord>, bool), CallError> {
    let (mut records, mut bytes) = (Vec::new(), 0);
    while records.len() < BATCH_RECORDS && bytes < BATCH_BYTES {
        let record = match reader.read().map_err(io::Error::downcast::<CallError>) {
            Ok(None) => return Ok((records, true)),
            Ok(Some(record)) => record,
            Err(Ok(failure)) => return Err(failure),
            Err(Err(error)) => {
                let reason = format!("The rest of the object cannot be read: {error}");
                records.push(ImportRecord::Invalid(reason));
                return Ok((records, true));
            }
        };
        if let ImportRecord::Json(text) | ImportRecord::Invalid(text) = &record {
            bytes += text.len();
        }
        records.push(record);
    }
    Ok((records, false))
}

/// Whether an import gives up its turn. `elapsed_ms` includes `skipping_ms`.
fn is_turn_over(elapsed_ms: u64, skipping_ms: u64) -> bool {
    elapsed_ms > TURN_MS + TURN_PER_SKIPPING * skipping_ms
}

/// Imports the next object or a part of it, or completes the import if there is none.
pub(super) async fn run(transfer: &Transfer<'_>) -> Result<(), CallError> {
    let source = S3BucketSource::deserialize(&transfer.description["S3BucketSource"]);
    let source = source.map_err(retryable)?;
    let bucket = Bucket::new(&transfer.cx, source.s3_bucket, source.s3_bucket_owner);
    let prefix = source.s3_key_prefix.as_deref().unwrap_or("");
    let mut progress = transfer.progress::<Progress>()?;
    if progress.current.is_none() {
        progress.current = next_object(&bucket, prefix, progress.after.as_deref()).await?;
    }
    let Some(object) = progress.current.clone() else {
        if progress.after.is_none() {
            let text = format!(
                "The bucket {} has no objects with the prefix '{prefix}'.",
                bucket.name
            );
            return Err(CallError::new("S3NoSuchKey", text, 404));
        }
        return transfer
            .update(None, None, Continuation::Complete(Value::Null))
            .await
            .map(drop);
    };

    let (key, runtime) = (object.key.clone(), Handle::current());
    let input = ObjectReader {
        bucket,
        object,
        offset: 0,
        chunk: Bytes::new(),
        runtime,
    };
    // A decoder may read its header at once.
    let description = transfer.description.clone();
    let mut reader = offload(move || open(&description, input))
        .await?
        .map_err(retryable)?;
    // Compressed data cannot be entered in the middle. A later attempt gets the same batches, and
    // skips those that are stored.
    let clock = &transfer.app.node_env().clock;
    let (mut offset, started_ms, mut skipping_ms) = (0, clock.monotonic_ms(), 0);
    loop {
        let read;
        (read, reader) = offload(move || (read_batch(&mut reader), reader)).await?;
        let (records, is_last) = read?;
        let batch = RecordBatch {
            key: key.clone(),
            offset,
            records,
        };
        offset += batch.records.len() as u64;
        if is_last {
            let progress = Progress {
                after: Some(key),
                ..Progress::default()
            };
            return transfer
                .update(Some(to_text(&progress)), Some(batch), Continuation::Release)
                .await
                .map(drop);
        }
        let elapsed_ms = clock.monotonic_ms() - started_ms;
        if offset <= progress.records {
            skipping_ms = elapsed_ms;
            continue;
        }

        progress.records = offset;
        let is_over = is_turn_over(elapsed_ms, skipping_ms);
        let next = if is_over {
            Continuation::Release
        } else {
            Continuation::Keep
        };
        let updated = transfer.update(Some(to_text(&progress)), Some(batch), next);
        if !updated.await? || is_over {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_is_mostly_spent_on_new_records() {
        for skipping_ms in [0, 1_000, 3_600_000] {
            assert!(!is_turn_over(2 * skipping_ms + 5_000, skipping_ms));
            assert!(is_turn_over(5 * skipping_ms + 15_000, skipping_ms));
        }
    }
}
