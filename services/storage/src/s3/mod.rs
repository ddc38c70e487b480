//! S3: buckets and objects in a directory. The crate s3s reads requests and writes responses; the
//! table below names the handler of each operation.
//! - `store` is the index, and `files` has the contents of objects, which `encryption` protects.
//! - `requests` and `responses` have what the crate lacks on the wire, `cors` the request path.
//! - `settings` stores the documents of buckets, and `documents` validates them.
//! - `lifecycle` has the rules by which objects expire, and `expiry` deletes them.
//! - `versions` and `walk` read the index; the other modules are handlers.

mod acls;
mod archive;
mod buckets;
mod completion;
mod configurations;
mod cors;
mod customer_keys;
mod deletions;
mod documents;
mod encryption;
mod error;
mod expiry;
mod files;
mod lifecycle;
mod lists;
mod locks;
mod metadata;
mod objects;
mod parts;
mod reading;
mod requests;
mod responses;
mod settings;
mod store;
mod tags;
mod upload_lists;
mod uploads;
mod versions;
mod walk;

use std::sync::Arc;

use hearth_node::credentials::Vault;
use hearth_node::{NodeEnv, blocking};
use s3s::auth::SimpleAuth;
use s3s::dto::*;
use s3s::service::S3ServiceBuilder;
use s3s::{S3, S3Request, S3Response, S3Result};

pub(crate) use self::cors::S3Frontend;
pub(crate) use self::files::DeferredDeletions;
use self::store::Store;
pub(crate) use self::store::{ALL_FILES, INDEX, OBJECTS};
use crate::{Options, Space, StartError};

/// Opens the buckets of a directory, and returns the service that handles requests for them.
pub(crate) async fn open(
    options: Options,
    space: &Space,
    node_env: &NodeEnv,
) -> Result<S3Frontend, StartError> {
    let (node_env, space) = (node_env.clone(), space.clone());
    let (region, account) = (options.region, options.account.clone());
    let keys = options.sealing_keys;
    let opened = blocking::run(move || {
        let vault = Vault::new(keys.iter().map(|key| key.0.as_str()), "");
        Store::open(&options.dir, space, &node_env, &vault, region, account)
    });
    let opened = opened.await;
    let opened = opened.map_err(|error| StartError::Database(error.to_string()))?;
    let store = Arc::new(opened.map_err(|error| StartError::Database(format!("{error:?}")))?);
    let mut operations = S3ServiceBuilder::new(S3Operations(Arc::clone(&store)));
    operations.set_route(settings::SettingsRoute(Arc::clone(&store)));
    let mut builder = S3ServiceBuilder::new(S3Operations(Arc::clone(&store)));
    let key = (options.access_key_id, options.secret_access_key.0);
    builder.set_auth(SimpleAuth::from_single(key.0, key.1));
    builder.set_route(requests::NormalizingRoute(
        operations.build(),
        Arc::clone(&store),
    ));
    let s3 = builder.build();
    Ok(S3Frontend { s3, store })
}

impl S3Frontend {
    /// Keeps the files of deleted objects until the guard is dropped. Returns `None` if there is
    /// such a guard already.
    pub(crate) fn defer_deletions(&self) -> Option<DeferredDeletions> {
        self.store.files.defer_deletions()
    }
}

/// The implementation of S3's operations on the store.
struct S3Operations(Arc<Store>);

/// The result of a handler: an output, or an output with headers and a status.
trait HandlerOutput<T> {
    fn respond(self) -> S3Response<T>;
}

impl<T> HandlerOutput<T> for T {
    fn respond(self) -> S3Response<T> {
        S3Response::new(self)
    }
}

impl<T> HandlerOutput<T> for S3Response<T> {
    fn respond(self) -> Self {
        self
    }
}

macro_rules! operations {
    ($($operation:ident($Input:ident) -> $Output:ident = $handler:path;)*) => {
        #[async_trait::async_trait]
        impl S3 for S3Operations {
            $(async fn $operation(
                &self,
                request: S3Request<$Input>,
            ) -> S3Result<S3Response<$Output>> {
                $handler(&self.0, request.input).await.map(HandlerOutput::respond)
            })*

            /// The s3s crate does not parse the write preconditions of `CopyObject`, so they are
            /// read from the headers here.
            async fn copy_object(
                &self,
                request: S3Request<CopyObjectInput>,
            ) -> S3Result<S3Response<CopyObjectOutput>> {
                let condition = versions::WriteCondition::of(&request.headers)?;
                let copied = objects::copy(&self.0, request.input, condition).await;
                copied.map(S3Response::new)
            }
        }
    };
}

