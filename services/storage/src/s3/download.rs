//! `GetObject` and `HeadObject`: their conditions and ranges, and the headers of an object. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetObject.html>

use std::io;
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::header::{
    ACCEPT_RANGES, CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LANGUAGE,
    CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG, EXPIRES, LAST_MODIFIED,
};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use http_body_util::StreamBody;
use hyper::body::Frame;
use s3s::dto::{ETagCondition, Range, Timestamp, TimestampFormat};
use s3s::{Body, S3Result, s3_error};

use super::call::{S3Call, S3Operation};
use super::customer_keys::{self, CustomerKey, EncryptionInfo};
use super::error::RequestError;
use super::files::ObjectReader;
use super::reading::{self, ByteSelection, ObjectRequest, OpenedObject, ReadCondition};
use super::store::BucketStore;
use super::versions::{Attributes, ObjectEntry};
use super::{archive, metadata};

/// Returns a header's name without parsing it at run time.
macro_rules! amz {
    ($name:literal) => {
        const { HeaderName::from_static(concat!("x-amz-", $name)) }
    };
}

/// The headers of a download.
#[derive(Default)]
struct DownloadHeaders {
    condition: ReadCondition,
    range: Option<Range>,
    wants_checksum: bool,
    customer_algorithm: Option<String>,
    customer_key: Option<String>,
    customer_md5: Option<String>,
}

impl DownloadHeaders {
    /// Invalid dates and ranges are ignored, as RFC 9110 requires.
    fn parse(headers: &HeaderMap) -> S3Result<Self> {
        let mut parsed = Self::default();
        for (name, value) in headers.iter().filter(|(_, value)| !value.is_empty()) {
            let text = || String::from_utf8_lossy(value.as_bytes());
            // Harmless: see above.
            let date = || Timestamp::parse(TimestampFormat::HttpDate, &text()).ok();
            let etag = || {
                let condition = ETagCondition::parse_http_header(value.as_bytes());
                condition.map_err(|_| s3_error!(InvalidArgument, "The header {name} is invalid."))
            };
            match name.as_str() {
                "if-match" => parsed.condition.if_match = Some(etag()?),
                "if-none-match" => parsed.condition.if_none_match = Some(etag()?),
                "if-modified-since" => parsed.condition.if_modified_since = date(),
                "if-unmodified-since" => parsed.condition.if_unmodified_since = date(),
                // Harmless: see above.
                "range" if value != "bytes=-" => parsed.range = Range::parse(&text()).ok(),
                "x-amz-checksum-mode" => parsed.wants_checksum = true,
                "x-amz-server-side-encryption" => {
                    return Err(customer_keys::not_for_downloads(&text()));
                }
                "x-amz-server-side-encryption-customer-algorithm" => {
                    parsed.customer_algorithm = Some(text().into());
                }
                "x-amz-server-side-encryption-customer-key" => {
                    parsed.customer_key = Some(text().into());
                }
                "x-amz-server-side-encryption-customer-key-md5" => {
                    parsed.customer_md5 = Some(text().into());
                }
                _ => {}
            }
        }
        Ok(parsed)
    }
}

/// The headers of a response.
struct ObjectHeaders(HeaderMap);

impl ObjectHeaders {
    fn set(&mut self, name: HeaderName, text: Option<String>) {
        // Harmless: each text came from a header, or is ASCII.
        if let Some(Ok(value)) = text.map(|text| HeaderValue::from_bytes(text.as_bytes())) {
            self.0.insert(name, value);
        }
    }

