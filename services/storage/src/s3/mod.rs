//! S3: buckets and objects in the store.
//! - `call` selects the operation of a request. `download` and `settings` serve theirs directly. For
//!   the others, the crate s3s reads the input and writes the output, and the table below names the
//!   handlers.
//! - `acls` stores access control lists, and `ownership` enforces the owners of objects.
//! - `tables` is the index, and `store` has its transactions and locks.
//! - `files` writes and reads the contents of objects, which `encryption` protects.
//! - `contents` stores them, `garbage` deletes them, and `backups` copies them. `extract`
//!   reads objects out of a backup.
//! - `relocation` moves them from the database to an S3 server.
//! - `frontend` is the path of a request, and `body` checks its body.
//! - `requests` and `responses` have what the crate lacks on the wire.
//! - `settings` stores the documents of buckets, and `documents` and `web_settings` validate them.
//! - `lifecycle` has the rules by which objects expire, and `expiry` deletes them.
//! - `versions` and `walk` read the index; the other modules are handlers.

mod acls;
mod archive;
mod backups;
mod body;
mod buckets;
pub(crate) mod call;
mod completion;
mod configurations;
mod contents;
mod customer_keys;
mod deletions;
mod documents;
mod download;
mod encryption;
mod error;
mod expiry;
pub(crate) mod extract;
mod files;
mod frontend;
mod garbage;
mod lifecycle;
mod lists;
mod locks;
mod metadata;
mod object_server;
mod objects;
mod ownership;
mod parts;
mod raw_headers;
mod reading;
mod relocation;
mod requests;
mod responses;
mod settings;
mod store;
mod tables;
mod tags;
#[cfg(test)]
mod tests;
mod upload_lists;
mod uploads;
mod versions;
mod walk;
mod web_settings;

use std::sync::Arc;

use hearth_node::NodeEnv;
use hearth_node::credentials::Vault;
use s3s::dto::*;
use s3s::service::S3ServiceBuilder;
use s3s::{S3, S3Request, S3Response, S3Result};

pub(crate) use self::backups::ExportedFile;
pub use self::call::{COPY_SOURCE, QueryParameters, ResourceLevel, S3Call, S3Operation};
pub use self::contents::ContentOptions;
pub(crate) use self::contents::Contents;
use self::error::RequestError;
pub(crate) use self::frontend::S3Frontend;
pub use self::object_server::ObjectServerOptions;
pub use self::ownership::{Requester, RequesterIdentity, canonical_user_id};
use self::raw_headers::RawHeaders;
pub use self::relocation::ContentMove;
use self::store::BucketStore;
pub(crate) use self::tables::{LOCAL_TABLES, TABLES};
pub use self::web_settings::{validate_cors, validate_website};
use crate::StartError;
use crate::services::Options;
use crate::store::Store;

/// Opens the buckets of a store, and returns the service that handles requests for them.
pub(crate) async fn open(
    options: &Options,
    store: Store,
    node_env: &NodeEnv,
) -> Result<S3Frontend, StartError> {
    let contents = Contents::open(options.contents.clone(), store, node_env)?;
    let vault = Vault::new(options.sealing_keys.iter().map(|key| key.0.as_str()), "");
    let (region, account) = (options.region.clone(), options.account.clone());
    let opened = BucketStore::open(contents, vault, region, account).await;
    let store = Arc::new(opened.map_err(|error| match error {
        RequestError::Store(error) => StartError::Store(error),
        other => StartError::Database(std::io::Error::from(other).to_string()),
    })?);
    let s3 = S3ServiceBuilder::new(S3Operations(Arc::clone(&store))).build();
    Ok(S3Frontend { s3, store })
}

impl S3Frontend {
    /// Returns the files of objects, for backups.
    pub(crate) fn contents(&self) -> Contents {
        self.store.files.contents.clone()
    }
}

/// The implementation of S3's operations on the store.
struct S3Operations(Arc<BucketStore>);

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

/// Rejects a request in which the s3s crate sees another operation than the one that was authorized.
fn expect<T>(request: &S3Request<T>, operation: S3Operation) -> S3Result<()> {
    if request.extensions.get() == Some(&operation) {
        return Ok(());
    }
    Err(s3s::s3_error!(MethodNotAllowed))
}

