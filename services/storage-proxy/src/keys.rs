//! The customer managed KMS keys of streams, tables and objects. As on AWS, the key must be enabled
//! and the caller must be allowed to use it. This applies to embedded storage: other servers have
//! their own key management.

use hearth_aws_client::{Body, Service};
use hearth_aws_protocol::{ApiError, ErrorCode, codes};
use hearth_core::ids::AccountId;
use hearth_kit::{CallError, Context, KeyUse};
use hearth_kms::{KeyStatus, key_status};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response};

use super::document::Json;
use super::json::JsonCall;
use super::namespace::Namespace;
use super::resource::Resource;
use super::s3::{Object, S3Target};
use super::{RequiredPermission, lookup};
use crate::ProxyHost;

/// The AWS managed key of objects. Every caller may use it, so it needs no request to KMS.
pub(super) const MANAGED_S3_KEY: &str = "alias/aws/s3";
const ALGORITHM: &str = "x-amz-server-side-encryption";
const KEY_ID: &str = "x-amz-server-side-encryption-aws-kms-key-id";
const CUSTOMER_ALGORITHM: &str = "x-amz-server-side-encryption-customer-algorithm";

/// The prefixes of the DynamoDB actions that read or write items, in addition to the actions whose
/// names end with `Item`.
const OF_ITEMS: [&str; 6] = [
    "dynamodb:CreateBackup",
    "dynamodb:ExportTableToPointInTime",
    "dynamodb:PartiQL",
    "dynamodb:Query",
    "dynamodb:RestoreTableToPointInTime",
    "dynamodb:Scan",
];

/// Converts a KMS error to the service's error.
fn error(service: Service, failure: CallError) -> ApiError {
    if failure.is_retryable() {
        return ApiError::service_unavailable(failure.message);
    }
    let (of_kinesis, of_s3) = match failure.code.as_str() {
        "DisabledException" => ("KMSDisabledException", "KMS.DisabledException"),
        "NotFoundException" => ("KMSNotFoundException", "KMS.NotFoundException"),
        "KMSInvalidStateException" => ("KMSInvalidStateException", "KMS.KMSInvalidStateException"),
        _ if service == Service::Kinesis => ("KMSAccessDeniedException", ""),
        _ => return ApiError::new(codes::ACCESS_DENIED, failure.message),
    };
    match service {
        Service::Kinesis => ApiError::new(ErrorCode::new(of_kinesis, 400), failure.message),
        Service::S3 => ApiError::new(ErrorCode::new(of_s3, 400), failure.message),
        _ => ApiError::validation(format!("KMS key error: {}", failure.message)),
    }
}

/// Returns the ARN of a key that a request sets. `None` for an AWS managed key.
async fn resolve(cx: &Context, service: Service, name: &str) -> Result<Option<String>, ApiError> {
    let (code, state) = match key_status(cx, name).await? {
        KeyStatus::Managed => return Ok(None),
        KeyStatus::Customer { arn, is_enabled } if is_enabled => return Ok(Some(arn)),
        KeyStatus::Customer { .. } => ("DisabledException", "is not enabled"),
        KeyStatus::Unknown => ("NotFoundException", "does not exist"),
    };
    let text = format!("Key '{name}' {state}");
    Err(error(service, CallError::new(code, text, 400)))
}

/// Returns the ARN of the customer managed KMS key of a table or a stream. A key that is unknown to
/// the cluster yields `None`, because the DynamoDB engine invents an ARN for the AWS managed key.
async fn key_of(
    app: &dyn ProxyHost,
    cx: &Context,
    resource: &Resource,
) -> Result<Option<String>, ApiError> {
    let description = lookup::describe(app, cx, resource).await?;
    let Some(name) = &description.key else {
        return Ok(None);
    };
    let arn = description.key_arn.get_or_try_init(|| async {
        Ok::<_, ApiError>(match key_status(cx, name).await? {
            KeyStatus::Customer { arn, .. } => Some(arn),
            KeyStatus::Managed | KeyStatus::Unknown => None,
        })
    });
    arn.await.cloned()
}

/// For a permission that accesses data, returns the table or stream and the KMS operation that the
/// access needs.
pub(super) fn data_access(needed: &RequiredPermission) -> Option<(&Resource, KeyUse)> {
    let (action, resource) = (&*needed.action, needed.tagged.as_ref()?);
    let is_of_items =
        action.ends_with("Item") || OF_ITEMS.iter().any(|one| action.starts_with(one));
    match action {
        "kinesis:PutRecord" | "kinesis:PutRecords" => Some((resource, KeyUse::GenerateDataKey)),
        "kinesis:GetRecords" | "kinesis:SubscribeToShard" => Some((resource, KeyUse::Decrypt)),
        _ => is_of_items.then_some((resource, KeyUse::Decrypt)),
    }
}

