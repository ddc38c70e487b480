//! Tests of S3 request targets, and the permissions for them.

use http::Request;

use super::*;
use crate::outside::xml::Element;

fn address(method: &str, path: &str, host: &str) -> (Parts, S3Target) {
    let request = Request::builder().method(method).uri(path).body(());
    let (parts, ()) = request.unwrap().into_parts();
    let address = S3Target::from_request(&parts, host, &["localhost", "hearth.example"]);
    (parts, address.unwrap())
}

#[test]
fn paths_that_a_server_may_read_otherwise_are_rejected() {
    for path in [
        "/b%2Fsecret",
        "/b%2fsecret/k",
        "/b\\secret",
        "//b/secret",
        "/b/%ff",
        "/b?prefix=a&pr%65fix=b",
        "/%2E./b",
    ] {
        let (parts, ()) = Request::get(path).body(()).unwrap().into_parts();
        assert!(S3Target::from_request(&parts, "", &[]).is_err(), "{path}");
    }
    for (host, path) in [("localhost", "/../k"), ("b/secret?x=.localhost", "/k")] {
        let (parts, ()) = Request::get(path).body(()).unwrap().into_parts();
        let address = S3Target::from_request(&parts, host, &["localhost"]);
        assert!(address.is_err(), "{address:?}");
    }
}

#[test]
fn bucket_is_in_the_host_or_in_the_path() {
    for (host, path, bucket, key, passed) in [
        (
            "127.0.0.1:9100",
            "/b/a%20b/c?versionId=1",
            "b",
            "a b/c",
            "/b/a%20b/c?versionId=1",
        ),
        ("[::1]:9100", "/b", "b", "", "/b"),
        ("localhost:9100", "/", "", "", "/"),
        ("b.localhost:9100", "/k", "b", "k", "/b/k"),
        ("b.c.s3.hearth.example", "/", "b.c", "", "/b.c"),
        ("s3.hearth.example", "/b/k", "b", "k", "/b/k"),
        (
            "b.s3.eu-west-1.amazonaws.com",
            "/k?X-Amz-Signature=1&uploads=&X-Amz-Date=2",
            "b",
            "k",
            "/b/k?uploads=",
        ),
        (
            "h",
            "/%62?p%6flicy&prefix=a+b;c",
            "b",
            "",
            "/b?policy&prefix=a%2Bb%3Bc",
        ),
        ("gateway.internal", "/b//k", "b", "/k", "/b//k"),
    ] {
        let (mut parts, mut address) = address("GET", path, host);
        address.canonicalize(&mut parts).unwrap();
        let found = (&*address.bucket, &*address.key, &*parts.uri.to_string());
        assert_eq!(found, (bucket, key, passed), "{host} {path}");
    }
}

#[test]
fn action_follows_from_method_and_subresource() {
    for (method, path, action, resource) in [
        ("GET", "/", "ListAllMyBuckets", "*"),
        ("GET", "/b?list-type=2", "ListBucket", "arn:aws:s3:::b"),
        ("HEAD", "/b", "ListBucket", "arn:aws:s3:::b"),
        ("PUT", "/b", "CreateBucket", "arn:aws:s3:::b"),
        (
            "PUT",
            "/b?versioning",
            "PutBucketVersioning",
            "arn:aws:s3:::b",
        ),
        (
            "DELETE",
            "/b?policy",
            "DeleteBucketPolicy",
            "arn:aws:s3:::b",
        ),
        ("GET", "/b/k", "GetObject", "arn:aws:s3:::b/k"),
        (
            "GET",
            "/b/k?versionId=1",
            "GetObjectVersion",
            "arn:aws:s3:::b/k",
        ),
        ("POST", "/b/k?uploads", "PutObject", "arn:aws:s3:::b/k"),
        (
            "PUT",
            "/b/k?partNumber=1&uploadId=2",
            "PutObject",
            "arn:aws:s3:::b/k",
        ),
        (
            "DELETE",
            "/b/k?uploadId=2",
            "AbortMultipartUpload",
            "arn:aws:s3:::b/k",
        ),
    ] {
        let (parts, address) = address(method, path, "localhost");
        let needed = address.required_permissions(&parts).unwrap();
        assert_eq!(needed[0].action, format!("s3:{action}"), "{method} {path}");
        assert_eq!(needed[0].resource, resource, "{method} {path}");
    }
}

