//! Object and version listings, as S3 responses.

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use hearth_aws_protocol::sigv4::ESCAPED;
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, utf8_percent_encode};
use s3s::dto::*;
use s3s::{S3Response, S3Result, s3_error};

use super::ownership::ListedOwners;
use super::store::BucketStore;
use super::versions::{self, KeyState, Version, timestamp};
use super::walk::{self, ListQuery, Page};
use super::{buckets, error};

/// The header with the region of a bucket.
const REGION: HeaderName = HeaderName::from_static("x-amz-bucket-region");

/// The characters that stay as they are in keys with the encoding type `url`.
const ENCODED: &AsciiSet = &ESCAPED.remove(b'/');

/// Writes the keys of a response in the encoding that the client asked for.
pub(super) struct Encoding(pub(super) Option<EncodingType>);

/// URL-encodes a key.
pub(super) fn encoded(key: &str) -> String {
    utf8_percent_encode(key, ENCODED).to_string()
}

impl Encoding {
    pub(super) fn new(requested: Option<EncodingType>) -> S3Result<Self> {
        match requested.as_ref().map(EncodingType::as_str) {
            None | Some(EncodingType::URL) => Ok(Self(requested)),
            Some(other) => Err(error::with(
                s3_error!(
                    InvalidArgument,
                    "Invalid Encoding Method specified in Request"
                ),
                [("ArgumentName", "encoding-type"), ("ArgumentValue", other)],
            )),
        }
    }

    pub(super) fn of(&self, text: String) -> String {
        match self.0 {
            Some(_) => encoded(&text),
            None => text,
        }
    }

    pub(super) fn prefixes(&self, prefixes: Vec<String>) -> Option<Vec<CommonPrefix>> {
        let prefixes = prefixes.into_iter().map(|prefix| Some(self.of(prefix)));
        Some(prefixes.map(|prefix| CommonPrefix { prefix }).collect())
    }

    fn objects(
        &self,
        versions: Vec<(Version, bool)>,
        owners: Option<&ListedOwners>,
    ) -> Option<Vec<Object>> {
        let object = |(version, _): (Version, bool)| Object {
            e_tag: Some(version.etag()),
            last_modified: Some(timestamp(version.modified)),
            size: i64::try_from(version.entry.size).ok(),
            storage_class: Some(class(&version).into()),
            owner: owners.map(|owners| owners.owner(&version.entry.attributes)),
            checksum_algorithm: algorithms(&version),
            checksum_type: kind(&version),
            key: Some(self.of(version.key)),
            ..Object::default()
        };
        Some(versions.into_iter().map(object).collect())
    }
}

fn algorithms(version: &Version) -> Option<Vec<ChecksumAlgorithm>> {
    let sum = version.entry.sum.as_ref()?;
    Some(vec![ChecksumAlgorithm::from(sum.algorithm.clone())])
}

fn kind(version: &Version) -> Option<ChecksumType> {
    Checksum::from(version.entry.sum.as_ref()?).checksum_type
}

fn class(version: &Version) -> String {
    let class = version.entry.attributes.storage_class.clone();
    class.unwrap_or_else(|| ObjectStorageClass::STANDARD.to_owned())
}

/// Returns a page, the owners of its objects, and the header with the region of the bucket.
async fn page(
    store: &Arc<BucketStore>,
    bucket: String,
    wanted: ListQuery,
) -> S3Result<(Page, ListedOwners, HeaderMap)> {
    let read = store.read(move |store, tx| {
        let state = buckets::get(tx, &bucket)?;
        let owners = ListedOwners::read(store, tx, &state)?;
        Ok((walk::page(tx, &bucket, &wanted)?, owners, state.region))
    });
    let (page, owners, region) = read.await?;
    let region = HeaderValue::from_str(&region).map(|region| (REGION, region));
    Ok((page, owners, HeaderMap::from_iter(region)))
}

