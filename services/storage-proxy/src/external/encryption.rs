//! Encryption with KMS keys. An external server cannot use the keys of Hearth's KMS. The AWS
//! managed key restricts no caller, so the server's own key (SSE-S3) replaces it. A customer managed
//! key of Hearth is rejected, because nothing would enforce its policy. Any other key is the
//! server's.

use hearth_aws_protocol::ApiError;
use hearth_kit::Context;
use hearth_kms::{KeyStatus, key_status};
use http::{HeaderMap, HeaderValue};

use super::header;
use crate::s3::invalid_argument;
use crate::xml::Element;

const ALGORITHM: &str = "x-amz-server-side-encryption";
const KEY_ID: &str = "x-amz-server-side-encryption-aws-kms-key-id";
const KMS_HEADERS: [&str; 3] = [
    KEY_ID,
    "x-amz-server-side-encryption-bucket-key-enabled",
    "x-amz-server-side-encryption-context",
];

/// Whether SSE-S3 replaces an algorithm with its key.
async fn is_replaced(
    cx: &Context,
    algorithm: Option<&str>,
    key: Option<&str>,
) -> Result<bool, ApiError> {
    if !algorithm.is_some_and(|algorithm| algorithm.starts_with("aws:kms")) {
        return Ok(false);
    }
    let Some(key) = key.filter(|key| !key.is_empty()) else {
        return Ok(true);
    };
    match key_status(cx, key).await? {
        KeyStatus::Managed => Ok(true),
        KeyStatus::Unknown => Ok(false),
        KeyStatus::Customer { .. } => Err(invalid_argument(
            "The external S3 server cannot use a customer managed key of Hearth's KMS. Use AES256, \
             or aws:kms without a key.",
        )),
    }
}

/// Adapts the headers of a new object.
pub(super) async fn adapt_headers(cx: &Context, headers: &mut HeaderMap) -> Result<(), ApiError> {
    if is_replaced(cx, header(headers, ALGORITHM), header(headers, KEY_ID)).await? {
        headers.insert(ALGORITHM, HeaderValue::from_static("AES256"));
        for name in KMS_HEADERS {
            headers.remove(name);
        }
    }
    Ok(())
}

/// Adapts the default encryption of a bucket. Returns whether the document changed.
pub(super) async fn adapt_default(cx: &Context, document: &mut Element) -> Result<bool, ApiError> {
    let mut is_changed = false;
    let rules = document.children.iter_mut();
    for default in rules.flat_map(|rule| &mut rule.children) {
        let key = default.member("KMSMasterKeyID")?;
        if is_replaced(cx, default.member("SSEAlgorithm")?, key).await? {
            default.children = vec![Element::leaf("SSEAlgorithm", "AES256")];
            is_changed = true;
        }
    }
    Ok(is_changed)
}
