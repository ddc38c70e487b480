//! Determines the change that a request makes, and its event, from the request head alone. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/userguide/notification-how-to-event-types-and-destinations.html>

use http::Method;
use http::request::Parts;

/// A request extension that marks the request that the gateway sends to S3 for an HTML form upload.
#[derive(Clone, Copy, Debug)]
pub struct FormUpload;

pub(crate) const PUT: &str = "ObjectCreated:Put";
pub(crate) const COPY: &str = "ObjectCreated:Copy";
pub(crate) const COMPLETED: &str = "ObjectCreated:CompleteMultipartUpload";
pub(crate) const DELETED: &str = "ObjectRemoved:Delete";
pub(crate) const MARKED: &str = "ObjectRemoved:DeleteMarkerCreated";
pub(crate) const ACL: &str = "ObjectAcl:Put";
pub(crate) const RESTORE: &str = "ObjectRestore:Post";
pub(crate) const RESTORED: &str = "ObjectRestore:Completed";

/// The requests to an object's subresources that cause events: HTTP method, subresource and event
/// name.
const OF_OBJECTS: [(Method, &str, &str); 6] = [
    (Method::PUT, "acl", ACL),
    (Method::PUT, "tagging", "ObjectTagging:Put"),
    (Method::DELETE, "tagging", "ObjectTagging:Delete"),
    (Method::POST, "restore", RESTORE),
    (Method::POST, "uploadId", COMPLETED),
    (Method::DELETE, "versionId", DELETED),
];

/// The query parameters that do not affect which event a request causes.
const PLAIN: [&str; 2] = ["x-id", "versionId"];
/// The prefix of query parameters that stand for headers, as SDKs put them into presigned URLs.
/// They do not affect the event either.
const HEADERS: &str = "x-amz-";

/// The change that a request makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum S3Change {
    /// The request causes this event for one object. For a deletion, the exact event is known only
    /// from the response.
    Object(&'static str),
    /// Several objects are deleted.
    Objects,
    /// The bucket is deleted.
    Bucket,
    /// The policy of the bucket is written or deleted.
    Policy,
}

impl S3Change {
    /// Classifies a request by the change that it makes. Returns `None` if it causes no events and
    /// does not affect the bucket's stored policy or notification configuration.
    pub(crate) fn from_request(head: &Parts, key: &str) -> Option<Self> {
        let method = &head.method;
        let query = head.uri.query().unwrap_or_default();
        let names = query.split('&').filter_map(|pair| pair.split('=').next());
        let names: Vec<&str> = names.filter(|name| !name.is_empty()).collect();
        let is_header = |name: &str| {
            let start = name.get(..HEADERS.len());
            start.is_some_and(|start| start.eq_ignore_ascii_case(HEADERS))
        };
        let is_plain = names
            .iter()
            .all(|name| PLAIN.contains(name) || is_header(name));
        if key.is_empty() {
            return match *method {
                Method::DELETE if is_plain => Some(Self::Bucket),
                Method::PUT | Method::DELETE if names.contains(&"policy") => Some(Self::Policy),
                Method::POST if names.contains(&"delete") => Some(Self::Objects),
                _ => None,
            };
        }
        let is_last = *method == Method::PUT && is_plain
            || *method == Method::POST && names.contains(&"uploadId");
        if is_last && head.extensions.get::<FormUpload>().is_some() {
            return Some(Self::Object("ObjectCreated:Post"));
        }
        let mut known = OF_OBJECTS.iter();
        let known = known.find(|(of, name, _)| of == method && names.contains(name));
        match (known, method) {
            (Some((_, _, event)), _) => Some(Self::Object(event)),
            (None, &Method::PUT) if is_plain => {
                let is_copy = head.headers.contains_key("x-amz-copy-source");
                Some(Self::Object(if is_copy { COPY } else { PUT }))
            }
            (None, &Method::DELETE) if is_plain => Some(Self::Object(DELETED)),
            (None, _) => None,
        }
    }
}

/// Returns the encoded value of a query parameter.
pub(crate) fn parameter<'a>(head: &'a Parts, wanted: &str) -> Option<&'a str> {
    let query = head.uri.query()?;
    let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    pairs.find_map(|(name, value)| (name == wanted).then_some(value))
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    #[test]
    fn the_head_of_a_request_says_what_changes() {
        for (method, path, change) in [
            ("PUT", "/b/k", Some(S3Change::Object(PUT))),
            ("PUT", "/b/k?x-id=PutObject", Some(S3Change::Object(PUT))),
            (
                "PUT",
                "/b/k?X-Amz-Content-Sha256=UNSIGNED-PAYLOAD&x-amz-checksum-crc32=A&x-id=PutObject",
                Some(S3Change::Object(PUT)),
            ),
            ("PUT", "/b/k?partNumber=1&uploadId=2", None),
            ("PUT", "/b/k?retention", None),
            (
                "POST",
                "/b/k?uploadId=2",
                Some(S3Change::Object("ObjectCreated:CompleteMultipartUpload")),
            ),
            ("POST", "/b/k?uploads", None),
            (
                "DELETE",
                "/b/k?versionId=1",
                Some(S3Change::Object(DELETED)),
            ),
            ("DELETE", "/b/k?uploadId=1", None),
            (
                "DELETE",
                "/b/k?tagging&versionId=1",
                Some(S3Change::Object("ObjectTagging:Delete")),
            ),
            ("POST", "/b?delete", Some(S3Change::Objects)),
            ("DELETE", "/b", Some(S3Change::Bucket)),
            ("PUT", "/b?policy", Some(S3Change::Policy)),
            ("DELETE", "/b?policy", Some(S3Change::Policy)),
            ("GET", "/b?policy", None),
            ("PUT", "/b", None),
            ("GET", "/b/k", None),
        ] {
            let request = Request::builder().method(method).uri(path).body(());
            let (head, ()) = request.unwrap().into_parts();
            let key = path.strip_prefix("/b/").unwrap_or_default();
            assert_eq!(
                S3Change::from_request(&head, key),
                change,
                "{method} {path}"
            );
        }
    }
}