/// Handles `ListObjects`, the predecessor of `ListObjectsV2`.
pub(super) async fn objects(
    store: &Arc<BucketStore>,
    input: ListObjectsInput,
) -> S3Result<S3Response<ListObjectsOutput>> {
    let wanted = ListQuery {
        prefix: input.prefix.clone().unwrap_or_default(),
        delimiter: input.delimiter.clone(),
        after: input.marker.clone().unwrap_or_default(),
        max_entries: ListQuery::page_size(input.max_keys),
        ..ListQuery::default()
    };
    let max_entries = wanted.max_entries;
    let (page, owners, headers) = page(store, input.bucket.clone(), wanted).await?;
    let encoding = Encoding::new(input.encoding_type)?;
    let delimiter = input.delimiter.filter(|delimiter| !delimiter.is_empty());
    let delimiter = delimiter.map(|delimiter| encoding.of(delimiter));
    let output = ListObjectsOutput {
        name: Some(input.bucket),
        prefix: Some(encoding.of(input.prefix.unwrap_or_default())),
        marker: Some(encoding.of(input.marker.unwrap_or_default())),
        max_keys: Some(max_entries),
        is_truncated: Some(page.next.is_some()),
        // "This element is returned only if you have the delimiter request parameter specified."
        next_marker: page
            .next
            .filter(|_| delimiter.is_some())
            .map(|(key, _)| encoding.of(key)),
        contents: encoding.objects(page.versions, Some(&owners)),
        common_prefixes: encoding.prefixes(page.prefixes),
        delimiter,
        encoding_type: encoding.0,
        request_charged: None,
    };
    Ok(S3Response::with_headers(output, headers))
}

/// Handles `ListObjectsV2`.
pub(super) async fn objects_v2(
    store: &Arc<BucketStore>,
    input: ListObjectsV2Input,
) -> S3Result<S3Response<ListObjectsV2Output>> {
    let after = match &input.continuation_token {
        None => input.start_after.clone().unwrap_or_default(),
        Some(token) => {
            let read = BASE64_URL_SAFE_NO_PAD.decode(token).ok();
            let read = read.and_then(|bytes| String::from_utf8(bytes).ok());
            let incorrect = || {
                s3_error!(
                    InvalidArgument,
                    "The continuation token provided is incorrect"
                )
            };
            read.filter(|key| !key.is_empty()).ok_or_else(incorrect)?
        }
    };
    let wanted = ListQuery {
        prefix: input.prefix.clone().unwrap_or_default(),
        delimiter: input.delimiter.clone(),
        after,
        max_entries: ListQuery::page_size(input.max_keys),
        ..ListQuery::default()
    };
    let max_entries = wanted.max_entries;
    let (page, owners, headers) = page(store, input.bucket.clone(), wanted).await?;
    let encoding = Encoding::new(input.encoding_type)?;
    let owners = (input.fetch_owner == Some(true)).then_some(&owners);
    let output = ListObjectsV2Output {
        name: Some(input.bucket),
        prefix: Some(encoding.of(input.prefix.unwrap_or_default())),
        max_keys: Some(max_entries),
        key_count: i32::try_from(page.versions.len() + page.prefixes.len()).ok(),
        // `StartAfter` is not echoed if the request has a continuation token, because the token
        // takes precedence.
        start_after: input
            .start_after
            .filter(|_| input.continuation_token.is_none())
            .map(|start| encoding.of(start)),
        continuation_token: input.continuation_token,
        is_truncated: Some(page.next.is_some()),
        next_continuation_token: page.next.map(|(key, _)| BASE64_URL_SAFE_NO_PAD.encode(key)),
        contents: encoding.objects(page.versions, owners),
        common_prefixes: encoding.prefixes(page.prefixes),
        delimiter: input
            .delimiter
            .filter(|delimiter| !delimiter.is_empty())
            .map(|delimiter| encoding.of(delimiter)),
        encoding_type: encoding.0,
        request_charged: None,
    };
    Ok(S3Response::with_headers(output, headers))
}