    /// Adds what the client has set when it wrote the object.
    fn add_attributes(&mut self, own: Attributes) {
        let content_type = own.content_type;
        let content_type = content_type.unwrap_or_else(|| "binary/octet-stream".to_owned());
        self.set(CONTENT_TYPE, Some(content_type));
        self.set(CACHE_CONTROL, own.cache_control);
        self.set(CONTENT_DISPOSITION, own.content_disposition);
        self.set(CONTENT_ENCODING, own.content_encoding);
        self.set(CONTENT_LANGUAGE, own.content_language);
        self.set(EXPIRES, own.expires.and_then(archive::http_date));
        let redirect = own.website_redirect_location;
        self.set(amz!("website-redirect-location"), redirect);
        let class = own.storage_class.filter(|class| class != "STANDARD");
        self.set(amz!("storage-class"), class);
        if !own.tags.is_empty() {
            self.0.insert(amz!("tagging-count"), own.tags.len().into());
        }
        self.0.extend(metadata::headers(&own.metadata));
        if !own.raw_headers.is_empty() {
            self.0.extend(own.raw_headers.headers());
        }
    }

    fn add_entry(&mut self, entry: ObjectEntry, now_ms: i64) {
        self.set(ETAG, Some(["\"", &entry.etag, "\""].concat()));
        self.set(amz!("restore"), archive::restored(&entry, now_ms));

        let encryption = EncryptionInfo::new(entry.customer.as_ref(), &entry.attributes);
        let method = encryption.by_cluster.map(|one| one.as_str().to_owned());
        self.set(amz!("server-side-encryption"), method);
        let (key, algorithm, md5) = (encryption.kms_key, encryption.algorithm, encryption.md5);
        self.set(amz!("server-side-encryption-aws-kms-key-id"), key);
        self.set(amz!("server-side-encryption-customer-algorithm"), algorithm);
        self.set(amz!("server-side-encryption-customer-key-md5"), md5);

        let until = entry.lock.until().and_then(|time| iso_date(&time));
        self.set(amz!("object-lock-retain-until-date"), until);
        self.set(amz!("object-lock-mode"), entry.lock.mode);
        self.set(amz!("object-lock-legal-hold"), entry.lock.hold);
        self.add_attributes(entry.attributes);
    }

    /// Adds the checksum of the requested bytes, if it is known. Its type is that of the object.
    fn add_checksum<T>(&mut self, found: &OpenedObject<T>) {
        let entry = &found.version.entry;
        let Some(whole) = &entry.sum else { return };
        let of_part = found.part.as_ref().and_then(|part| part.sum.as_ref());
        let Some(sum) = of_part.or_else(|| (found.range == (0..entry.size)).then_some(whole))
        else {
            return;
        };
        let name = match sum.algorithm.as_str() {
            "CRC32" => amz!("checksum-crc32"),
            "CRC32C" => amz!("checksum-crc32c"),
            "SHA1" => amz!("checksum-sha1"),
            "SHA256" => amz!("checksum-sha256"),
            _ => amz!("checksum-crc64nvme"),
        };
        self.set(name, Some(sum.value.clone()));
        self.set(amz!("checksum-type"), Some(whole.kind().as_str().into()));
    }

    /// Applies the parameters `response-*`.
    fn replace(&mut self, call: &S3Call) -> S3Result<()> {
        for (parameter, text) in call.parameters() {
            if let (Some(name), Some(text)) = (parameter.strip_prefix("response-"), text) {
                let invalid = || s3_error!(InvalidArgument, "The value of {parameter} is invalid.");
                let name = HeaderName::try_from(name).map_err(|_| invalid())?;
                let value = HeaderValue::from_bytes(text.as_bytes()).map_err(|_| invalid())?;
                self.0.insert(name, value);
            }
        }
        Ok(())
    }
}

fn iso_date(time: &Timestamp) -> Option<String> {
    let mut text = Vec::new();
    // Harmless: the time was parsed from this format.
    time.format(TimestampFormat::DateTime, &mut text).ok()?;
    Some(String::from_utf8_lossy(&text).into_owned())
}

/// The parts of a request that shape its response.
#[derive(Clone, Copy)]
struct ResponseOptions<'a> {
    call: &'a S3Call,
    selection: ByteSelection,
    wants_checksum: bool,
}