/// Checks that the caller can use the key of a table or a stream in the account `owner`.
pub(super) async fn check(
    app: &dyn ProxyHost,
    cx: &Context,
    owner: &AccountId,
    resource: &Resource,
    key_use: KeyUse,
) -> Result<(), ApiError> {
    if !app.is_embedded(resource.service()) {
        return Ok(());
    }
    let owner = &cx.in_account(owner);
    let Some(key) = key_of(app, owner, resource).await? else {
        return Ok(());
    };
    check_use(cx, owner, resource, &key, key_use).await
}

async fn check_use(
    cx: &Context,
    owner: &Context,
    resource: &Resource,
    key: &str,
    key_use: KeyUse,
) -> Result<(), ApiError> {
    let checked = match resource {
        Resource::Stream(name) => {
            let arn = owner.arn("kinesis", &format!("stream/{name}"));
            let context = [("aws:kinesis:arn", arn.as_str())];
            cx.check_key("kinesis", key, key_use, &context).await
        }
        Resource::Table(name) => {
            let context = [
                ("aws:dynamodb:tableName", name.as_str()),
                ("aws:dynamodb:subscriberId", owner.account().as_str()),
            ];
            cx.check_key("dynamodb", key, key_use, &context).await
        }
        Resource::Bucket(_) | Resource::Queue(_) => Ok(()),
    };
    checked.map_err(|failure| error(resource.service(), failure))
}

/// Checks that the caller can use the key of a backup, which may outlive its table. A restore could
/// otherwise move the items to another key.
async fn check_backup(app: &dyn ProxyHost, cx: &Context, arn: &str) -> Result<(), ApiError> {
    let input = serde_json::json!({ "BackupArn": Namespace::new(app, cx).server_name(arn).await? });
    let output = lookup::call(app, Service::DynamoDb, "DescribeBackup", &input).await?;
    let output = output.ok_or_else(|| super::invalid("BackupArn"))?;
    let features = &output["BackupDescription"]["SourceTableFeatureDetails"];
    let Some(key) = features["SSEDescription"]["KMSMasterKeyArn"].as_str() else {
        return Ok(());
    };
    let KeyStatus::Customer { arn: key, .. } = key_status(cx, key).await? else {
        return Ok(());
    };
    let table = Resource::Table(arn.split('/').nth(1).unwrap_or_default().to_owned());
    check_use(cx, cx, &table, &key, KeyUse::Decrypt).await
}

/// Validates the KMS key that a request assigns to a table or a stream. `resource` is the table or
/// stream that the request targets.
pub(super) async fn validate(
    app: &dyn ProxyHost,
    cx: &Context,
    call: &mut JsonCall,
    resource: Option<&Resource>,
) -> Result<(), ApiError> {
    const TABLE_KEY: &str = "KMSMasterKeyId";
    if !app.is_embedded(call.service) {
        return Ok(());
    }
    if call.operation == "StartStreamEncryption" {
        resolve(cx, call.service, call.input.required("KeyId")?).await?;
    }
    // Removing or replacing a stream's KMS key needs permission to decrypt with it, because access
    // to existing records is checked against the stream's current key.
    if let Some(stream) = resource.filter(|_| call.operation.ends_with("StreamEncryption")) {
        check(app, cx, cx.account(), stream, KeyUse::Decrypt).await?;
    }
    if call.operation == "RestoreTableFromBackup" {
        Box::pin(check_backup(app, cx, call.input.required("BackupArn")?)).await?;
    }

    let settings = match &*call.operation {
        "ImportTable" => {
            let parameters = call.input.get_mut("TableCreationParameters");
            parameters.and_then(|all| all.get_mut("SSESpecification"))
        }
        name if name.starts_with("RestoreTable") => call.input.get_mut("SSESpecificationOverride"),
        _ => call.input.get_mut("SSESpecification"),
    };
    let Some(settings) = settings else {
        return Ok(());
    };
    let key = match settings.optional(TABLE_KEY)? {
        Some(name) => resolve(cx, call.service, name).await?,
        None => None,
    };
    if key.is_some() && *settings.get("Enabled") != Json::Bool(true) {
        let text = "KMSMasterKeyId can only be specified if Enabled is true";
        return Err(ApiError::validation(text));
    }
    if let Some(table) = resource.filter(|_| call.operation == "UpdateTable")
        && key != key_of(app, cx, table).await?
    {
        let text = "This server cannot change the customer managed key of a table.";
        return Err(ApiError::validation(text));
    }
    if let Some(arn) = key {
        settings.replace(TABLE_KEY, &arn);
    }
    Ok(())
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    // Harmless: a header that is not text stays present, and equals no valid value.
    Some(headers.get(name)?.to_str().unwrap_or(""))
}

