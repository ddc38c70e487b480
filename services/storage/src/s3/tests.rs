//! The tests of S3's handlers, on both engines and with all places of contents.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _};
use hearth_node::config::Secret;
use hearth_node::credentials::Vault;
use hearth_node::{NodeEnv, blocking};
use http::{Request, Response};
use object_store::ObjectStore as _;
use object_store::memory::InMemory;
use s3s::dto::*;
use s3s::{Body, S3Result};

use super::ExportedFile;
use super::call::S3Call;
use super::contents::{ContentOptions, Contents, Place, STORED_CHUNK_BYTES};
use super::error::RequestError;
use super::files::DeclaredDigests;
use super::object_server::ObjectServerOptions;
use super::raw_headers::RawHeaders;
use super::settings;
use super::store::{BucketStore, REQUEST, RequestScope, counted};
use super::versions::ObjectEntry;
use super::walk::{self, ListQuery};
use super::{
    buckets, completion, deletions, download, lists, objects, tags, upload_lists, uploads,
};
use crate::space::MANAGEMENT;
use crate::store::testing::{ACCOUNT, REGION, TestDatabase, on_both_engines};
use crate::store::{Store, StoreError, params, usage};

pub(super) const BUCKET: &str = "bucket";
const MIB: usize = 1 << 20;
const HOUR_MS: u64 = 3_600_000;

on_both_engines!(
    requests_behave_as_on_aws,
    files_in_a_directory_live_as_long_as_their_objects,
    a_body_of_unknown_length_stops_at_the_quota_also_after_a_restart,
    the_parts_of_a_deleted_object_stay_for_its_download,
    small_objects_are_rows_beside_the_files_of_earlier_builds,
    usage_equals_a_recount,
    a_backup_continues_after_a_lost_chunk,
    a_backup_fails_if_many_files_are_lost,
    two_servers_share_the_database,
    two_servers_share_an_object_server,
    an_object_server_that_is_down_is_a_problem,
    objects_stay_readable_while_they_move_to_a_server,
);

fn contents(options: ContentOptions, store: Store) -> Contents {
    Contents::open(options, store, &NodeEnv::system()).unwrap()
}

async fn try_open(contents: Contents) -> Result<BucketStore, RequestError> {
    let vault = Vault::new(["key"], "");
    BucketStore::open(contents, vault, REGION.to_owned(), ACCOUNT.to_owned()).await
}

/// Starts a server whose contents are all in a directory, as with earlier builds.
async fn open(database: &TestDatabase) -> Arc<BucketStore> {
    let place = ContentOptions::Directory(database.dir().join("objects"));
    let store = database.open(&NodeEnv::system()).await;
    let mut contents = contents(place, store);
    contents.inline_max_bytes = None;
    Arc::new(try_open(contents).await.unwrap())
}

async fn small_objects_are_rows_beside_the_files_of_earlier_builds(database: &TestDatabase) {
    let earlier = with_bucket(database).await;
    put(&earlier, "old", "in a file").await.unwrap();
    let place = ContentOptions::Directory(database.dir().join("objects"));
    let contents = contents(place, earlier.database.clone());
    let store = &Arc::new(try_open(contents).await.unwrap());
    let (largest, larger) = (pattern(32 << 10), pattern((32 << 10) + 1));
    let all = [("empty", ""), ("largest", &largest), ("larger", &larger)];
    for (key, content) in all {
        put(store, key, content).await.unwrap();
    }
    let rows = || number(store, "SELECT count(*) FROM s3_chunks");
    assert_eq!((files(database), rows().await), (2, 2));
    for (key, content) in all.into_iter().chain([("old", "in a file")]) {
        assert!(read(store, key).await == content.as_bytes(), "{key}");
        delete(store, key, None).await;
    }
    assert_eq!((files(database), rows().await), (0, 0));
}

async fn create_bucket(store: &Arc<BucketStore>) {
    let bucket = CreateBucketInput {
        bucket: BUCKET.to_owned(),
        ..CreateBucketInput::default()
    };
    buckets::create(store, bucket).await.unwrap();
}

pub(super) async fn with_bucket(database: &TestDatabase) -> Arc<BucketStore> {
    let store = open(database).await;
    create_bucket(&store).await;
    store
}

pub(super) async fn execute(store: &Arc<BucketStore>, sql: &'static str) {
    let done = store.write(move |_, tx, _| Ok(tx.execute(sql, params![])?));
    done.await.unwrap();
}

pub(super) async fn number(store: &Arc<BucketStore>, sql: &'static str) -> i64 {
    let row = store.read(move |_, tx| Ok(tx.first::<(i64,)>(sql, params![])?));
    row.await.unwrap().unwrap().0
}

fn blob(content: &str) -> Option<StreamingBlob> {
    Some(StreamingBlob::from(Body::from(content.to_owned())))
}