/// Returns the head of the response, with the object's detail as its body.
fn describe<T>(
    found: OpenedObject<T>,
    options: ResponseOptions<'_>,
    now_ms: i64,
) -> S3Result<Response<T>> {
    // The capacity includes the headers that every response gets later.
    let mut headers = ObjectHeaders(HeaderMap::with_capacity(16));
    if options.wants_checksum {
        headers.add_checksum(&found);
    }
    let (std::ops::Range { start, end }, size) = (found.range, found.version.entry.size);
    let is_whole = matches!(options.selection, ByteSelection::All) || start == end;
    let range = (!is_whole).then(|| format!("bytes {start}-{}/{size}", end - 1));
    headers.set(CONTENT_RANGE, range);
    headers.0.insert(CONTENT_LENGTH, (end - start).into());
    let bytes = HeaderValue::from_static("bytes");
    headers.0.insert(ACCEPT_RANGES, bytes);
    let parts = found.part.map(|part| part.count.to_string());
    headers.set(amz!("mp-parts-count"), parts);

    let modified = archive::http_date(found.version.modified / 1_000);
    headers.set(LAST_MODIFIED, modified);
    headers.set(amz!("version-id"), found.version_id);
    headers.set(amz!("expiration"), found.expiration);
    headers.add_entry(found.version.entry, now_ms);
    headers.replace(options.call)?;

    let mut response = Response::new(found.detail);
    *response.headers_mut() = headers.0;
    if !is_whole {
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    }
    Ok(response)
}

/// Returns a range of an object as a body. It reads the first piece now, so that an unavailable
/// server or a lost file gives an error instead of a body that is cut off.
async fn content(reader: ObjectReader, range: std::ops::Range<u64>) -> Result<Body, RequestError> {
    let length = range.end - range.start;
    let mut pieces = reader.pieces(range);
    let first = pieces.try_next().await?.unwrap_or_default();
    if first.len() as u64 == length {
        return Ok(Body::from(first));
    }
    let frames = stream::iter([Ok(first)]).chain(pieces).map_ok(Frame::data);
    let frames = frames.map_err(|error| {
        tracing::error!(?error, "the content of an object cannot be read");
        io::Error::from(error)
    });
    Ok(Body::http_body_unsync(StreamBody::new(frames)))
}

pub(super) async fn respond(
    store: &Arc<BucketStore>,
    call: &S3Call,
    headers: &HeaderMap,
) -> S3Result<Response<Body>> {
    let sent = DownloadHeaders::parse(headers)?;
    let (algorithm, key, md5) = (
        sent.customer_algorithm,
        sent.customer_key,
        sent.customer_md5,
    );
    let number = call.parameter("partNumber");
    // Harmless: a number that cannot be parsed gets the error of one that is out of range.
    let number = number.map(|text| text.parse().unwrap_or(0));
    let request = ObjectRequest {
        bucket: call.bucket.clone(),
        key: call.key.clone(),
        id: call.parameter("versionId").map(str::to_owned),
        customer: CustomerKey::from_headers(algorithm, key, md5)?,
        condition: sent.condition,
        selection: ByteSelection::of(sent.range, number)?,
    };
    let options = ResponseOptions {
        call,
        selection: request.selection,
        wants_checksum: sent.wants_checksum,
    };
    if call.operation == S3Operation::HeadObject {
        let found = reading::find(store, request, |_| Ok(())).await?;
        return Ok(describe(found, options, store.now())?.map(|()| Body::empty()));
    }

    let found = reading::open(store, request).await?;
    archive::check(&found.version.entry, store.now())?;
    let range = found.range.clone();
    let (head, reader) = describe(found, options, store.now())?.into_parts();
    Ok(Response::from_parts(head, content(reader, range).await?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_that_is_not_valid_is_no_range() {
        for (range, is_kept) in [
            ("bytes=0-8", true),
            ("bytes=-0", true),
            ("bytes=1-0", false),
            ("bytes=0-1,3-4", false),
            ("bytes=-", false),
            ("0-1", false),
        ] {
            let headers = HeaderMap::from_iter([(http::header::RANGE, range.parse().unwrap())]);
            let parsed = DownloadHeaders::parse(&headers).unwrap();
            assert_eq!(parsed.range.is_some(), is_kept, "{range}");
        }
    }
}
