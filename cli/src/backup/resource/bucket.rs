//! Restores the current versions of a bucket's objects. They are decrypted on this machine.

use std::fmt::Write as _;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use hearth_aws_protocol::sigv4::ESCAPED;
use hearth_aws_protocol::xml::{escape, first_text};
use hearth_node::blocking;
use hearth_node::credentials::KeyPurpose;
use hearth_storage::backup::{BackupObject, BucketPart, DamagedContentError, read_bucket};
use http::{HeaderMap, Method, StatusCode};
use percent_encoding::utf8_percent_encode;

use super::{Client, Response, TAG, Uploads};
use crate::backup::VerifiedBackup;
use crate::master_key;

/// A larger object is uploaded in parts of at least this size.
const PART_BYTES: u64 = 16 << 20;
const PARTS_MAX: u64 = 10_000;

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

impl Client {
    async fn s3(
        &self,
        method: Method,
        path: &str,
        body: impl Into<Bytes>,
    ) -> anyhow::Result<Response> {
        self.send("s3", method, path, HeaderMap::new(), body.into())
            .await
    }

    /// Returns whether a bucket exists. It must then be from an unfinished restore.
    async fn is_unfinished(&self, bucket: &str) -> anyhow::Result<bool> {
        let tags = self
            .s3(Method::GET, &format!("/{}?tagging", encoded(bucket)), "")
            .await?;
        let code = first_text(&tags.body, "Code");
        if code.as_deref() == Some("NoSuchBucket") {
            return Ok(false);
        }
        let is_own = tags.status != StatusCode::NOT_FOUND
            && tags.check("GetBucketTagging")?.body.contains(TAG);
        ensure!(
            is_own,
            "the bucket {bucket} exists: choose a new name with --as"
        );
        Ok(true)
    }

    async fn create_bucket(&self, bucket: &str) -> anyhow::Result<()> {
        let location = match self.0.region() {
            "us-east-1" => String::new(),
            region => format!("<LocationConstraint>{region}</LocationConstraint>"),
        };
        let tags = format!("<Tags><Tag><Key>{TAG}</Key><Value></Value></Tag></Tags>");
        let body =
            format!("<CreateBucketConfiguration>{location}{tags}</CreateBucketConfiguration>");
        let response = self
            .s3(Method::PUT, &format!("/{}", encoded(bucket)), body)
            .await?;
        response.check("CreateBucket").map(drop)
    }
}

/// The number of objects that cannot be restored. They do not keep the others from it.
#[derive(Clone, Default)]
struct SkipCount(Arc<AtomicU64>);

