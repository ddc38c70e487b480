//! Objects in buckets, in S3's REST protocol with the bucket in the path.

use bytes::Bytes;
use hearth_aws_protocol::sigv4::{ESCAPED, digest};
use http::HeaderValue;
use percent_encoding::{AsciiSet, utf8_percent_encode};

use crate::arn;
use crate::client::UnsignedRequest;
use crate::error::ServiceError;
use crate::role::Sender;
use crate::service::Service;
use crate::services::Services;

const CONTENT_TYPE: &str = "application/json";
/// The characters to percent-encode in an object's path. Slashes in the object key are left as they
/// are.
const ESCAPED_IN_PATH: &AsciiSet = &ESCAPED.remove(b'/');

impl Services {
    /// Stores a JSON object in a bucket on behalf of a function, replacing any object with the same
    /// key.
    ///
    /// # Errors
    /// See [`ServiceError`].
    pub async fn put_object(
        &self,
        sender: &Sender<'_>,
        bucket_arn: &str,
        key: &str,
        body: Bytes,
    ) -> Result<(), ServiceError> {
        let bucket = arn::parse(bucket_arn, Service::S3)?;
        let path = path(bucket.name, key)?;
        let object = format!("{bucket_arn}/{key}");
        let endpoint = &*self
            .endpoint_as(Service::S3, sender, "s3:PutObject", &object)
            .await?;
        let digest = HeaderValue::try_from(hex::encode(digest(&body)))
            .expect("hexadecimal digits are a header's");
        let call = UnsignedRequest::put(path, CONTENT_TYPE, body)
            .with_header("x-amz-content-sha256", digest);
        self.client.call(endpoint, &call, |_: Vec<u8>| Ok(())).await
    }
}

/// Identifies an S3 object by its bucket, key and optional version.
#[derive(Clone, Copy, Debug)]
pub struct ObjectName<'a> {
    pub bucket: &'a str,
    pub key: &'a str,
    /// The object's version. `None`: the newest one.
    pub version: Option<&'a str>,
}

impl Services {
    /// Reads an object of at most `max_bytes` for the operator. The endpoint's own key signs the
    /// request.
    ///
    /// # Errors
    /// See [`ServiceError`]. A larger object gives `TooLarge`.
    pub async fn get_object(
        &self,
        object: ObjectName<'_>,
        max_bytes: usize,
    ) -> Result<Bytes, ServiceError> {
        let path = path(object.bucket, object.key)?;
        let endpoint = self.endpoint(Service::S3)?;
        let digest = HeaderValue::try_from(hex::encode(digest(b"")))
            .expect("hexadecimal digits are a header's");
        let version = object.version.map(|version| {
            let version = utf8_percent_encode(version, ESCAPED);
            format!("versionId={version}")
        });
        let call = UnsignedRequest::get(path, version, max_bytes)
            .with_header("x-amz-content-sha256", digest);
        let read = |body: Vec<u8>| Ok(Bytes::from(body));
        self.client.call(endpoint, &call, read).await
    }
}

/// Returns the path of an object below the endpoint.
fn path(bucket: &str, key: &str) -> Result<String, ServiceError> {
    // "Bucket names can consist only of lowercase letters, numbers, periods (.), and hyphens (-)".
    // Older names may have a few other characters.
    let is_bucket = bucket
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    // Reject keys with `.` or `..` segments, because the HTTP client resolves them and the URL
    // would then name another object.
    let is_resolved = |segment: &str| matches!(segment, "." | "..");
    if !is_bucket || key.is_empty() || is_resolved(bucket) || key.split('/').any(is_resolved) {
        return Err(ServiceError::BadKey {
            bucket: bucket.to_owned(),
            key: key.to_owned(),
        });
    }
    let key = utf8_percent_encode(key, ESCAPED_IN_PATH);
    Ok(format!("/{bucket}/{key}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_escaped_but_for_their_slashes() {
        for (bucket, key, expected) in [
            (
                "b",
                "aws/lambda/async/f/2024/1.json",
                "/b/aws/lambda/async/f/2024/1.json",
            ),
            ("b.c-d", "$LATEST ?#%2e", "/b.c-d/%24LATEST%20%3F%23%252e"),
            ("b", "//a/.b/..c/\u{e9}/", "/b///a/.b/..c/%C3%A9/"),
        ] {
            assert_eq!(path(bucket, key).as_deref(), Ok(expected));
        }
        for (bucket, key) in [
            ("b", ""),
            ("b", "."),
            ("b", "a/../c"),
            ("b", "a/."),
            ("..", "a"),
            ("b/c", "a"),
            ("b?c", "a"),
        ] {
            let error = path(bucket, key).unwrap_err();
            assert!(matches!(error, ServiceError::BadKey { .. }), "{error}");
        }
    }
}
