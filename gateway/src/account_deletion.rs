//! Removes the data of accounts whose deletion has started. Every step can be repeated, so any
//! gateway continues the work after a restart, and several may do it at the same time.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use hearth_aws_client::Service;
use hearth_aws_protocol::ApiError;
use hearth_core::account::{AccountRecord, AccountState};
use hearth_core::control::{ControlReply, ControlRequest};
use hearth_core::store::{
    DocumentQuery, DocumentType as _, DocumentWrite, TRANSACTION_MAX, Transaction,
};
use hearth_kit::{CallError, Caller, Context, Permissions, RequestInfo, WorkKind, unavailable};
use hearth_s3events::BucketOwner;
use http::{HeaderValue, Method, StatusCode};
use serde_json::{Value, json};
use tracing::{info, warn};

use crate::app::App;
use crate::proxy::lookup::s3_request;
use crate::proxy::s3::encoded_key;
use crate::proxy::xml::Element;
use crate::{buckets, platform, proxy};

const POLL_EVERY: Duration = Duration::from_secs(1);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(5);
/// The time limit for one attempt. The next one continues where it stopped.
const ATTEMPT_MAX: Duration = Duration::from_mins(5);
const OBJECTS_AT_A_TIME: usize = 8;

/// Deletes accounts until the gateway stops.
pub(crate) async fn run(app: Arc<App>) {
    loop {
        hearth_node::clock::tick(&app.node_env.clock, POLL_EVERY).await;
        for (account, record) in app
            .services
            .mirror
            .all_accounts_documents::<AccountRecord>()
        {
            if record.state != AccountState::Deleting {
                continue;
            }
            let mut cx =
                platform::context(&app, &Caller::root(account.clone()), RequestInfo::default());
            // Neither the account's state nor its policies may stop its deletion.
            cx.request.work = WorkKind::Maintenance;
            cx.permissions = Permissions::all();
            let attempt = Box::pin(delete_data(&app, &cx));
            let Ok(result) = tokio::time::timeout(ATTEMPT_MAX, attempt).await else {
                info!(%account, "deleting the account takes long, and continues in a new attempt");
                continue;
            };
            let error = result.err().map(|failure| failure.to_string());
            let recorded = cx.update::<AccountRecord, _>(AccountRecord::NAME, |found| {
                if found.value.state == AccountState::Deleting {
                    found.value.deletion_error.clone_from(&error);
                    if error.is_none() {
                        found.value.state = AccountState::Deleted;
                    }
                }
                Ok(())
            });
            let unrecorded = recorded.await.err().map(|error| error.to_string());
            match error.or(unrecorded) {
                None => info!(%account, "the account is deleted"),
                Some(error) => {
                    warn!(%account, error, "the account is not deleted yet");
                    tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
                }
            }
        }
    }
}

async fn delete_data(app: &App, cx: &Context) -> Result<(), CallError> {
    delete_functions(app, cx).await?;
    delete_log_groups(cx).await?;
    let services = &app.lambda.events.services;
    for (service, client, operation, member) in [
        (Service::DynamoDb, "dynamodb", "DeleteTable", "TableName"),
        (Service::Kinesis, "kinesis", "DeleteStream", "StreamName"),
    ] {
        if !services.is_external(service) {
            continue;
        }
        for name in proxy::all_names(app, cx, service).await? {
            let mut input = json!({ member: name });
            if service == Service::Kinesis {
                input["EnforceConsumerDeletion"] = true.into();
            } else {
                let update = json!({ member: name, "DeletionProtectionEnabled": false });
                // Harmless: some servers reject this for a table without protection. If the table is
                // still protected, its deletion fails.
                drop(cx.call(client, "UpdateTable", update).await);
            }
            unless_missing(cx.call(client, operation, input).await)?;
        }
    }
    proxy::transfers::purge(app, cx.account()).await?;
    for (bucket, owner) in BucketOwner::all(cx) {
        // Read the owner again, because another gateway may have released the name meanwhile.
        if owner == *cx.account() && BucketOwner::read(cx, &bucket).await? == Some(owner) {
            delete_bucket(app, &bucket).await?;
            BucketOwner::release(cx, &bucket).await?;
        }
    }
    delete_documents(cx).await?;
    hearth_logs::records::delete(cx).await;
    hearth_cloudtrail::delete_events(cx).await?;
    let purged = app.lambda.events.log.purge_account(cx.account()).await;
    Ok(purged.map_err(unavailable)?)
}

/// Ignores the error for a resource that another gateway has deleted.
fn unless_missing<T>(result: Result<T, CallError>) -> Result<(), CallError> {
    match result {
        Err(failure) if !failure.code.contains("NotFound") => Err(failure),
        _ => Ok(()),
    }
}

async fn delete_functions(app: &App, cx: &Context) -> Result<(), CallError> {
    let list = ControlRequest::ListFunctions {
        account: cx.account().clone(),
        after: None,
        limit: 50,
    };
    loop {
        let functions = match app.controllers.execute(&list).await.map_err(unavailable)? {
            ControlReply::Functions { functions, .. } if !functions.is_empty() => functions,
            _ => return Ok(()),
        };
        for function in functions {
            let input = json!({ "FunctionName": function.name.as_str() });
            unless_missing(cx.call("lambda", "DeleteFunction", input).await)?;
        }
    }
}