/// Checks that the caller can use the key of an object. AWS's encryption context has the object's
/// ARN, or the bucket's with an S3 Bucket Key. A policy may name either.
async fn check_object(
    cx: &Context,
    object: &Object,
    key: &str,
    key_use: KeyUse,
) -> Result<(), ApiError> {
    let check = async |arn: String| {
        cx.check_key("s3", key, key_use, &[("aws:s3:arn", &arn)])
            .await
    };
    let bucket = format!("arn:aws:s3:::{}", object.bucket);
    match check(format!("{bucket}/{}", object.key)).await {
        Err(failure) if check(bucket).await.is_err() => Err(error(Service::S3, failure)),
        _ => Ok(()),
    }
}

/// Checks the keys of a copy's source and of a new object. The server gets the ARN of the new
/// object's key, which may be the bucket's default.
pub(crate) async fn check_upload(
    app: &dyn ProxyHost,
    cx: &Context,
    address: &S3Target,
    head: &mut Parts,
) -> Result<(), ApiError> {
    let is_write = matches!(head.method, Method::PUT | Method::POST);
    if !is_write || address.key.is_empty() || !app.is_embedded(Service::S3) {
        return Ok(());
    }
    if let Some(source) = &address.source {
        let headers = lookup::s3_head(app, source).await?.headers;
        if let Some(key) = header(&headers, KEY_ID) {
            check_object(cx, source, key, KeyUse::Decrypt).await?;
        }
    }
    if !address.operation.creates_object() {
        head.headers.remove(KEY_ID);
        return Ok(());
    }
    let headers = &mut head.headers;
    let bucket = Resource::Bucket(address.bucket.clone());
    if headers.contains_key(CUSTOMER_ALGORITHM)
        && lookup::describe(app, cx, &bucket)
            .await?
            .blocks_customer_keys
    {
        let text = "This bucket has blocked uploads with customer-provided keys (SSE-C). Use \
                    another type of server-side encryption.";
        return Err(ApiError::access_denied(text));
    }
    let name = match (header(headers, ALGORITHM), header(headers, KEY_ID)) {
        (Some("aws:kms" | "aws:kms:dsse"), Some(name)) => Some(name.to_owned()),
        (_, Some(_)) => {
            let text = "Server Side Encryption with AWS KMS managed key requires HTTP header \
                        x-amz-server-side-encryption : aws:kms";
            return Err(ApiError::new(ErrorCode::new("InvalidArgument", 400), text));
        }
        (None, None) if !headers.contains_key(CUSTOMER_ALGORITHM) => {
            lookup::describe(app, cx, &bucket).await?.key.clone()
        }
        (Some("aws:kms" | "aws:kms:dsse"), None) => Some(MANAGED_S3_KEY.to_owned()),
        (_, None) => None,
    };
    headers.remove(KEY_ID);
    if let Some(name) = name {
        let owner = cx.in_account(&super::bucket_owners::find(app, &address.bucket).await?);
        let arn = resolve(&owner, Service::S3, &name).await?;
        let arn = arn.unwrap_or_else(|| owner.arn("kms", MANAGED_S3_KEY));
        check_object(cx, &address.object(), &arn, KeyUse::GenerateDataKey).await?;
        let arn = HeaderValue::try_from(arn);
        let arn = arn.map_err(|error| ApiError::internal_failure(error.to_string()))?;
        headers.insert(KEY_ID, arn);
        headers.insert(ALGORITHM, HeaderValue::from_static("aws:kms"));
    }
    Ok(())
}

/// Returns the response to an S3 GET only if the caller may decrypt with the KMS key that the
/// response names.
pub(crate) async fn check_download(
    app: &dyn ProxyHost,
    cx: &Context,
    address: &S3Target,
    response: Response<Body>,
) -> Result<Response<Body>, ApiError> {
    let key = header(response.headers(), KEY_ID).filter(|_| app.is_embedded(Service::S3));
    if let Some(key) = key.map(str::to_owned) {
        Box::pin(check_object(cx, &address.object(), &key, KeyUse::Decrypt)).await?;
    }
    Ok(response)
}
