//! Finding an object and opening its files: whole, by range and by part.

use std::sync::Arc;

use http::header::{CACHE_CONTROL, ETAG};
use http::{HeaderMap, HeaderValue};
use s3s::dto::{ETagCondition, Range, Timestamp};
use s3s::{S3Error, S3Result, s3_error};

use super::acls::Permission;
use super::customer_keys::{self, CustomerKey};
use super::encryption::FileSecret;
use super::error::{self, RequestError};
use super::files::{FileStore, ObjectReader, PieceStream};
use super::objects::precondition_failed;
use super::parts::SelectedPart;
use super::store::{BucketStore, requester, turn_owner};
use super::versions::{KeyState, Version, timestamp};
use super::{lifecycle, ownership, parts, uploads};
use crate::store::Transaction;

/// The conditions of a request to read an object.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadCondition {
    pub(super) if_match: Option<ETagCondition>,
    pub(super) if_none_match: Option<ETagCondition>,
    pub(super) if_modified_since: Option<Timestamp>,
    pub(super) if_unmodified_since: Option<Timestamp>,
}

impl ReadCondition {
    /// Checks the conditions in the order of RFC 9110, section 13.2.2. "A recipient MUST ignore the
    /// If-Modified-Since header field if" its time is in the future.
    fn check(&self, version: &Version, now: &Timestamp) -> S3Result<()> {
        let (etag, modified) = (version.etag(), timestamp(version.modified));
        let matches = |condition: &ETagCondition| match condition {
            ETagCondition::Any => true,
            ETagCondition::ETag(wanted) => etag.weak_cmp(wanted),
        };
        match (&self.if_match, &self.if_unmodified_since) {
            (Some(condition), _) if !matches(condition) => return Err(precondition_failed()),
            (None, Some(since)) if modified > *since => return Err(precondition_failed()),
            _ => {}
        }
        match (&self.if_none_match, &self.if_modified_since) {
            (Some(condition), _) if matches(condition) => Err(not_modified(version)),
            (None, Some(since)) if modified <= *since && since <= now => Err(not_modified(version)),
            _ => Ok(()),
        }
    }
}

/// Returns status 304 with the headers that a cache needs to refresh its copy (RFC 9110, section 15.4.5).
fn not_modified(version: &Version) -> S3Error {
    let etag = format!("\"{}\"", version.entry.etag);
    let mut headers = HeaderMap::new();
    let raw = version.entry.attributes.raw_headers.headers();
    headers.extend(
        raw.get(CACHE_CONTROL)
            .map(|value| (CACHE_CONTROL, value.clone())),
    );
    for (name, text) in [
        (ETAG, Some(&etag)),
        (
            CACHE_CONTROL,
            version.entry.attributes.cache_control.as_ref(),
        ),
    ] {
        // Harmless: an entity tag is hexadecimal, and the other value came from a header.
        if let Some(Ok(value)) = text.map(|text| HeaderValue::from_bytes(text.as_bytes())) {
            headers.insert(name, value);
        }
    }
    let mut error = s3_error!(NotModified);
    error.set_headers(headers);
    error
}

/// The requested bytes of an object.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum ByteSelection {
    #[default]
    All,
    Range(Range),
    /// The part with a number, as it was uploaded.
    Part(i32),
}

impl ByteSelection {
    pub(super) fn of(range: Option<Range>, part: Option<i32>) -> S3Result<Self> {
        match (range, part) {
            (None, None) => Ok(Self::All),
            (Some(range), None) => Ok(Self::Range(range)),
            (None, Some(part)) => uploads::check_number(part).map(|()| Self::Part(part)),
            (Some(_), Some(_)) => Err(s3_error!(
                InvalidRequest,
                "Cannot specify both Range header and partNumber query parameter"
            )),
        }
    }

