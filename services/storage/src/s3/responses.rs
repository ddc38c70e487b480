//! Adds what the s3s crate omits from responses: the request ids, the error elements that name the
//! affected bucket or key, and the element order that some SDKs need. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/API/ErrorResponses.html>

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use hearth_aws_protocol::xml::{first_text, partial_escape};
use http::header::{CONTENT_LENGTH, HeaderName, SERVER};
use http::{HeaderMap, HeaderValue, Response};
use percent_encoding::percent_decode_str;
use s3s::Body;

use super::call::{S3Call, S3Operation};
use super::error::ELEMENTS;
use super::metadata;

/// The header with the ARN of a bucket.
const BUCKET_ARN: HeaderName = HeaderName::from_static("x-amz-bucket-arn");
const REQUEST_ID: HeaderName = HeaderName::from_static("x-amz-request-id");
const HOST_ID: HeaderName = HeaderName::from_static("x-amz-id-2");
const SPACE: &str = "xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"";
/// The precondition headers in the order in which they are checked, each with the name that errors
/// report for it.
const CONDITIONS: [(&str, &str); 8] = [
    ("if-match", "If-Match"),
    ("if-unmodified-since", "If-Unmodified-Since"),
    ("if-none-match", "If-None-Match"),
    ("if-modified-since", "If-Modified-Since"),
    ("x-amz-copy-source-if-match", "x-amz-copy-source-If-Match"),
    (
        "x-amz-copy-source-if-unmodified-since",
        "x-amz-copy-source-If-Unmodified-Since",
    ),
    (
        "x-amz-copy-source-if-none-match",
        "x-amz-copy-source-If-None-Match",
    ),
    (
        "x-amz-copy-source-if-modified-since",
        "x-amz-copy-source-If-Modified-Since",
    ),
];

/// The details of a request that are needed to complete its response, such as the bucket and key
/// that an error names.
#[derive(Debug)]
pub(super) struct RequestSubject<'a> {
    call: &'a S3Call,
    condition: Option<&'static str>,
}

/// Returns the decoded pairs of [`ELEMENTS`].
fn named_elements(text: &str) -> impl Iterator<Item = (&str, String)> {
    let pairs = text.split('&').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| {
        let value = percent_decode_str(value).decode_utf8_lossy();
        (name, value.into_owned())
    })
}

/// Copies the user metadata from the query of a presigned URL into the request's headers.
pub(super) fn take_headers(call: &S3Call, headers: &mut HeaderMap) {
    for (name, value) in call.parameters() {
        let name = name.to_ascii_lowercase();
        let Some(value) = value
            .as_ref()
            .filter(|_| name.starts_with(metadata::PREFIX))
        else {
            continue;
        };
        let word = HeaderValue::from_str(&metadata::as_word(value));
        if let (Ok(name), Ok(word)) = (HeaderName::try_from(name), word) {
            headers.entry(name).or_insert(word);
        }
    }
}

impl<'a> RequestSubject<'a> {
    pub(super) fn of(call: &'a S3Call, headers: &HeaderMap) -> Self {
        let names = headers.keys().map(HeaderName::as_str);
        let sent = names.filter_map(|name| CONDITIONS.iter().position(|one| one.0 == name));
        let condition = sent.min().map(|first| CONDITIONS[first].1);
        Self { call, condition }
    }

    fn parameter(&self, name: &str) -> String {
        self.call.parameter(name).unwrap_or_default().to_owned()
    }

    /// Returns the elements that an error of this request has besides its message.
    fn elements(&self, code: &str) -> Vec<(&'static str, String)> {
        match code {
            "NoSuchKey" | "NoSuchObjectLockConfiguration" => vec![("Key", self.call.key.clone())],
            "NoSuchConfiguration" => Vec::new(),
            "NoSuchUpload" => vec![("UploadId", self.parameter("uploadId"))],
            "NoSuchVersion" => vec![
                ("Key", self.call.key.clone()),
                ("VersionId", self.parameter("versionId")),
            ],
            "MethodNotAllowed" => vec![
                ("Method", self.call.operation.method().to_string()),
                ("ResourceType", "DeleteMarker".to_owned()),
            ],
            "PreconditionFailed" => {
                let condition = self.condition.iter();
                condition
                    .map(|name| ("Condition", (*name).to_owned()))
                    .collect()
            }
            "NoSuchBucket" | "BucketNotEmpty" | "BucketAlreadyOwnedByYou" => {
                vec![("BucketName", self.call.bucket.clone())]
            }
            _ if code.starts_with("NoSuch") || code.ends_with("NotFoundError") => {
                vec![("BucketName", self.call.bucket.clone())]
            }
            _ => Vec::new(),
        }
    }