impl SkipCount {
    fn add(&self, key: &str, reason: &str) {
        eprintln!("skipped {key}: {reason}");
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// Reads up to `bytes` of an object. If that is damaged, this skips it and returns `None`.
    fn read_part(
        &self,
        key: &str,
        content: &mut dyn Read,
        bytes: u64,
    ) -> io::Result<Option<Bytes>> {
        let mut part = Vec::new();
        match content.take(bytes).read_to_end(&mut part) {
            Err(error)
                if error
                    .get_ref()
                    .is_some_and(|inner| inner.is::<DamagedContentError>()) =>
            {
                self.add(key, &error.to_string());
                Ok(None)
            }
            read => read.map(|_| Some(part.into())),
        }
    }

    /// Skips an object if the response rejects it, for example because its KMS key is disabled.
    fn add_if_rejected(&self, key: &str, response: &Response) -> bool {
        let is_rejected =
            response.status == StatusCode::BAD_REQUEST || response.body.contains("<Code>KMS");
        if is_rejected {
            self.add(
                key,
                &hearth_aws_client::error_message(response.body.as_bytes()),
            );
        }
        is_rejected
    }
}

/// Uploads an object, or starts its upload if it is small. This function blocks.
fn upload(
    uploads: &mut Uploads,
    bucket: &str,
    object: BackupObject,
    content: &mut dyn Read,
    skipped: SkipCount,
) -> io::Result<()> {
    if matches!(&*object.key, "." | "..") {
        skipped.add(&object.key, "a URL cannot have this key");
        return Ok(());
    }
    // With encoded slashes, no client library shortens a key such as `a/../b`.
    let (client, path) = (
        uploads.client.clone(),
        format!("/{}/{}", encoded(bucket), encoded(&object.key)),
    );
    let action = format!("uploading {}", object.key);
    if object.size <= PART_BYTES {
        let Some(body) = skipped.read_part(&object.key, content, PART_BYTES)? else {
            return Ok(());
        };
        return uploads.start(async move {
            let response = client
                .send("s3", Method::PUT, &path, object.headers, body)
                .await?;
            if skipped.add_if_rejected(&object.key, &response) {
                return Ok(());
            }
            response.check(&action).map(drop)
        });
    }

    let send = |method, query: &str, headers, body| {
        let path = format!("{path}?{query}");
        uploads.wait(async {
            client
                .send("s3", method, &path, headers, body)
                .await?
                .check(&action)
        })
    };
    let start = format!("{path}?uploads");
    let created =
        uploads.wait(client.send("s3", Method::POST, &start, object.headers, Bytes::new()))?;
    if skipped.add_if_rejected(&object.key, &created) {
        return Ok(());
    }
    let created = created.check(&action).map_err(io::Error::other)?;
    let id = format!(
        "uploadId={}",
        encoded(&first_text(&created.body, "UploadId").unwrap_or_default())
    );
    let (part_bytes, mut parts) = (
        PART_BYTES.max(object.size.div_ceil(PARTS_MAX)),
        String::new(),
    );
    for number in 1..=object.size.div_ceil(part_bytes) {
        let query = format!("partNumber={number}&{id}");
        let Some(part) = skipped.read_part(&object.key, content, part_bytes)? else {
            return send(Method::DELETE, &id, HeaderMap::new(), Bytes::new()).map(drop);
        };
        let response = send(Method::PUT, &query, HeaderMap::new(), part)?;
        let etag = response
            .headers
            .get("etag")
            .map(|etag| String::from_utf8_lossy(etag.as_bytes()));
        let etag = escape(etag.unwrap_or_default());
        let _ = write!(
            parts,
            "<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
        );
    }
    let body = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
    send(Method::POST, &id, HeaderMap::new(), body.into()).map(drop)
}

pub(super) async fn restore(
    client: Client,
    backup: &VerifiedBackup,
    secrets: Option<PathBuf>,
    name: String,
    target: String,
) -> anyhow::Result<()> {
    let exists = client.is_unfinished(&target).await?;
    let master_key = master_key::find(secrets, &backup.manifest.region).await?;
    let keys = backup
        .manifest
        .inventory
        .key_ring
        .as_ref()
        .and_then(|ring| ring.decrypt(&master_key));
    let keys = keys.context(
        "the backup is encrypted with another key: name the file with its key in --secrets",
    )?;
    let keys = keys.cluster.storage_keys(KeyPurpose::Objects);
    let open = async || {
        backup
            .storage_part()
            .await?
            .context("this backup has no buckets")
    };
    let inputs = [open().await?, open().await?];

    let (mut uploads, bucket) = (Uploads::new(client.clone(), "objects"), target.clone());
    let copied = blocking::run(move || {
        let skipped = SkipCount::default();
        read_bucket(inputs, &keys, &name, &mut |part| match part {
            BucketPart::Start if exists => Ok(()),
            BucketPart::Start => uploads.wait(uploads.client.create_bucket(&bucket)),
            BucketPart::Object(object, content) => {
                uploads.count();
                upload(&mut uploads, &bucket, object, content, skipped.clone())
            }
            BucketPart::Unreadable(key) => {
                uploads.count();
                skipped.add(&key, "it is encrypted with its client's key (SSE-C)");
                Ok(())
            }
        })?;
        uploads.drain(0)?;
        let skipped = skipped.0.load(Ordering::Relaxed);
        io::Result::Ok((uploads.count - skipped, skipped))
    });
    let (count, skipped) = copied.await??;

    let untagged = client
        .s3(
            Method::DELETE,
            &format!("/{}?tagging", encoded(&target)),
            "",
        )
        .await?;
    untagged.check("DeleteBucketTagging")?;
    println!("restored {count} objects into the bucket {target}");
    println!(
        "it has no older versions, and none of the old bucket's settings: set those that you need"
    );
    ensure!(
        skipped == 0,
        "{skipped} objects were skipped: to get those that are intact, restore the whole backup with --inspect"
    );
    Ok(())
}
