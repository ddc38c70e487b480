//! Writes the files and the manifests of an export. Source:
//! <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/S3DataExport.Output.html>

use std::io::Write as _;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use hearth_aws_protocol::Timestamp;
use hearth_dynamodb::transfers::{Continuation, LinePage, ReadLines};
use hearth_kit::CallError;
use http::Request;
use http::header::ETAG;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use time::macros::format_description;

use super::{Bucket, Transfer, call, retryable, to_text};
use crate::json::offload;

/// A file ends with the page that exceeds this size after compression. It is held in memory.
const FILE_BYTES: usize = 8 << 20;

#[derive(Default, Serialize, Deserialize)]
struct Progress {
    /// The start of the next file's first page.
    start: String,
    files: Vec<DataFile>,
    bytes: u64,
}

#[derive(Serialize, Deserialize)]
struct DataFile {
    count: u64,
    md5: String,
    etag: String,
}

/// The members of an export's description that say where and how to write it.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Settings {
    export_arn: String,
    export_format: String,
    export_type: String,
    s3_bucket: String,
    s3_bucket_owner: Option<String>,
    s3_prefix: Option<String>,
    s3_sse_algorithm: Option<String>,
    s3_sse_kms_key_id: Option<String>,
}

/// The destination of an export.
struct Destination<'a> {
    bucket: Bucket,
    settings: Settings,
    description: &'a Value,
    /// `PREFIX/AWSDynamoDB`.
    root: String,
    id: String,
    is_incremental: bool,
}

impl<'a> Destination<'a> {
    fn new(transfer: &'a Transfer<'_>) -> Result<Self, CallError> {
        let settings = Settings::deserialize(&transfer.description).map_err(retryable)?;
        let (_, id) = settings
            .export_arn
            .rsplit_once('/')
            .ok_or_else(|| retryable("The export has no id."))?;
        Ok(Self {
            bucket: Bucket::new(
                &transfer.cx,
                settings.s3_bucket.clone(),
                settings.s3_bucket_owner.clone(),
            ),
            description: &transfer.description,
            root: match settings
                .s3_prefix
                .as_deref()
                .map(|prefix| prefix.trim_end_matches('/'))
            {
                None | Some("") => "AWSDynamoDB".to_owned(),
                Some(prefix) => format!("{prefix}/AWSDynamoDB"),
            },
            id: id.to_owned(),
            is_incremental: settings.export_type == "INCREMENTAL_EXPORT",
            settings,
        })
    }

    fn key(&self, name: &str) -> String {
        format!("{}/{}/{name}", self.root, self.id)
    }

    /// Returns the key of a data file. A repeated attempt writes the same content to the same key.
    fn data_key(&self, number: usize) -> String {
        let extension = if self.settings.export_format == "ION" {
            "ion"
        } else {
            "json"
        };
        let name = format!("data/{}-{number:06}.{extension}.gz", self.id);
        // All incremental exports with one prefix share their folder of data.
        if self.is_incremental {
            format!("{}/{name}", self.root)
        } else {
            self.key(&name)
        }
    }

    /// Writes an object, and returns its ETag.
    async fn put(&self, key: &str, content: impl Into<Bytes>) -> Result<String, CallError> {
        const ALGORITHM: &str = "x-amz-server-side-encryption";
        let mut head = Request::put(self.bucket.path(key));
        if self.settings.s3_sse_algorithm.as_deref() == Some("KMS") {
            head = head.header(ALGORITHM, "aws:kms");
        }
        if let Some(key) = &self.settings.s3_sse_kms_key_id {
            head = head.header(format!("{ALGORITHM}-aws-kms-key-id"), key);
        }
        if self.bucket.owner != self.bucket.cx.account().as_str() {
            head = head.header("x-amz-acl", "bucket-owner-full-control");
        }
        let response = self.bucket.send(head, content.into()).await?;
        let etag = response
            .headers()
            .get(ETAG)
            .map(|etag| String::from_utf8_lossy(etag.as_bytes()));
        Ok(etag.unwrap_or_default().trim_matches('"').to_owned())
    }

    /// Writes `NAME.json` and its checksum, and returns its key.
    async fn put_manifest(&self, name: &str, content: String) -> Result<String, CallError> {
        let (key, sum) = (self.key(&format!("{name}.json")), md5::compute(&content));
        self.put(&self.key(&format!("{name}.md5")), format!("{sum:x}"))
            .await?;
        self.put(&key, content).await.map(|_| key)
    }