    /// Adds to a response the request ids and the other parts that the s3s crate omits.
    pub(super) fn complete(self, response: Response<Body>, id: &str) -> Response<Body> {
        let is_error = response.status().is_client_error() || response.status().is_server_error();
        let id = id.replace('-', "").to_ascii_uppercase();
        let (id, host_id) = (&id[..id.len().min(16)], BASE64_STANDARD.encode(&id));
        let (mut head, mut body) = response.into_parts();
        for (name, value) in [(REQUEST_ID, id), (HOST_ID, &host_id)] {
            // Harmless: the ids are hex and base64.
            if let Ok(value) = HeaderValue::from_str(value) {
                head.headers.insert(name, value);
            }
        }
        head.headers
            .insert(SERVER, HeaderValue::from_static("AmazonS3"));
        let operation = self.call.operation;
        if !is_error
            && matches!(
                operation,
                S3Operation::CreateBucket | S3Operation::HeadBucket
            )
        {
            let arn = HeaderValue::from_str(&format!("arn:aws:s3:::{}", self.call.bucket));
            head.headers.extend(arn.map(|arn| (BUCKET_ARN, arn)));
        }
        if operation.is_download() && !is_error {
            return Response::from_parts(head, body);
        }

        let named = head.headers.remove(ELEMENTS);
        let named = named.as_ref().and_then(|named| named.to_str().ok());
        let document = body.bytes().filter(|document| !document.is_empty());
        if let Some(document) = document {
            let text = String::from_utf8_lossy(&document);
            let text = if is_error {
                self.with_error_details(&text, named.unwrap_or_default(), id, &host_id)
            } else {
                reorder_like_aws(&text)
            };
            head.headers.remove(CONTENT_LENGTH);
            body = Body::from(text);
        }
        Response::from_parts(head, body)
    }

    /// Adds to an XML error document the elements that name the affected resource, and the request
    /// ids.
    fn with_error_details(&self, text: &str, named: &str, id: &str, host_id: &str) -> String {
        let code = first_text(text, "Code");
        let own = self.elements(code.as_deref().unwrap_or("")).into_iter();
        let ids = [("RequestId", id.to_owned()), ("HostId", host_id.to_owned())];
        let added = named_elements(named).chain(own).chain(ids);
        let added = added.map(|(name, value)| {
            let value = partial_escape(value);
            format!("<{name}>{value}</{name}>")
        });
        let added: String = added.collect();
        text.replacen("</Error>", &format!("{added}</Error>"), 1)
    }
}

/// Moves all elements with a name, which are adjacent, to the start or the end of a document.
fn move_elements(text: &str, name: &str, is_to_start: bool) -> Option<String> {
    let (open, close) = (format!("<{name}>"), format!("</{name}>"));
    let (start, end) = (text.find(&open)?, text.rfind(&close)? + close.len());
    let rest = format!("{}{}", &text[..start], &text[end..]);
    let offset = if is_to_start {
        rest.find(SPACE)? + SPACE.len() + 1
    } else {
        rest.rfind("</")?
    };
    Some(format!(
        "{}{}{}",
        &rest[..offset],
        &text[start..end],
        &rest[offset..]
    ))
}

/// Reorders the elements of an XML document as AWS writes them. The AWS SDK for Java needs the
/// owner before the buckets, and the objects after all other members.
fn reorder_like_aws(text: &str) -> String {
    let declared = text
        .strip_prefix("<?xml")
        .and_then(|rest| rest.split_once("?>"));
    let text = match declared {
        Some((declaration, rest)) => format!("<?xml{declaration}?>\n{}", rest.trim_start()),
        None => text.to_owned(),
    };
    let root = text
        .split('<')
        .find(|part| !part.is_empty() && !part.starts_with('?'));
    let root = root.and_then(|root| root.split([' ', '>']).next());
    match root.unwrap_or_default() {
        "ListAllMyBucketsResult" => {
            let mut names = text.split("<Name>");
            let mut all = names.next().unwrap_or_default().to_owned();
            for rest in names {
                let name = rest.split('<').next().unwrap_or_default();
                let arn = format!("<BucketArn>arn:aws:s3:::{name}</BucketArn><Name>{rest}");
                all.push_str(&arn);
            }
            move_elements(&all, "Owner", true).unwrap_or(all)
        }
        "ListBucketResult" => move_elements(&text, "Contents", false).unwrap_or(text),
        "GetObjectAttributesResponse" => text
            .replace("<ETag>\"", "<ETag>")
            .replace("\"</ETag>", "</ETag>"),
        "CopyObjectResult" | "CopyPartResult" => {
            text.replacen("Result>", &format!("Result {SPACE}>"), 1)
        }
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_have_the_order_that_sdks_need() {
        let declaration = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>";
        for (name, members, wanted) in [
            (
                "ListAllMyBucketsResult",
                "<Buckets><Bucket><Name>b</Name></Bucket></Buckets><Owner><ID>1</ID></Owner>",
                "<Owner><ID>1</ID></Owner><Buckets><Bucket><BucketArn>arn:aws:s3:::b</BucketArn>\
                    <Name>b</Name></Bucket></Buckets>",
            ),
            (
                "ListBucketResult",
                "<Contents><Key>1</Key></Contents><Delimiter>/</Delimiter>",
                "<Delimiter>/</Delimiter><Contents><Key>1</Key></Contents>",
            ),
            (
                "GetObjectAttributesResponse",
                "<ETag>\"a\"</ETag>",
                "<ETag>a</ETag>",
            ),
            ("Tagging", "<TagSet/>", "<TagSet/>"),
        ] {
            let document = |members: &str| format!("<{name} {SPACE}>{members}</{name}>");
            let text = format!("{declaration}{}", document(members));
            let wanted = format!("{declaration}\n{}", document(wanted));
            assert_eq!(reorder_like_aws(&text), wanted);
        }
        let copied = reorder_like_aws("<CopyObjectResult><ETag/></CopyObjectResult>");
        assert!(copied.starts_with(&format!("<CopyObjectResult {SPACE}><ETag/>")));
    }
}