macro_rules! operations {
    ($($Name:ident: $operation:ident($Input:ident) -> $Output:ident = $handler:path;)*) => {
        #[async_trait::async_trait]
        impl S3 for S3Operations {
            $(async fn $operation(
                &self,
                request: S3Request<$Input>,
            ) -> S3Result<S3Response<$Output>> {
                expect(&request, S3Operation::$Name)?;
                $handler(&self.0, request.input).await.map(HandlerOutput::respond)
            })*

            /// Gateways turn a form into `PutObject`. A form that arrives here was authorized as
            /// another operation.
            async fn post_object(
                &self,
                _: S3Request<PostObjectInput>,
            ) -> S3Result<S3Response<PostObjectOutput>> {
                Err(s3s::s3_error!(MethodNotAllowed))
            }

            async fn put_object(
                &self,
                request: S3Request<PutObjectInput>,
            ) -> S3Result<S3Response<PutObjectOutput>> {
                expect(&request, S3Operation::PutObject)?;
                let S3Request { mut input, headers, .. } = request;
                let algorithm = objects::trailer_algorithm(&headers);
                input.checksum_algorithm = input.checksum_algorithm.or(algorithm);
                objects::put(&self.0, input, RawHeaders::of(&headers)).await.map(S3Response::new)
            }

            async fn upload_part(
                &self,
                request: S3Request<UploadPartInput>,
            ) -> S3Result<S3Response<UploadPartOutput>> {
                expect(&request, S3Operation::UploadPart)?;
                let S3Request { mut input, headers, .. } = request;
                let algorithm = objects::trailer_algorithm(&headers);
                input.checksum_algorithm = input.checksum_algorithm.or(algorithm);
                uploads::put_part(&self.0, input).await.map(S3Response::new)
            }

            async fn create_multipart_upload(
                &self,
                request: S3Request<CreateMultipartUploadInput>,
            ) -> S3Result<S3Response<CreateMultipartUploadOutput>> {
                expect(&request, S3Operation::CreateMultipartUpload)?;
                let raw = RawHeaders::of(&request.headers);
                uploads::create(&self.0, request.input, raw).await.map(S3Response::new)
            }

            /// The s3s crate does not parse the write preconditions of `CopyObject`, so they are
            /// read from the headers here.
            async fn copy_object(
                &self,
                request: S3Request<CopyObjectInput>,
            ) -> S3Result<S3Response<CopyObjectOutput>> {
                expect(&request, S3Operation::CopyObject)?;
                let condition = versions::WriteCondition::of(&request.headers)?;
                let raw = RawHeaders::of(&request.headers);
                let copied = objects::copy(&self.0, request.input, raw, condition).await;
                copied.map(S3Response::new)
            }
        }
    };
}

operations! {
    ListBuckets: list_buckets(ListBucketsInput) -> ListBucketsOutput = buckets::list;
    CreateBucket: create_bucket(CreateBucketInput) -> CreateBucketOutput = buckets::create;
    HeadBucket: head_bucket(HeadBucketInput) -> HeadBucketOutput = buckets::head;
    DeleteBucket: delete_bucket(DeleteBucketInput) -> DeleteBucketOutput = buckets::delete;
    GetBucketLocation: get_bucket_location(GetBucketLocationInput) -> GetBucketLocationOutput = buckets::location;
    GetBucketVersioning: get_bucket_versioning(GetBucketVersioningInput) -> GetBucketVersioningOutput = buckets::get_versioning;
    PutBucketVersioning: put_bucket_versioning(PutBucketVersioningInput) -> PutBucketVersioningOutput = buckets::put_versioning;
    GetBucketAcl: get_bucket_acl(GetBucketAclInput) -> GetBucketAclOutput = acls::of_bucket;
    PutBucketAcl: put_bucket_acl(PutBucketAclInput) -> PutBucketAclOutput = acls::put_bucket;
    GetObjectAcl: get_object_acl(GetObjectAclInput) -> GetObjectAclOutput = acls::of_object;
    PutObjectAcl: put_object_acl(PutObjectAclInput) -> PutObjectAclOutput = acls::put_object;
    ListObjects: list_objects(ListObjectsInput) -> ListObjectsOutput = lists::objects;
    ListObjectsV2: list_objects_v2(ListObjectsV2Input) -> ListObjectsV2Output = lists::objects_v2;
    ListObjectVersions: list_object_versions(ListObjectVersionsInput) -> ListObjectVersionsOutput = lists::all_versions;
    GetObjectAttributes: get_object_attributes(GetObjectAttributesInput) -> GetObjectAttributesOutput = parts::attributes_of;
    RestoreObject: restore_object(RestoreObjectInput) -> RestoreObjectOutput = archive::restore;
    GetObjectRetention: get_object_retention(GetObjectRetentionInput) -> GetObjectRetentionOutput = locks::retention;
    PutObjectRetention: put_object_retention(PutObjectRetentionInput) -> PutObjectRetentionOutput = locks::put_retention;
    GetObjectLegalHold: get_object_legal_hold(GetObjectLegalHoldInput) -> GetObjectLegalHoldOutput = locks::hold;
    PutObjectLegalHold: put_object_legal_hold(PutObjectLegalHoldInput) -> PutObjectLegalHoldOutput = locks::put_hold;
    DeleteObject: delete_object(DeleteObjectInput) -> DeleteObjectOutput = deletions::delete;
    DeleteObjects: delete_objects(DeleteObjectsInput) -> DeleteObjectsOutput = deletions::delete_several;
    GetObjectTagging: get_object_tagging(GetObjectTaggingInput) -> GetObjectTaggingOutput = tags::get;
    PutObjectTagging: put_object_tagging(PutObjectTaggingInput) -> PutObjectTaggingOutput = tags::put;
    DeleteObjectTagging: delete_object_tagging(DeleteObjectTaggingInput) -> DeleteObjectTaggingOutput = tags::delete;
    UploadPartCopy: upload_part_copy(UploadPartCopyInput) -> UploadPartCopyOutput = uploads::copy_part;
    CompleteMultipartUpload: complete_multipart_upload(CompleteMultipartUploadInput) -> CompleteMultipartUploadOutput = completion::complete;
    AbortMultipartUpload: abort_multipart_upload(AbortMultipartUploadInput) -> AbortMultipartUploadOutput = uploads::abort;
    ListParts: list_parts(ListPartsInput) -> ListPartsOutput = upload_lists::of_parts;
    ListMultipartUploads: list_multipart_uploads(ListMultipartUploadsInput) -> ListMultipartUploadsOutput = upload_lists::of_uploads;
}