    /// Writes the manifests, and returns the members of the completed export.
    async fn complete(&self, progress: &Progress, now_ms: u64) -> Result<Value, CallError> {
        let line = |(number, file): (usize, &DataFile)| {
            let entry = json!({
                "itemCount": file.count,
                "md5Checksum": file.md5,
                "etag": file.etag,
                "dataFileS3Key": self.data_key(number),
            });
            format!("{entry}\n")
        };
        let files = progress.files.iter().enumerate().map(line).collect();
        let files = self.put_manifest("manifest-files", files).await?;

        let (export, count) = (
            self.description,
            progress.files.iter().map(|one| one.count).sum::<u64>(),
        );
        let mut summary = json!({
            "version": if self.is_incremental { "2023-08-01" } else { "2020-06-30" },
            "exportArn": export["ExportArn"],
            "startTime": iso_time(&export["StartTime"]),
            "endTime": iso_time(&json!(Timestamp::from_unix_ms(now_ms))),
            "tableArn": export["TableArn"],
            "tableId": export["TableId"],
            "s3Bucket": export["S3Bucket"],
            "s3Prefix": export["S3Prefix"],
            "s3SseAlgorithm": export["S3SseAlgorithm"],
            "s3SseKmsKeyId": export["S3SseKmsKeyId"],
            "manifestFilesS3Key": files,
            "billedSizeBytes": progress.bytes,
            "itemCount": count,
            "outputFormat": export["ExportFormat"],
            "exportType": export["ExportType"],
        });
        if self.is_incremental {
            let period = &export["IncrementalExportSpecification"];
            summary["exportFromTime"] = iso_time(&period["ExportFromTime"]);
            summary["exportToTime"] = iso_time(&period["ExportToTime"]);
            summary["outputView"] = period["ExportViewType"].clone();
        } else {
            summary["exportTime"] = iso_time(&export["ExportTime"]);
        }
        let manifest = self
            .put_manifest("manifest-summary", summary.to_string())
            .await?;
        Ok(
            json!({ "ExportManifest": manifest, "ItemCount": count, "BilledSizeBytes": progress.bytes }),
        )
    }
}

/// Converts seconds since 1970 to a text such as `2020-11-04T07:28:34.028Z`.
fn iso_time(seconds: &Value) -> Value {
    let format =
        format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");
    let time = seconds.as_f64().and_then(Timestamp::from_seconds);
    json!(time.map(|time| time.0.format(format).expect("a time has all these parts")))
}

/// Writes the next data file, and the manifests after the last.
pub(super) async fn run(transfer: &Transfer<'_>) -> Result<(), CallError> {
    let (destination, mut progress) = (
        Destination::new(transfer)?,
        transfer.progress::<Progress>()?,
    );
    if progress.files.is_empty() {
        destination.put(&destination.key("_started"), "").await?;
    }

    let mut file = GzEncoder::new(Vec::new(), Compression::fast());
    let (mut count, mut next) = (0, Some(progress.start.clone()));
    while let Some(start) = next.take_if(|_| file.get_ref().len() < FILE_BYTES) {
        let read = ReadLines {
            lease: transfer.lease,
            start,
        };
        let page: LinePage = call(transfer.app, transfer.cx.account(), &read).await?;
        (count, progress.bytes, next) =
            (count + page.count, progress.bytes + page.bytes, page.next);
        let compress = move || file.write_all(page.lines.as_bytes()).map(|()| file);
        file = offload(compress).await?.map_err(retryable)?;
    }
    let finish = move || {
        file.finish()
            .map(|content| (md5::compute(&content), content))
    };
    let (sum, content) = offload(finish).await?.map_err(retryable)?;
    let etag = destination
        .put(&destination.data_key(progress.files.len()), content)
        .await?;
    progress.files.push(DataFile {
        count,
        md5: BASE64_STANDARD.encode(sum.0),
        etag,
    });

    let continuation = if let Some(start) = next {
        progress.start = start;
        Continuation::Release
    } else {
        Continuation::Complete(
            destination
                .complete(&progress, transfer.app.unix_ms())
                .await?,
        )
    };
    transfer
        .update(Some(to_text(&progress)), None, continuation)
        .await
        .map(drop)
}