    /// Resolves the selection to a byte range of the object. If a part was selected, also returns
    /// its details.
    fn find(
        self,
        tx: &Transaction<'_>,
        bucket: &str,
        version: &Version,
    ) -> Result<(std::ops::Range<u64>, Option<SelectedPart>), RequestError> {
        let size = version.entry.size;
        match self {
            Self::All => Ok((0..size, None)),
            Self::Range(range) => {
                let found = range.check(size).map_err(|_| {
                    let (size, wanted) = (size.to_string(), range.to_header_string());
                    let text = "The requested range is not satisfiable";
                    error::with(
                        s3_error!(InvalidRange, "{text}"),
                        [("ActualObjectSize", &size), ("RangeRequested", &wanted)],
                    )
                });
                Ok((found?, None))
            }
            Self::Part(number) => parts::range(tx, bucket, version, number),
        }
    }
}

/// A request to read an object.
pub(super) struct ObjectRequest {
    pub(super) bucket: String,
    pub(super) key: String,
    pub(super) id: Option<String>,
    pub(super) condition: ReadCondition,
    pub(super) selection: ByteSelection,
    pub(super) customer: Option<CustomerKey>,
}

/// An object that a request found, with the requested part of it.
pub(super) struct OpenedObject<T = ObjectReader> {
    pub(super) version: Version,
    pub(super) version_id: Option<String>,
    pub(super) range: std::ops::Range<u64>,
    pub(super) part: Option<SelectedPart>,
    pub(super) expiration: Option<String>,
    /// The data that was read in the same snapshot as the version.
    pub(super) detail: T,
}

/// An object in the snapshot in which it was found.
pub(super) struct ObjectSnapshot<'a, 'b> {
    pub(super) tx: &'a Transaction<'b>,
    pub(super) bucket: &'a str,
    pub(super) version: &'a Version,
    files: &'a FileStore,
    range: &'a std::ops::Range<u64>,
    secret: Option<&'a FileSecret>,
}

/// Finds an object, and reads a detail of it.
pub(super) async fn find<T, F>(
    store: &Arc<BucketStore>,
    request: ObjectRequest,
    detail: F,
) -> S3Result<OpenedObject<T>>
where
    T: Send + 'static,
    F: Fn(ObjectSnapshot<'_, '_>) -> Result<T, RequestError> + Send + 'static,
{
    let requester = requester();
    let found = store.look_up(move |store, tx| {
        let ObjectRequest {
            bucket,
            key,
            id,
            condition,
            selection,
            customer,
        } = &request;
        let _opening = store.files.contents.opening.read();
        let state = KeyState::read(tx, bucket, key)?;
        let version = state.object(tx, id.as_deref())?;
        let requester = requester.as_ref();
        ownership::check_access(
            store,
            tx,
            requester,
            &state.bucket,
            &version,
            Permission::Read,
        )?;
        let secret = customer_keys::secret_of(version.entry.customer.as_ref(), customer.as_ref())?;
        condition.check(&version, &timestamp(store.now()))?;
        let (range, part) = selection.find(tx, bucket, &version)?;
        let expiration = match id {
            Some(_) => None,
            None => lifecycle::expiration(&state.bucket, key, &version.entry, version.modified)?,
        };
        Ok(OpenedObject {
            detail: detail(ObjectSnapshot {
                tx,
                bucket,
                version: &version,
                files: &store.files,
                range: &range,
                secret: secret.as_ref(),
            })?,
            version_id: state.shown_id(&version.version),
            version,
            range,
            part,
            expiration,
        })
    });
    found.await
}

/// Finds an object and opens its files.
pub(super) async fn open(
    store: &Arc<BucketStore>,
    request: ObjectRequest,
) -> S3Result<OpenedObject> {
    let owner = turn_owner();
    let found = find(store, request, move |object| {
        let all = parts::files(object.tx, object.bucket, object.version)?;
        let files = object.files;
        files.open(object.tx, &all, object.range, object.secret, &owner)
    });
    found.await
}

impl OpenedObject {
    pub(super) fn pieces(self) -> PieceStream {
        self.detail.pieces(self.range)
    }
}