operations! {
    list_buckets(ListBucketsInput) -> ListBucketsOutput = buckets::list;
    create_bucket(CreateBucketInput) -> CreateBucketOutput = buckets::create;
    head_bucket(HeadBucketInput) -> HeadBucketOutput = buckets::head;
    delete_bucket(DeleteBucketInput) -> DeleteBucketOutput = buckets::delete;
    get_bucket_location(GetBucketLocationInput) -> GetBucketLocationOutput = buckets::location;
    get_bucket_versioning(GetBucketVersioningInput) -> GetBucketVersioningOutput = buckets::get_versioning;
    put_bucket_versioning(PutBucketVersioningInput) -> PutBucketVersioningOutput = buckets::put_versioning;
    get_bucket_acl(GetBucketAclInput) -> GetBucketAclOutput = acls::of_bucket;
    put_bucket_acl(PutBucketAclInput) -> PutBucketAclOutput = acls::put_bucket;
    get_object_acl(GetObjectAclInput) -> GetObjectAclOutput = acls::of_object;
    put_object_acl(PutObjectAclInput) -> PutObjectAclOutput = acls::put_object;
    list_objects(ListObjectsInput) -> ListObjectsOutput = lists::objects;
    list_objects_v2(ListObjectsV2Input) -> ListObjectsV2Output = lists::objects_v2;
    list_object_versions(ListObjectVersionsInput) -> ListObjectVersionsOutput = lists::all_versions;
    put_object(PutObjectInput) -> PutObjectOutput = objects::put;
    get_object(GetObjectInput) -> GetObjectOutput = reading::get;
    head_object(HeadObjectInput) -> HeadObjectOutput = reading::head;
    get_object_attributes(GetObjectAttributesInput) -> GetObjectAttributesOutput = parts::attributes_of;
    restore_object(RestoreObjectInput) -> RestoreObjectOutput = archive::restore;
    get_object_retention(GetObjectRetentionInput) -> GetObjectRetentionOutput = locks::retention;
    put_object_retention(PutObjectRetentionInput) -> PutObjectRetentionOutput = locks::put_retention;
    get_object_legal_hold(GetObjectLegalHoldInput) -> GetObjectLegalHoldOutput = locks::hold;
    put_object_legal_hold(PutObjectLegalHoldInput) -> PutObjectLegalHoldOutput = locks::put_hold;
    delete_object(DeleteObjectInput) -> DeleteObjectOutput = deletions::delete;
    delete_objects(DeleteObjectsInput) -> DeleteObjectsOutput = deletions::delete_several;
    get_object_tagging(GetObjectTaggingInput) -> GetObjectTaggingOutput = tags::get;
    put_object_tagging(PutObjectTaggingInput) -> PutObjectTaggingOutput = tags::put;
    delete_object_tagging(DeleteObjectTaggingInput) -> DeleteObjectTaggingOutput = tags::delete;
    create_multipart_upload(CreateMultipartUploadInput) -> CreateMultipartUploadOutput = uploads::create;
    upload_part(UploadPartInput) -> UploadPartOutput = uploads::put_part;
    upload_part_copy(UploadPartCopyInput) -> UploadPartCopyOutput = uploads::copy_part;
    complete_multipart_upload(CompleteMultipartUploadInput) -> CompleteMultipartUploadOutput = completion::complete;
    abort_multipart_upload(AbortMultipartUploadInput) -> AbortMultipartUploadOutput = uploads::abort;
    list_parts(ListPartsInput) -> ListPartsOutput = upload_lists::of_parts;
    list_multipart_uploads(ListMultipartUploadsInput) -> ListMultipartUploadsOutput = upload_lists::of_uploads;
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use futures::StreamExt as _;
    use hearth_aws_protocol::sigv4::{self, SecretKey, Signer};
    use hearth_node::NodeEnv;
    use hearth_node::credentials::Vault;
    use http::{Extensions, HeaderMap, Method, Uri};
    use s3s::dto::*;
    use s3s::route::S3Route as _;
    use s3s::{Body, S3Request};

    use super::settings::SettingsRoute;
    use super::store::Store;
    use super::walk::{self, ListQuery};
    use super::{buckets, completion, deletions, objects, reading, tags, uploads};
    use crate::space::{MANAGEMENT, Space};

    pub(super) const BUCKET: &str = "bucket";

    fn open(dir: &Path) -> Arc<Store> {
        let (region, account) = ("us-east-1".to_owned(), "000000000000".to_owned());
        let vault = Vault::new(["key"], "");
        let space = Space::with_free_bytes(u64::MAX);
        Arc::new(Store::open(dir, space, &NodeEnv::system(), &vault, region, account).unwrap())
    }

    pub(super) async fn with_bucket(dir: &Path) -> Arc<Store> {
        let store = open(dir);
        let bucket = CreateBucketInput {
            bucket: BUCKET.to_owned(),
            ..CreateBucketInput::default()
        };
        buckets::create(&store, bucket).await.unwrap();
        store
    }

    pub(super) async fn put(
        store: &Arc<Store>,
        key: &str,
        body: &'static str,
    ) -> Result<PutObjectOutput, String> {
        let input = PutObjectInput {
            bucket: BUCKET.to_owned(),
            key: key.to_owned(),
            body: Some(StreamingBlob::from(s3s::Body::from(body.to_owned()))),
            content_md5: body.is_empty().then(|| "wrong".to_owned()),
            ..PutObjectInput::default()
        };
        objects::put(store, input)
            .await
            .map_err(|error| error.code().as_str().to_owned())
    }

    fn get_input(key: &str) -> GetObjectInput {
        GetObjectInput {
            bucket: BUCKET.to_owned(),
            key: key.to_owned(),
            ..GetObjectInput::default()
        }
    }

    async fn read(store: &Arc<Store>, key: &str) -> String {
        text(reading::get(store, get_input(key)).await.unwrap().output).await
    }

    async fn text(output: GetObjectOutput) -> String {
        let (mut body, mut content) = (output.body.unwrap(), Vec::new());
        while let Some(piece) = body.next().await {
            content.extend_from_slice(&piece.unwrap());
        }
        String::from_utf8(content).unwrap()
    }

    pub(super) fn files(dir: &Path) -> usize {
        std::fs::read_dir(dir.join("objects")).unwrap().count()
    }

    #[tokio::test]
    async fn a_page_of_a_list_goes_on_where_the_last_one_ended() {
        let dir = tempfile::tempdir().unwrap();
        let store = with_bucket(dir.path()).await;
        for key in ["a", "b/1", "b/2", "b/3/x", "c", "d/1"] {
            put(&store, key, "x").await.unwrap();
        }
        for (prefix, delimiter, expected) in [
            ("", None, vec!["a", "b/1", "b/2", "b/3/x", "c", "d/1"]),
            ("", Some("/"), vec!["a", "b/", "c", "d/"]),
            ("b/", Some("/"), vec!["b/1", "b/2", "b/3/"]),
            ("b", Some("/"), vec!["b/"]),
            ("none", None, vec![]),
        ] {
            for max in 1..4 {
                let (mut listed, mut after) = (Vec::new(), String::new());
                loop {
                    let wanted = ListQuery {
                        prefix: prefix.to_owned(),
                        delimiter: delimiter.map(str::to_owned),
                        after,
                        max_entries: max,
                        ..ListQuery::default()
                    };
                    let page = store
                        .run(move |_, tx, _| walk::page(tx, BUCKET, &wanted))
                        .await
                        .unwrap();
                    let mut entries = page.prefixes;
                    entries.extend(page.versions.into_iter().map(|(version, _)| version.key));
                    entries.sort();
                    assert!(entries.len() <= usize::try_from(max).unwrap());
                    listed.extend(entries);
                    match page.next {
                        Some((key, _)) => after = key,
                        None => break,
                    }
                }
                assert_eq!(listed, expected, "{prefix:?} {delimiter:?} {max}");
            }
        }
    }

    #[tokio::test]
    async fn files_live_as_long_as_their_objects() {
        let dir = tempfile::tempdir().unwrap();
        let store = with_bucket(dir.path()).await;
        put(&store, "k", "first").await.unwrap();
        put(&store, "k", "second").await.unwrap();
        assert_eq!(
            files(dir.path()),
            1,
            "the file of the replaced object is deleted"
        );
        assert_eq!(put(&store, "k", "").await.unwrap_err(), "BadDigest");
        assert_eq!(
            files(dir.path()),
            1,
            "the file of the refused body is deleted"
        );
        drop(store);

        std::fs::write(dir.path().join("objects/left"), "by a crash").unwrap();
        let store = open(dir.path());
        assert_eq!(files(dir.path()), 1);
        assert_eq!(read(&store, "k").await, "second");
        let object = DeleteObjectInput {
            bucket: BUCKET.to_owned(),
            key: "k".to_owned(),
            ..DeleteObjectInput::default()
        };
        deletions::delete(&store, object).await.unwrap();
        assert_eq!(files(dir.path()), 0);
    }

    #[tokio::test]
    async fn a_body_that_differs_from_its_signed_digest_has_its_own_error() {
        let dir = tempfile::tempdir().unwrap();
        let operations = super::S3Operations(with_bucket(dir.path()).await);
        let mut builder = s3s::service::S3ServiceBuilder::new(operations);
        builder.set_auth(s3s::auth::SimpleAuth::from_single("id", "secret"));
        let request = http::Request::put("/bucket/k")
            .header("host", "localhost")
            .header("content-length", "5")
            .header(sigv4::CONTENT_SHA256, hex::encode(sigv4::digest(b"right")));
        let (mut parts, body) = request.body("wrong".to_owned()).unwrap().into_parts();
        let signer = Signer {
            access_key_id: "id",
            secret: &SecretKey::new("secret"),
            session_token: None,
            region: "us-east-1",
            service: "s3",
        };
        let since = std::time::Duration::from_millis(NodeEnv::system().clock.unix_ms());
        let now = time::OffsetDateTime::UNIX_EPOCH + since;
        sigv4::sign(&mut parts, b"right", signer, now).unwrap();
        let request = http::Request::from_parts(parts, Body::from(body));
        let response = builder.build().call(request).await.unwrap();
        let text = String::from_utf8(response.body().bytes().unwrap().to_vec()).unwrap();
        assert!(text.contains("XAmzContentSHA256Mismatch"), "{text}");
    }

    #[tokio::test]
    async fn files_are_encrypted() {
        let dir = tempfile::tempdir().unwrap();
        let store = with_bucket(dir.path()).await;
        put(&store, "k", "a secret text").await.unwrap();
        let stored = std::fs::read_dir(dir.path().join("objects"))
            .unwrap()
            .next();
        let stored = std::fs::read(stored.unwrap().unwrap().path()).unwrap();
        assert!(!String::from_utf8_lossy(&stored).contains("secret"));
        assert_eq!(read(&store, "k").await, "a secret text");
    }

    #[tokio::test]
    async fn a_large_object_is_written_and_read_in_pieces() {
        let dir = tempfile::tempdir().unwrap();
        let store = with_bucket(dir.path()).await;
        let content = "0123456789".repeat(100_000);
        put(&store, "k", content.clone().leak()).await.unwrap();
        assert!(read(&store, "k").await == content);
    }

    #[tokio::test]
    async fn a_body_of_unknown_length_stops_at_the_quota_also_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let store = with_bucket(dir.path()).await;
        put(&store, "k", "x".repeat(600_000).leak()).await.unwrap();
        drop(store);
        let store = open(dir.path());
        store.space.set_quota(MANAGEMENT, Some(1_000_000));
        let input = || {
            let pieces =
                (0..6).map(|_| Ok::<_, std::io::Error>(bytes::Bytes::from(vec![0; 100_000])));
            PutObjectInput {
                bucket: BUCKET.to_owned(),
                key: "other".to_owned(),
                body: Some(StreamingBlob::wrap(futures::stream::iter(pieces))),
                ..PutObjectInput::default()
            }
        };
        let rejected = objects::put(&store, input()).await.unwrap_err();
        assert_eq!(rejected.code().as_str(), "QuotaExceeded");
        assert_eq!(files(dir.path()), 1);
        let object = DeleteObjectInput {
            bucket: BUCKET.to_owned(),
            key: "k".to_owned(),
            ..DeleteObjectInput::default()
        };
        deletions::delete(&store, object).await.unwrap();
        objects::put(&store, input()).await.unwrap();
    }

    #[tokio::test]
    async fn a_bucket_keeps_its_object_lock() {
        let dir = tempfile::tempdir().unwrap();
        let store = with_bucket(dir.path()).await;
        let request = S3Request {
            input: Body::empty(),
            method: Method::DELETE,
            uri: Uri::from_static("/bucket?object-lock"),
            headers: HeaderMap::new(),
            extensions: Extensions::new(),
            credentials: None,
            region: None,
            service: None,
            trailing_headers: None,
        };
        let rejected = SettingsRoute(store).call(request).await.unwrap_err();
        assert_eq!(rejected.code().as_str(), "MethodNotAllowed");
    }

    /// `CompleteMultipartUpload` is sent without the customer's key, but reading the resulting
    /// object must still require that key.
    #[tokio::test]
    async fn an_upload_with_a_customers_key_becomes_an_object_with_it() {
        let dir = tempfile::tempdir().unwrap();
        let store = with_bucket(dir.path()).await;
        let (bucket, key) = (BUCKET.to_owned(), "k".to_owned());
        let sse_customer_algorithm = Some("AES256".to_owned());
        let sse_customer_key = Some("MTIzNDU2Nzg5MGFiY2RlZjEyMzQ1Njc4OTBhYmNkZWY=".to_owned());
        let sse_customer_key_md5 = Some("JMwgiexXqwuPqIPjYFmIZQ==".to_owned());
        let input = CreateMultipartUploadInput {
            bucket: bucket.clone(),
            key: key.clone(),
            sse_customer_algorithm: sse_customer_algorithm.clone(),
            sse_customer_key: sse_customer_key.clone(),
            sse_customer_key_md5: sse_customer_key_md5.clone(),
            ..CreateMultipartUploadInput::default()
        };
        let upload_id = uploads::create(&store, input).await.unwrap().upload_id;
        let upload_id = upload_id.unwrap();
        let part = UploadPartInput {
            bucket: bucket.clone(),
            key: key.clone(),
            upload_id: upload_id.clone(),
            part_number: 1,
            body: Some(StreamingBlob::from(s3s::Body::from("part".to_owned()))),
            sse_customer_algorithm: sse_customer_algorithm.clone(),
            sse_customer_key: sse_customer_key.clone(),
            sse_customer_key_md5: sse_customer_key_md5.clone(),
            ..UploadPartInput::default()
        };
        let e_tag = uploads::put_part(&store, part).await.unwrap().e_tag;
        let part = CompletedPart {
            e_tag,
            part_number: Some(1),
            ..CompletedPart::default()
        };
        let input = CompleteMultipartUploadInput {
            bucket,
            key,
            upload_id,
            multipart_upload: Some(CompletedMultipartUpload {
                parts: Some(vec![part]),
            }),
            ..CompleteMultipartUploadInput::default()
        };
        completion::complete(&store, input).await.unwrap();
        let rejected = reading::get(&store, get_input("k")).await.unwrap_err();
        assert_eq!(rejected.code().as_str(), "InvalidRequest");
        let input = GetObjectInput {
            sse_customer_algorithm,
            sse_customer_key,
            sse_customer_key_md5,
            part_number: Some(1),
            ..get_input("k")
        };
        let found = reading::get(&store, input).await.unwrap().output;
        assert_eq!(found.parts_count, Some(1));
        assert_eq!(text(found).await, "part");
    }

    #[test]
    fn tags_in_a_header_have_the_form_of_a_query() {
        let read =
            |header| tags::of_header(header).map_err(|error| error.code().as_str().to_owned());
        let expected = [
            ("a b".to_owned(), "c@d".to_owned()),
            ("e".to_owned(), String::new()),
        ];
        assert_eq!(read("a+b=c%40d&e").unwrap(), expected.into());
        for wrong in ["=x", "a=b%26c", "a=1&a=2", "a&b&c&d&e&f&g&h&i&j&k"] {
            assert_eq!(read(wrong).unwrap_err(), "InvalidTag", "{wrong}");
        }
    }
}