/// Resolves the version id marker of a version listing to its position in the index. If that
/// version has been deleted, the listing continues with the key's newest version, so that no
/// version is skipped.
async fn position(
    store: &Arc<BucketStore>,
    bucket: String,
    key: String,
    marker: String,
) -> S3Result<i64> {
    let invalid = |text: &str| {
        let elements = [
            ("ArgumentName", "version-id-marker"),
            ("ArgumentValue", marker.as_str()),
        ];
        Err(error::with(s3_error!(InvalidArgument, "{text}"), elements))
    };
    if key.is_empty() {
        return invalid("A version-id marker cannot be specified without a key marker.");
    }
    let is_id = marker.len() == 32 && marker.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !is_id && marker != versions::NULL {
        return invalid("Invalid version id specified");
    }
    let found = store.read(move |_, tx| KeyState::read(tx, &bucket, &key)?.find(tx, Some(&marker)));
    Ok(found
        .await?
        .map_or(walk::BEFORE_NEWEST, |version| version.ordinal))
}

/// Lists the versions of objects, and delete markers.
pub(super) async fn all_versions(
    store: &Arc<BucketStore>,
    input: ListObjectVersionsInput,
) -> S3Result<ListObjectVersionsOutput> {
    let after = input.key_marker.clone().unwrap_or_default();
    let marker = input.version_id_marker.clone();
    let after_version = match marker.filter(|marker| !marker.is_empty()) {
        Some(marker) => Some(position(store, input.bucket.clone(), after.clone(), marker).await?),
        None => None,
    };
    let wanted = ListQuery {
        prefix: input.prefix.clone().unwrap_or_default(),
        delimiter: input.delimiter.clone(),
        after,
        after_version,
        max_entries: ListQuery::page_size(input.max_keys),
        has_versions: true,
    };
    let max_entries = wanted.max_entries;
    let (page, owners, _) = page(store, input.bucket.clone(), wanted).await?;
    let encoding = Encoding::new(input.encoding_type)?;
    let (mut versions, mut markers) = (Vec::new(), Vec::new());
    for (version, is_latest) in page.versions {
        let last_modified = Some(timestamp(version.modified));
        let owner = Some(owners.owner(&version.entry.attributes));
        if version.file.is_none() {
            markers.push(DeleteMarkerEntry {
                is_latest: Some(is_latest),
                key: Some(encoding.of(version.key)),
                last_modified,
                owner,
                version_id: Some(version.version),
            });
            continue;
        }
        versions.push(ObjectVersion {
            e_tag: Some(version.etag()),
            is_latest: Some(is_latest),
            last_modified,
            owner,
            size: i64::try_from(version.entry.size).ok(),
            storage_class: Some(class(&version).into()),
            checksum_algorithm: algorithms(&version),
            checksum_type: kind(&version),
            key: Some(encoding.of(version.key)),
            version_id: Some(version.version),
            ..ObjectVersion::default()
        });
    }
    let is_truncated = Some(page.next.is_some());
    let (next_key, next_version) = page.next.unzip();
    Ok(ListObjectVersionsOutput {
        common_prefixes: encoding.prefixes(page.prefixes),
        delete_markers: Some(markers),
        delimiter: input.delimiter.map(|delimiter| encoding.of(delimiter)),
        is_truncated,
        key_marker: Some(encoding.of(input.key_marker.unwrap_or_default())),
        max_keys: Some(max_entries),
        name: Some(input.bucket),
        next_key_marker: next_key.map(|key| encoding.of(key)),
        next_version_id_marker: next_version.flatten(),
        prefix: Some(encoding.of(input.prefix.unwrap_or_default())),
        version_id_marker: Some(input.version_id_marker.unwrap_or_default()),
        versions: Some(versions),
        encoding_type: encoding.0,
        request_charged: None,
    })
}