#[test]
fn subresources_have_actions_of_their_own() {
    for (method, path, action, resource) in [
        (
            "GET",
            "/b/k?tagging",
            "GetObjectTagging",
            "arn:aws:s3:::b/k",
        ),
        (
            "DELETE",
            "/b/k?versionId=1&tagging",
            "DeleteObjectVersionTagging",
            "arn:aws:s3:::b/k",
        ),
        (
            "PUT",
            "/b/k?acl&versionId=1",
            "PutObjectVersionAcl",
            "arn:aws:s3:::b/k",
        ),
        (
            "PUT",
            "/b/k?retention&versionId=1",
            "PutObjectRetention",
            "arn:aws:s3:::b/k",
        ),
        ("POST", "/b/k?select", "GetObject", "arn:aws:s3:::b/k"),
        ("PUT", "/b/k?select", "PutObject", "arn:aws:s3:::b/k"),
        ("PUT", "/b/k?restore", "PutObject", "arn:aws:s3:::b/k"),
        ("GET", "/b/k?restore", "GetObject", "arn:aws:s3:::b/k"),
        ("HEAD", "/b/k?tagging", "GetObject", "arn:aws:s3:::b/k"),
        ("DELETE", "/b/k?acl", "DeleteObject", "arn:aws:s3:::b/k"),
        ("DELETE", "/b?location", "DeleteBucket", "arn:aws:s3:::b"),
        ("POST", "/b/k?restore", "RestoreObject", "arn:aws:s3:::b/k"),
        (
            "PUT",
            "/b?notification",
            "PutBucketNotification",
            "arn:aws:s3:::b",
        ),
        ("DELETE", "/b?cors", "PutBucketCORS", "arn:aws:s3:::b"),
    ] {
        let (parts, address) = address(method, path, "localhost");
        let needed = address.required_permissions(&parts).unwrap();
        assert_eq!(needed[0].action, format!("s3:{action}"), "{method} {path}");
        assert_eq!(needed[0].resource, resource, "{method} {path}");
    }
}

/// The server chooses among several subresources, so the caller needs the permission for each.
#[test]
fn no_subresource_hides_another_one() {
    let (parts, address) = address("PUT", "/b?versioning&policy", "localhost");
    let needed = address.required_permissions(&parts).unwrap();
    let actions: Vec<_> = needed.iter().map(|one| one.action.as_str()).collect();
    assert_eq!(actions, ["s3:PutBucketPolicy", "s3:PutBucketVersioning"]);
}

#[test]
fn copying_needs_the_permission_to_read_the_source() {
    for (source, settled, action, object) in [
        ("b/k", "b/k", "GetObject", "b/k"),
        (
            "/b/a%20k?versionId=1+2",
            "b/a%20k?versionId=1%2B2",
            "GetObjectVersion",
            "b/a k",
        ),
        (
            "%2Fb%2Fa+k?.txt",
            "b/a%20k%3F.txt",
            "GetObject",
            "b/a k?.txt",
        ),
        ("http://s3.localhost:9100/b/k", "b/k", "GetObject", "b/k"),
        ("b/http://k", "b/http%3A//k", "GetObject", "b/http://k"),
        ("b/ü", "b/%C3%BC", "GetObject", "b/ü"),
    ] {
        let (mut parts, mut address) = address("PUT", "/b/new", "localhost");
        let value = HeaderValue::from_bytes(source.as_bytes()).unwrap();
        parts.headers.insert(COPY_SOURCE, value);
        address.canonicalize(&mut parts).unwrap();
        assert_eq!(parts.headers[COPY_SOURCE], settled);
        let needed = &address.required_permissions(&parts).unwrap()[1];
        assert_eq!(needed.action, format!("s3:{action}"));
        assert_eq!(needed.resource, format!("arn:aws:s3:::{object}"));
    }
}

#[test]
fn an_ambiguous_copy_source_is_rejected() {
    for sources in [
        &["//b/hide/it"][..],
        &["/%2Fb/hide/it"],
        &["../b/hide/it"],
        &["arn:aws:s3:r:1:accesspoint/a/object/k"],
        &["b"],
        &["b/open", "b/hide/it"],
    ] {
        let (mut parts, mut address) = address("PUT", "/b/new", "localhost");
        for source in sources {
            parts.headers.append(COPY_SOURCE, source.parse().unwrap());
        }
        assert!(address.canonicalize(&mut parts).is_err(), "{sources:?}");
    }
}

#[test]
fn a_header_in_the_query_needs_its_permission() {
    let path = "/b/k?X-Amz-Copy-Source=c%2Fk&x-amz-object-lock-mode=COMPLIANCE";
    let (mut parts, mut address) = address("PUT", path, "localhost");
    address.canonicalize(&mut parts).unwrap();
    let needed = address.required_permissions(&parts).unwrap();
    let actions: Vec<_> = needed.iter().map(|one| one.action.as_str()).collect();
    assert_eq!(
        actions,
        ["s3:PutObject", "s3:PutObjectRetention", "s3:GetObject"]
    );
    assert_eq!(parts.uri, "/b/k");
}

#[test]
fn unknown_operations_are_rejected() {
    for (method, path) in [
        ("POST", "/b"),
        ("GET", "/b?session"),
        ("DELETE", "/b?metadataTable"),
        ("PUT", "/b/k?renameObject"),
        ("PUT", "/b/k?encryption"),
        ("GET", "/b/k?annotation"),
        ("PUT", "/"),
        ("PATCH", "/b/k"),
    ] {
        let (parts, address) = address(method, path, "localhost");
        assert!(
            address.required_permissions(&parts).is_err(),
            "{method} {path}"
        );
    }
}

#[test]
fn each_deleted_object_needs_its_own_permission() {
    let (parts, list) = address("POST", "/b?d%65lete", "localhost");
    assert_eq!(
        list.document(&parts.method),
        Some(PermissionDocument::Deletions)
    );
    let entry = Element::parse(b"<Object><Key>k</Key><VersionId>1</VersionId></Object>").unwrap();
    let needed = &list.needed_to_delete(&parts.headers, &entry).unwrap()[0];
    assert_eq!(needed.action, "s3:DeleteObjectVersion");
    assert_eq!(needed.resource, "arn:aws:s3:::b/k");
}