async fn delete_log_groups(cx: &Context) -> Result<(), CallError> {
    let mut input = json!({});
    loop {
        let page = Value::Object(cx.call("logs", "DescribeLogGroups", input).await?);
        for group in page["logGroups"].as_array().into_iter().flatten() {
            let name = &group["logGroupName"];
            unless_missing(
                cx.call("logs", "DeleteLogGroup", json!({ "logGroupName": name }))
                    .await,
            )?;
        }
        match page["nextToken"].as_str() {
            Some(token) => input = json!({ "nextToken": token }),
            None => return Ok(()),
        }
    }
}

/// Deletes all documents except for the account's record.
async fn delete_documents(cx: &Context) -> Result<(), CallError> {
    loop {
        let query = DocumentQuery::Any {
            limit: TRANSACTION_MAX,
        };
        let page = cx
            .platform
            .documents(cx.account(), query)
            .await
            .map_err(unavailable)?;
        let keys = page.documents.into_iter().map(|(key, _)| key);
        let keys = keys.filter(|key| key.kind != AccountRecord::KIND);
        let writes: Vec<_> = keys
            .map(|key| DocumentWrite { key, content: None })
            .collect();
        if writes.is_empty() && !page.more {
            return Ok(());
        }
        let transaction = Transaction {
            account: cx.account().clone(),
            checks: Vec::new(),
            writes,
        };
        let _no_checks = cx
            .platform
            .transact(transaction)
            .await
            .map_err(unavailable)?;
    }
}

/// Sends a request to the S3 server, and returns the document of a success. A missing resource and
/// an operation that the server lacks give an empty document.
async fn send(app: &App, method: Method, path: &str) -> Result<Element, ApiError> {
    let mut request = s3_request(method.clone(), path)?;
    if path.contains("?versionId=") {
        let bypass = HeaderValue::from_static("true");
        request
            .headers_mut()
            .insert("x-amz-bypass-governance-retention", bypass);
    }
    let (mut head, mut body) = proxy::pass(app, Service::S3, request).await?.into_parts();
    // A bucket without Object Lock may reject the header.
    if head.status == StatusCode::BAD_REQUEST {
        (head, body) = proxy::pass(app, Service::S3, s3_request(method.clone(), path)?)
            .await?
            .into_parts();
    }
    let body = buckets::read_document(body).await?;
    match head.status {
        StatusCode::OK if method == Method::GET => Element::parse(&body),
        StatusCode::NOT_FOUND => Ok(Element::default()),
        StatusCode::NOT_IMPLEMENTED if method == Method::GET => Ok(Element::default()),
        status if status.is_success() => Ok(Element::default()),
        status => {
            let reason = error_message(&body).unwrap_or_default();
            Err(ApiError::service_unavailable(format!(
                "S3: {method} {path}: {status} {reason}"
            )))
        }
    }
}

// Harmless: the message only adds detail to an error that is returned anyway.
fn error_message(body: &[u8]) -> Option<String> {
    let error = Element::parse(body).ok()?;
    error.member("Message").ok()?.map(str::to_owned)
}

/// Returns the path that deletes an entry in a list of uploads, versions or objects.
fn entry_path(bucket: &str, entry: &Element) -> Option<String> {
    // Harmless: a malformed entry stays in the bucket, whose deletion then fails and is reported.
    let member = |name| entry.member(name).ok().flatten();
    let query = match (member("UploadId"), member("VersionId")) {
        (Some(id), _) => format!("?uploadId={}", proxy::encoded(id)),
        (None, Some(id)) => format!("?versionId={}", proxy::encoded(id)),
        (None, None) => String::new(),
    };
    let key = member("Key").filter(|key| !key.is_empty())?;
    Some(format!("/{bucket}/{}{query}", encoded_key(key)))
}

async fn delete_bucket(app: &App, bucket: &str) -> Result<(), ApiError> {
    for list in [
        "uploads&max-uploads",
        "versions&max-keys",
        "list-type=2&max-keys",
    ] {
        let mut previous = Vec::new();
        loop {
            let page = send(app, Method::GET, &format!("/{bucket}?{list}=200")).await?;
            let paths: Vec<String> = page
                .children
                .iter()
                .filter_map(|entry| entry_path(bucket, entry))
                .collect();
            if paths.is_empty() || paths == previous {
                break;
            }
            let delete =
                |path: String| async move { send(app, Method::DELETE, &path).await.map(drop) };
            let deleted = futures::stream::iter(paths.clone()).map(delete);
            deleted
                .buffer_unordered(OBJECTS_AT_A_TIME)
                .try_collect::<()>()
                .await?;
            previous = paths;
        }
    }
    send(app, Method::DELETE, &format!("/{bucket}"))
        .await
        .map(drop)
}