fn put_input(key: &str, content: &str) -> PutObjectInput {
    PutObjectInput {
        bucket: BUCKET.to_owned(),
        key: key.to_owned(),
        body: blob(content),
        ..PutObjectInput::default()
    }
}

async fn try_put(
    store: &Arc<BucketStore>,
    input: PutObjectInput,
) -> Result<PutObjectOutput, String> {
    let written = Box::pin(objects::put(store, input, RawHeaders::default())).await;
    written.map_err(|error| error.code().as_str().to_owned())
}

pub(super) async fn put(
    store: &Arc<BucketStore>,
    key: &str,
    content: &str,
) -> Result<PutObjectOutput, String> {
    try_put(store, put_input(key, content)).await
}

async fn delete(store: &Arc<BucketStore>, key: &str, version_id: Option<String>) -> Option<String> {
    let object = DeleteObjectInput {
        bucket: BUCKET.to_owned(),
        key: key.to_owned(),
        version_id,
        ..DeleteObjectInput::default()
    };
    deletions::delete(store, object).await.unwrap().version_id
}

/// Downloads an object. `key` may end with a query.
async fn get(
    store: &Arc<BucketStore>,
    key: &str,
    headers: &[(&'static str, &str)],
) -> S3Result<Response<Body>> {
    let mut request = Request::get(format!("/{BUCKET}/{key}"));
    for &(name, value) in headers {
        request = request.header(name, value);
    }
    let (head, ()) = request.body(()).unwrap().into_parts();
    download::respond(store, &S3Call::of(&head).unwrap(), &head.headers).await
}

async fn read(store: &Arc<BucketStore>, key: &str) -> Vec<u8> {
    body(get(store, key, &[]).await.unwrap()).await
}

async fn body(response: Response<Body>) -> Vec<u8> {
    let (mut body, mut content) = (response.into_body(), Vec::new());
    while let Some(piece) = body.next().await {
        content.extend_from_slice(&piece.unwrap());
    }
    content
}

pub(super) fn files(database: &TestDatabase) -> usize {
    std::fs::read_dir(database.dir().join("objects"))
        .unwrap()
        .count()
}

/// Returns a text whose chunks all differ.
fn pattern(size: usize) -> String {
    "0123456789abcdefghijklm".repeat(size / 23 + 1)[..size].to_owned()
}

pub(super) async fn create_upload(store: &Arc<BucketStore>, key: &str) -> String {
    let input = CreateMultipartUploadInput {
        bucket: BUCKET.to_owned(),
        key: key.to_owned(),
        ..CreateMultipartUploadInput::default()
    };
    uploads::create(store, input, RawHeaders::default())
        .await
        .unwrap()
        .upload_id
        .unwrap()
}

async fn put_part(store: &Arc<BucketStore>, key: &str, id: &str, number: i32, content: &str) {
    let part = UploadPartInput {
        bucket: BUCKET.to_owned(),
        key: key.to_owned(),
        upload_id: id.to_owned(),
        part_number: number,
        body: blob(content),
        ..UploadPartInput::default()
    };
    Box::pin(uploads::put_part(store, part)).await.unwrap();
}

/// Completes an upload with its first `count` parts.
async fn complete(store: &Arc<BucketStore>, key: &str, id: &str, count: i32) {
    let part = |number| CompletedPart {
        part_number: Some(number),
        ..CompletedPart::default()
    };
    let input = CompleteMultipartUploadInput {
        bucket: BUCKET.to_owned(),
        key: key.to_owned(),
        upload_id: id.to_owned(),
        multipart_upload: Some(CompletedMultipartUpload {
            parts: Some((1..=count).map(part).collect()),
        }),
        ..CompleteMultipartUploadInput::default()
    };
    Box::pin(completion::complete(store, input)).await.unwrap();
}

/// The names and bytes of the files that a backup gets, and the objects that it reports as damaged.
type Export = (Vec<(String, Vec<u8>)>, Vec<String>);

async fn try_export(contents: &Contents, known: HashSet<String>) -> Result<Export, RequestError> {
    let contents = contents.clone();
    let exported = blocking::run(move || {
        let (mut files, mut damaged) = (Vec::new(), Vec::new());
        let done = contents.store.export(|tx| {
            let done = contents.export(tx, &known, &mut |name, file| {
                match file {
                    ExportedFile::Contents { size, bytes } => {
                        let mut copy = Vec::new();
                        assert_eq!(std::io::copy(bytes, &mut copy)?, size);
                        files.push((name.to_owned(), copy));
                    }
                    ExportedFile::Unchanged => assert!(known.contains(name)),
                    ExportedFile::Damaged { object } => damaged.push(object.to_owned()),
                }
                Ok(())
            });
            done.map_err(RequestError::from)
        });
        done.map(|()| (files, damaged))
    });
    exported.await.unwrap()
}

async fn export(contents: &Contents) -> Vec<(String, Vec<u8>)> {
    let (files, damaged) = try_export(contents, HashSet::new()).await.unwrap();
    assert_eq!(damaged, [""; 0]);
    files
}

async fn a_backup_continues_after_a_lost_chunk(database: &TestDatabase) {
    let opened = database.open(&NodeEnv::system()).await;
    let store = &Arc::new(
        try_open(contents(ContentOptions::Database, opened))
            .await
            .unwrap(),
    );
    create_bucket(store).await;
    put(store, "a", &pattern(3 * MIB)).await.unwrap();
    put(store, "b", "intact").await.unwrap();
    let mut expected = export(&store.files.contents).await;

    execute(store, "DELETE FROM s3_chunks WHERE number = 1").await;
    let chunk = usize::try_from(STORED_CHUNK_BYTES).unwrap();
    expected[0].1[chunk..2 * chunk].fill(0);
    let (files, damaged) = try_export(&store.files.contents, HashSet::new())
        .await
        .unwrap();
    assert!(files == expected);
    assert_eq!(damaged, ["s3://bucket/a"]);

    // A file that the client has is not read.
    let known = HashSet::from([expected.remove(0).0]);
    assert!(try_export(&store.files.contents, known).await.unwrap() == (expected, Vec::new()));
}

/// Overwrites the header of the page that has some bytes, in the files below a directory.
fn damage_page(dir: &Path, bytes: &[u8], page_bytes: usize) {
    for path in std::fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
    {
        if path.is_dir() {
            damage_page(&path, bytes, page_bytes);
            continue;
        }
        let mut file = std::fs::read(&path).unwrap();
        let has_bytes = |page: &&mut [u8]| page.windows(bytes.len()).any(|window| window == bytes);
        if let Some(page) = file
            .get_mut(..)
            .filter(|all| all.len() > 2 * MIB)
            .and_then(|all| all.chunks_mut(page_bytes).find(has_bytes))
        {
            page[..24].fill(0x7f);
            std::fs::write(&path, file).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_continues_after_a_damaged_page_of_postgres() {
    let (mut database, node_env) = (TestDatabase::postgres(), NodeEnv::system());
    let opened = contents(ContentOptions::Database, database.open(&node_env).await);
    let store = &Arc::new(try_open(opened).await.unwrap());
    create_bucket(store).await;
    for (key, size) in [("a", 3 * MIB), ("b", MIB / 2), ("c", 9)] {
        put(store, key, &pattern(size)).await.unwrap();
    }
    let mut expected = export(&store.files.contents).await;

    database.psql("CHECKPOINT");
    database.stop();
    let chunk = usize::try_from(STORED_CHUNK_BYTES).unwrap();
    for (file, lost) in [(0, chunk..2 * chunk), (1, 0..expected[1].1.len())] {
        let lost = &mut expected[file].1[lost];
        damage_page(
            &database.dir().join("pg/base"),
            &lost[200_000..][..16],
            8_192,
        );
        lost.fill(0);
    }
    database.start();

    let reopened = contents(ContentOptions::Database, database.open(&node_env).await);
    let (files, damaged) = try_export(&reopened, HashSet::new()).await.unwrap();
    assert_eq!(damaged, ["s3://bucket/a", "s3://bucket/b"]);
    assert!(files == expected);
}

async fn a_backup_fails_if_many_files_are_lost(database: &TestDatabase) {
    let store = &with_bucket(database).await;
    for key in 0..101 {
        put(store, &key.to_string(), "content").await.unwrap();
    }
    let names = export(&store.files.contents).await.into_iter();
    let mut paths = names.map(|(name, _)| database.dir().join("objects").join(name));
    std::fs::write(paths.next().unwrap(), "short").unwrap();
    for path in paths.by_ref().take(99) {
        std::fs::remove_file(path).unwrap();
    }
    let (files, damaged) = try_export(&store.files.contents, HashSet::new())
        .await
        .unwrap();
    assert_eq!((files.len(), damaged.len()), (101, 100));

    std::fs::remove_file(paths.next().unwrap()).unwrap();
    let error = try_export(&store.files.contents, HashSet::new())
        .await
        .unwrap_err();
    assert!(
        std::io::Error::from(error)
            .to_string()
            .contains("more than 100")
    );
}

async fn requests_behave_as_on_aws(database: &TestDatabase) {
    let store = &with_bucket(database).await;
    Box::pin(pages_continue_where_the_last_one_ended(store)).await;
    Box::pin(uploads_are_listed_in_pages(store)).await;
    Box::pin(an_upload_with_a_customers_key_becomes_an_object_with_it(
        store,
    ))
    .await;
    Box::pin(listings_follow_the_newest_version(store)).await;
}

async fn pages_continue_where_the_last_one_ended(store: &Arc<BucketStore>) {
    for key in ["a", "b/1", "b/2", "b/3/x", "c", "d/1"] {
        put(store, key, "x").await.unwrap();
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
                    .read(move |_, tx| walk::page(tx, BUCKET, &wanted))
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

async fn uploads_are_listed_in_pages(store: &Arc<BucketStore>) {
    for key in ["u/a", "u/a", "u/b/1", "u/b/2", "v"] {
        create_upload(store, key).await;
    }
    let input = |max| ListMultipartUploadsInput {
        bucket: BUCKET.to_owned(),
        prefix: Some("u/".to_owned()),
        delimiter: Some("/".to_owned()),
        max_uploads: Some(max),
        ..ListMultipartUploadsInput::default()
    };
    let first = upload_lists::of_uploads(store, input(1)).await.unwrap();
    assert_eq!(first.is_truncated, Some(true));
    let rest = ListMultipartUploadsInput {
        key_marker: first.next_key_marker,
        upload_id_marker: first.next_upload_id_marker,
        ..input(2)
    };
    let rest = upload_lists::of_uploads(store, rest).await.unwrap();
    assert_eq!(rest.is_truncated, Some(false));
    assert_eq!(
        (
            rest.uploads.unwrap().len(),
            rest.common_prefixes.unwrap().len()
        ),
        (1, 1)
    );
}

async fn listings_follow_the_newest_version(store: &Arc<BucketStore>) {
    let key = "w/\0";
    let sizes = async || {
        let input = ListObjectsV2Input {
            bucket: BUCKET.to_owned(),
            prefix: Some("w/".to_owned()),
            ..ListObjectsV2Input::default()
        };
        let listed = lists::objects_v2(store, input)
            .await
            .unwrap()
            .output
            .contents;
        let listed = listed.unwrap().into_iter();
        listed
            .filter_map(|object| object.size)
            .collect::<Vec<i64>>()
    };
    put(store, key, "1").await.unwrap();
    execute(store, "UPDATE s3_buckets SET versioning = 'Enabled'").await;
    let second = put(store, key, "22").await.unwrap().version_id;
    assert_eq!(sizes().await, [2]);
    let marker = delete(store, key, None).await;
    assert!(sizes().await.is_empty());
    let rest = ListObjectVersionsInput {
        bucket: BUCKET.to_owned(),
        key_marker: Some(key.to_owned()),
        version_id_marker: marker.clone(),
        ..ListObjectVersionsInput::default()
    };
    let rest = lists::all_versions(store, rest)
        .await
        .unwrap()
        .versions
        .unwrap();
    let rest: Vec<_> = rest.iter().map(|one| (one.size, one.is_latest)).collect();
    assert_eq!(rest, [(Some(2), Some(false)), (Some(1), Some(false))]);
    delete(store, key, marker).await;
    assert_eq!(sizes().await, [2]);
    execute(store, "UPDATE s3_buckets SET versioning = 'Suspended'").await;
    put(store, key, "333").await.unwrap();
    assert_eq!(sizes().await, [3]);
    delete(store, key, second).await;
    assert_eq!(sizes().await, [3]);
    delete(store, key, Some("null".to_owned())).await;
    assert!(sizes().await.is_empty(), "the first version was replaced");
}

async fn files_in_a_directory_live_as_long_as_their_objects(database: &TestDatabase) {
    let store = with_bucket(database).await;
    let content = "a secret text".repeat(80_000);
    put(&store, "k", "first").await.unwrap();
    put(&store, "k", &content).await.unwrap();
    assert_eq!(files(database), 1, "the replaced file is deleted");
    let wrong = PutObjectInput {
        content_md5: Some("AAAAAAAAAAAAAAAAAAAAAA==".to_owned()),
        ..put_input("k", "")
    };
    assert_eq!(try_put(&store, wrong).await.unwrap_err(), "BadDigest");
    assert_eq!(files(database), 1, "the rejected file is deleted");
    let (name, _) = export(&store.files.contents).await.remove(0);
    let stored = std::fs::read(database.dir().join("objects").join(name)).unwrap();
    assert!(!String::from_utf8_lossy(&stored).contains("secret"));
    drop(store);

    std::fs::write(database.dir().join("objects/left"), "by a crash").unwrap();
    let store = open(database).await;
    assert_eq!(files(database), 1);
    assert!(read(&store, "k").await == content.as_bytes());
    let held = store.files.contents.clone();
    let guard = blocking::run(move || held.retain()).await.unwrap().unwrap();
    put(&store, "k", "third").await.unwrap();
    assert_eq!(files(database), 2, "a backup keeps the replaced file");
    blocking::run(move || drop(guard)).await.unwrap();
    delete(&store, "k", None).await;
    assert_eq!(files(database), 0);

    let elsewhere = contents(ContentOptions::Database, store.database.clone());
    let rejected = try_open(elsewhere).await.unwrap_err();
    assert!(matches!(
        rejected,
        RequestError::Store(StoreError::Unusable(_))
    ));
}

async fn a_body_of_unknown_length_stops_at_the_quota_also_after_a_restart(database: &TestDatabase) {
    let store = with_bucket(database).await;
    put(&store, "k", &"x".repeat(600_000)).await.unwrap();
    drop(store);
    let store = open(database).await;
    store.space.set_quota(MANAGEMENT, Some(1_000_000));
    let input = || {
        let pieces = (0..6).map(|_| Ok::<_, std::io::Error>(bytes::Bytes::from(vec![0; 100_000])));
        PutObjectInput {
            bucket: BUCKET.to_owned(),
            key: "other".to_owned(),
            body: Some(StreamingBlob::wrap(futures::stream::iter(pieces))),
            ..PutObjectInput::default()
        }
    };
    let rejected = objects::put(&store, input(), RawHeaders::default())
        .await
        .unwrap_err();
    assert_eq!(rejected.code().as_str(), "QuotaExceeded");
    assert_eq!(files(database), 1);
    delete(&store, "k", None).await;
    objects::put(&store, input(), RawHeaders::default())
        .await
        .unwrap();
}

/// Checks the counters of the bucket against its rows.
async fn check_usage(store: &Arc<BucketStore>, owner: &str) {
    let found = store.read(|_, tx| {
        let sql = "SELECT 256 + length(document) FROM s3_settings WHERE bucket != ''
            UNION ALL SELECT 256 + 2 * length(key) + length(attributes) FROM s3_uploads
            UNION ALL SELECT 256 + 4096 + size FROM s3_parts";
        let rows = tx.query::<(i64,)>(sql, params![])?;
        let mut bytes = 256 + rows.iter().map(|row| row.0).sum::<i64>();
        let sql = "SELECT key, file, entry FROM s3_versions";
        let versions = tx.query::<(String, Option<String>, String)>(sql, params![])?;
        for (key, file, entry) in &versions {
            let size = serde_json::from_str::<ObjectEntry>(entry)?.size;
            bytes += counted(256 + 2 * key.len() + entry.len());
            bytes += file.as_ref().map_or(0, |_| counted(4_096 + size));
        }
        let amount = usage::of(tx, &buckets::get(tx, BUCKET)?.resource())?;
        assert_eq!(
            (amount.items, amount.bytes),
            (counted(versions.len()), bytes)
        );
        Ok(bytes.unsigned_abs())
    });
    let bytes = found.await.unwrap();
    store.database.refresh_usage().await.unwrap();
    let all: Vec<_> = store.space.usage().into_iter().collect();
    assert_eq!(all, [(owner.to_owned(), bytes)]);
}

async fn change_objects(store: &Arc<BucketStore>) {
    for (key, content) in [("a", "1"), ("a", "22"), ("b", "1"), ("ä", "")] {
        put(store, key, content).await.unwrap();
    }
    let tag = Tag {
        key: Some("colour".to_owned()),
        value: Some("grün".to_owned()),
    };
    let mut tagging = PutObjectTaggingInput::builder();
    tagging
        .set_bucket(BUCKET.to_owned())
        .set_key("a".to_owned());
    tagging.set_tagging(Tagging { tag_set: vec![tag] });
    tags::put(store, tagging.build().unwrap()).await.unwrap();
    delete(store, "b", None).await;
    let (done, open) = (
        create_upload(store, "a").await,
        create_upload(store, "c").await,
    );
    for (key, id, number) in [
        ("a", &done, 1),
        ("a", &done, 1),
        ("a", &done, 2),
        ("c", &open, 1),
    ] {
        put_part(store, key, id, number, "part").await;
    }
    complete(store, "a", &done, 1).await;
    let aborted = AbortMultipartUploadInput {
        bucket: BUCKET.to_owned(),
        key: "d".to_owned(),
        upload_id: create_upload(store, "d").await,
        ..AbortMultipartUploadInput::default()
    };
    put_part(store, "d", &aborted.upload_id, 1, "part").await;
    uploads::abort(store, aborted).await.unwrap();
    let changed = store.write(|_, tx, _| {
        let bucket = buckets::lock(tx, BUCKET)?;
        settings::write(tx, &bucket, "policy", b"a document")?;
        settings::delete(tx, &bucket, "ownershipControls")
    });
    changed.await.unwrap();
}

async fn usage_equals_a_recount(database: &TestDatabase) {
    let store = &with_bucket(database).await;
    for state in [
        "UPDATE s3_buckets SET versioning = NULL",
        "UPDATE s3_buckets SET versioning = 'Enabled'",
        "UPDATE s3_buckets SET versioning = 'Suspended'",
    ] {
        execute(store, state).await;
        Box::pin(change_objects(store)).await;
        check_usage(store, MANAGEMENT).await;
    }
    let scope = RequestScope {
        owner: Some("red".to_owned()),
        requester: None,
    };
    let moved = REQUEST.scope(scope, put(store, "e", "1"));
    moved.await.unwrap();
    check_usage(store, "red").await;

    let sql = "SELECT key, version FROM s3_versions";
    let all = store.read(move |_, tx| Ok(tx.query::<(String, String)>(sql, params![])?));
    let object = |(key, version)| ObjectIdentifier {
        key,
        version_id: Some(version),
        ..ObjectIdentifier::default()
    };
    let mut input = DeleteObjectsInput::builder();
    input.set_bucket(BUCKET.to_owned()).set_delete(Delete {
        objects: all.await.unwrap().into_iter().map(object).collect(),
        quiet: None,
    });
    deletions::delete_several(store, input.build().unwrap())
        .await
        .unwrap();
    check_usage(store, "red").await;
    let bucket = DeleteBucketInput {
        bucket: BUCKET.to_owned(),
        ..DeleteBucketInput::default()
    };
    buckets::delete(store, bucket).await.unwrap();
    store.database.refresh_usage().await.unwrap();
    assert!(store.space.usage().is_empty());
    assert_eq!(files(database), 0);
}

async fn two_servers_share_the_database(database: &TestDatabase) {
    Box::pin(two_servers_share(database, Place::Database)).await;
}

async fn two_servers_share_an_object_server(database: &TestDatabase) {
    let place = Place::Server(Arc::new(InMemory::new()));
    Box::pin(two_servers_share(database, place)).await;
}

async fn an_object_server_that_is_down_is_a_problem(database: &TestDatabase) {
    let options = ObjectServerOptions {
        url: "http://127.0.0.1:1".to_owned(),
        bucket: BUCKET.to_owned(),
        access_key_id: "key".to_owned(),
        secret_access_key: Secret("secret".to_owned()),
        ..ObjectServerOptions::default()
    };
    let store = database.open(&NodeEnv::system()).await;
    let mut contents = contents(ContentOptions::Server(options), store);
    assert!(contents.server_problem().await.is_some());
    contents.place = Place::Server(Arc::new(InMemory::new()));
    assert_eq!(contents.server_problem().await, None);
}

async fn objects_stay_readable_while_they_move_to_a_server(database: &TestDatabase) {
    let store = database.open(&NodeEnv::system()).await;
    let place = Place::Server(Arc::new(InMemory::new()));
    let with_server = async || {
        let mut contents = contents(ContentOptions::Database, database.second(&store).await);
        (contents.place, contents.inline_max_bytes) = (place.clone(), None);
        contents.description = "a server".into();
        Arc::new(try_open(contents).await.unwrap())
    };
    let earlier = &start_shared(store.clone(), Place::Database).await;
    let (one, other) = (&with_server().await, &with_server().await);
    let sizes = [0, 10, 2 * MIB + 1];
    let check = async |reader| {
        for (writer, size) in (0..2).flat_map(|writer| sizes.map(|size| (writer, size))) {
            let found = read(reader, &format!("{writer}-{size}")).await;
            assert!(found == pattern(size).as_bytes(), "{writer}-{size}");
        }
    };
    create_bucket(earlier).await;
    for (number, writer) in [earlier, one].into_iter().enumerate() {
        for size in sizes {
            let key = format!("{number}-{size}");
            put(writer, &key, &pattern(size)).await.unwrap();
        }
    }
    put(earlier, "deleted", &pattern(2 * MIB)).await.unwrap();
    delete(one, "deleted", None).await;
    one.files.contents.relocate().await.unwrap();
    assert_eq!(chunks_after(one, 0).await, 0, "the move has not started");
    Box::pin(check(earlier)).await;
    let before = export(&earlier.files.contents).await;

    // `other` does not notice the move.
    one.files.contents.start_move().await.unwrap();
    let moving = one.files.contents.relocate();
    let (moved, (), ()) = tokio::join!(moving, Box::pin(check(one)), Box::pin(check(other)));
    moved.unwrap();
    assert_eq!(chunks_after(one, 1).await, 10);
    assert_eq!(number(one, "SELECT count(*) FROM s3_chunks").await, 0);
    Box::pin(check(other)).await;
    assert!(export(&other.files.contents).await == before);

    put(other, "late", "in the database").await.unwrap();
    assert_eq!(read(one, "late").await, b"in the database");
    one.files.contents.relocate().await.unwrap();
    assert_eq!(chunks_after(one, 1).await, 11);
    let stale = try_open(contents(ContentOptions::Database, store.clone())).await;
    assert!(stale.is_err_and(|error| error.to_string().contains("are in a server")));
}

async fn start_shared(store: Store, place: Place) -> Arc<BucketStore> {
    let mut shared = contents(ContentOptions::Database, store);
    if matches!(place, Place::Server(_)) {
        shared.inline_max_bytes = None;
    }
    shared.place = place;
    Arc::new(try_open(shared).await.unwrap())
}

/// Returns the number of stored chunks after a collection at some hours from now.
async fn chunks_after(store: &Arc<BucketStore>, hours: u64) -> i64 {
    let contents = &store.files.contents;
    let later = store.node_env.clock.unix_ms() + hours * HOUR_MS;
    contents.collect(later).await.unwrap();
    let Place::Server(server) = &contents.place else {
        return number(store, "SELECT count(*) FROM s3_chunks").await;
    };
    counted(
        server
            .list(None)
            .try_collect::<Vec<_>>()
            .await
            .unwrap()
            .len(),
    )
}

async fn two_servers_share(database: &TestDatabase, place: Place) {
    let store = database.open(&NodeEnv::system()).await;
    let other = &start_shared(database.second(&store).await, place.clone()).await;
    let one = &start_shared(store, place).await;
    create_bucket(one).await;
    Box::pin(conditional_puts_have_one_winner(one, other)).await;
    Box::pin(a_download_survives_an_overwrite(one, other)).await;
    Box::pin(a_collected_draft_is_not_committed(one, other)).await;
    Box::pin(parts_become_an_object_and_are_backed_up(one, other)).await;
    Box::pin(stalled_downloads_block_no_other_request(one)).await;
    Box::pin(a_lost_file_gives_an_error_before_the_body(one)).await;
}

async fn conditional_puts_have_one_winner(one: &Arc<BucketStore>, other: &Arc<BucketStore>) {
    let puts = (0..8)
        .zip([one, other].into_iter().cycle())
        .map(|(number, store)| {
            let input = PutObjectInput {
                if_none_match: Some(ETagCondition::Any),
                ..put_input("k", &format!("{number}"))
            };
            try_put(store, input)
        });
    let results = futures::future::join_all(puts).await;
    let errors: Vec<_> = results
        .iter()
        .filter_map(|one| one.as_ref().err())
        .collect();
    assert_eq!(errors, ["PreconditionFailed"; 7]);
    let winner = results.iter().position(Result::is_ok).unwrap();
    assert_eq!(read(other, "k").await, winner.to_string().as_bytes());
    assert_eq!(chunks_after(one, 1).await, 1);
}

async fn a_download_survives_an_overwrite(one: &Arc<BucketStore>, other: &Arc<BucketStore>) {
    let content = pattern(2 * MIB + 5);
    put(one, "k", &content).await.unwrap();
    let download = get(one, "k", &[]).await.unwrap();
    put(other, "k", "new").await.unwrap();
    let due = one.node_env.clock.unix_ms() + 2 * HOUR_MS;
    one.files.contents.keep_alive(due).await.unwrap();
    assert_eq!(chunks_after(other, 1).await, 4);
    assert!(body(download).await == content.as_bytes());
    execute(
        one,
        "INSERT INTO s3_holds VALUES ('crashed', 99999999999999)",
    )
    .await;
    assert_eq!(chunks_after(other, 3).await, 4, "a backup is running");
    execute(one, "UPDATE s3_holds SET due = 1").await;
    assert_eq!(chunks_after(other, 3).await, 1);
    assert_eq!(read(one, "k").await, b"new");
}

async fn a_collected_draft_is_not_committed(one: &Arc<BucketStore>, other: &Arc<BucketStore>) {
    let (reservation, content) = (one.space.reserve(MANAGEMENT), blob(&pattern(MIB + 1)));
    let declared = DeclaredDigests::default();
    let written = one
        .files
        .write(reservation, content.unwrap(), declared, None);
    let file = written.await.unwrap().file;
    assert_eq!(chunks_after(other, 0).await, 3);
    assert_eq!(chunks_after(other, 1).await, 1);
    let rejected = one.commit(Some(file), |_, _, _| Ok(())).await.unwrap_err();
    assert_eq!(rejected.code().as_str(), "ServiceUnavailable");
}

async fn parts_become_an_object_and_are_backed_up(
    one: &Arc<BucketStore>,
    other: &Arc<BucketStore>,
) {
    for size in [0, MIB] {
        put(one, "k", &pattern(size)).await.unwrap();
        assert!(read(other, "k").await == pattern(size).as_bytes(), "{size}");
    }
    let (id, content) = (create_upload(one, "k").await, pattern(5 * MIB + 10));
    put_part(one, "k", &id, 1, &content[..5 * MIB + 1]).await;
    put_part(other, "k", &id, 2, &content[5 * MIB + 1..]).await;
    assert_eq!(export(&one.files.contents).await.len(), 3);
    complete(other, "k", &id, 2).await;
    assert_eq!(chunks_after(one, 1).await, 7);

    let (exported, target) = (
        export(&one.files.contents).await,
        other.files.contents.clone(),
    );
    for (name, _) in &exported {
        target.delete(name.clone()).await.unwrap();
    }
    assert_eq!(chunks_after(one, 1).await, 0);
    let imported = blocking::run(move || {
        assert!(target.import("../name", 0, &mut std::io::empty()).is_err());
        exported.iter().try_for_each(|(name, bytes)| {
            target.import(name, bytes.len() as u64, &mut bytes.as_slice())
        })
    });
    imported.await.unwrap().unwrap();
    assert!(read(one, "k").await == content.as_bytes());
    // Across two chunks, across the parts, and within the last part.
    for (first, last) in [
        (MIB - 6, MIB + 100_000),
        (5 * MIB - 1, 5 * MIB + 1),
        (5 * MIB + 2, 5 * MIB + 9),
    ] {
        let range = format!("bytes={first}-{last}");
        let found = body(get(one, "k", &[("range", &range)]).await.unwrap()).await;
        assert!(found == content.as_bytes()[first..=last], "{first}");
    }
    delete(one, "k", None).await;
    assert_eq!(chunks_after(one, 1).await, 0);
}

async fn stalled_downloads_block_no_other_request(store: &Arc<BucketStore>) {
    put(store, "k", &pattern(3 * MIB)).await.unwrap();
    // More than the store has turns.
    let downloads = (0..40).map(|_| async {
        let mut body = get(store, "k", &[]).await.unwrap().into_body();
        body.next().await.unwrap().unwrap();
        body
    });
    let _stalled = futures::future::join_all(downloads).await;
    assert_eq!(read(store, "k").await.len(), 3 * MIB);
}

async fn a_lost_file_gives_an_error_before_the_body(store: &Arc<BucketStore>) {
    for (name, _) in export(&store.files.contents).await {
        store.files.contents.delete(name).await.unwrap();
    }
    let error = get(store, "k", &[]).await.unwrap_err();
    assert_eq!(error.code().as_str(), "InternalError");
}

async fn the_parts_of_a_deleted_object_stay_for_its_download(database: &TestDatabase) {
    let store = &with_bucket(database).await;
    let (id, content) = (create_upload(store, "k").await, pattern(5 * MIB + 10));
    for (number, part) in (1..).zip([&content[..5 * MIB], &content[5 * MIB..], "not listed"]) {
        put_part(store, "k", &id, number, part).await;
    }
    complete(store, "k", &id, 2).await;
    assert_eq!(files(database), 2);
    let download = get(store, "k", &[]).await.unwrap();
    delete(store, "k", None).await;
    assert!(body(download).await == content.as_bytes());
    assert_eq!(files(database), 0);
}

/// `CompleteMultipartUpload` is sent without the customer's key, but reading the resulting
/// object must still require that key.
async fn an_upload_with_a_customers_key_becomes_an_object_with_it(store: &Arc<BucketStore>) {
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
    let upload_id = uploads::create(store, input, RawHeaders::default())
        .await
        .unwrap()
        .upload_id;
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
    let e_tag = uploads::put_part(store, part).await.unwrap().e_tag;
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
    completion::complete(store, input).await.unwrap();
    let rejected = get(store, "k", &[]).await.unwrap_err();
    assert_eq!(rejected.code().as_str(), "InvalidRequest");
    let names = [
        "x-amz-server-side-encryption-customer-algorithm",
        "x-amz-server-side-encryption-customer-key",
        "x-amz-server-side-encryption-customer-key-md5",
    ];
    let values = [
        sse_customer_algorithm,
        sse_customer_key,
        sse_customer_key_md5,
    ]
    .map(Option::unwrap);
    let headers = Vec::from_iter(names.into_iter().zip(values.iter().map(String::as_str)));
    let found = get(store, "k?partNumber=1", &headers).await.unwrap();
    assert_eq!(found.headers()["x-amz-mp-parts-count"], "1");
    assert_eq!(body(found).await, b"part");
}

#[test]
fn tags_in_a_header_have_the_form_of_a_query() {
    let read = |header| tags::of_header(header).map_err(|error| error.code().as_str().to_owned());
    let expected = [
        ("a b".to_owned(), "c@d".to_owned()),
        ("e".to_owned(), String::new()),
    ];
    assert_eq!(read("a+b=c%40d&e").unwrap(), expected.into());
    for wrong in ["=x", "a=b%26c", "a=1&a=2", "a&b&c&d&e&f&g&h&i&j&k"] {
        assert_eq!(read(wrong).unwrap_err(), "InvalidTag", "{wrong}");
    }
}
