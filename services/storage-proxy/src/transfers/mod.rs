//! Runs the exports of tables to S3, and their imports from it (ADR 79). The storage has their state,
//! and lends each to one gateway at a time. That gateway uses S3 with the permissions of the caller.

mod export;
mod import;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hearth_aws_client::{Body, Service, error_message};
use hearth_aws_protocol::ApiError;
use hearth_aws_protocol::sigv4::{CONTENT_SHA256, digest};
use hearth_aws_protocol::xml::first_text;
use hearth_core::ids::AccountId;
use hearth_dynamodb::transfers::{
    CALLER, Claim, Continuation, Direction, LEASE_MS, Lease, LeasedTransfer, Purge, RecordBatch,
    TransferRequest, Update,
};
use hearth_kit::{CallError, Context, Identity, StoredCaller};
use hearth_storage::MANAGEMENT;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Limited};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::Notify;
use tracing::{debug, info, warn};

use super::ProxyHost;
use super::json::JsonCall;
use super::namespace::Namespace;
use super::quotas::ResourceOwner;

/// The transfers that a gateway runs at a time, in all and for one account.
const WORKERS: usize = 4;
const WORKERS_OF_ACCOUNT: usize = 2;
/// The interval at which a gateway looks for the transfers of a lost one.
const POLL_EVERY: Duration = Duration::from_millis(LEASE_MS);
const RENEW_EVERY: Duration = Duration::from_millis(LEASE_MS / 3);
const RESPONSE_MAX_BYTES: usize = 32 << 20;

/// The component by which a request wakes its gateway's workers.
#[derive(Debug, Default)]
pub struct TransferSignal(Notify);

fn signal(app: &dyn ProxyHost) -> &Notify {
    let signal = app.parts().get::<TransferSignal>();
    &signal.expect("a gateway is created with it").0
}

fn is_start(operation: &str) -> bool {
    matches!(operation, "ExportTableToPointInTime" | "ImportTable")
}

/// Adds the caller to an authorized request that starts a transfer.
pub(super) fn before_request(
    app: &dyn ProxyHost,
    cx: &Context,
    call: &mut JsonCall,
) -> Result<(), ApiError> {
    if !is_start(&call.operation) || !app.is_embedded(Service::DynamoDb) {
        return Ok(());
    }
    if let Identity::Role {
        policies: Some(_), ..
    }
    | Identity::Federated { .. } = &cx.caller.identity
    {
        let text = "The caller has session policies. Use a session without them to start an export or an import.";
        return Err(ApiError::validation(text));
    }
    call.input
        .insert(CALLER, &to_text(&StoredCaller::from(&cx.caller)));
    Ok(())
}

pub(super) fn after_success(app: &dyn ProxyHost, operation: &str) {
    if is_start(operation) {
        signal(app).notify_one();
    }
}

fn to_text(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("all maps have text as their keys")
}

/// Returns an error after which the transfer is tried again.
fn retryable(error: impl ToString) -> CallError {
    CallError::new("InternalFailure", error.to_string(), 500)
}

fn parse<T: DeserializeOwned>(text: &[u8]) -> Result<T, CallError> {
    hearth_core::json::from_slice(text).map_err(retryable)
}

/// Sends a request to the storage, in the turn of an account.
async fn call<R: TransferRequest>(
    app: &dyn ProxyHost,
    owner: &AccountId,
    input: &R,
) -> Result<R::Response, CallError> {
    let body = to_text(input);
    let request = Request::post("/")
        .header(
            "x-amz-target",
            ["DynamoDB_20120810.", R::OPERATION].concat(),
        )
        .header(CONTENT_SHA256, hex::encode(digest(body.as_bytes())))
        .extension(ResourceOwner(owner.clone()))
        .body(Body::from(body));
    let response = super::forward(app, Service::DynamoDb, request.map_err(retryable)?).await?;
    let (head, body) = response.into_parts();
    let body = Limited::new(body, RESPONSE_MAX_BYTES).collect().await;
    let body = body.map_err(retryable)?.to_bytes();
    if head.status.is_success() {
        return parse(&body);
    }
    Err(CallError::new(
        "ValidationException",
        error_message(&body),
        head.status.as_u16(),
    ))
}

/// Deletes the backups of an account's tables, and the descriptions of its exports and imports.
///
/// # Errors
/// The storage does not respond.
pub async fn purge(app: &dyn ProxyHost, account: &AccountId) -> Result<(), CallError> {
    while app.is_embedded(Service::DynamoDb) && call(app, account, &Purge {}).await? {}
    Ok(())
}

/// The bucket of a transfer, as its caller may use it.
#[derive(Clone)]
struct Bucket {
    cx: Context,
    name: String,
    /// The account that must own it.
    owner: String,
}

impl Bucket {
    /// Without `owner`, the caller's account must own the bucket.
    fn new(cx: &Context, name: String, owner: Option<String>) -> Self {
        Self {
            cx: cx.clone(),
            name,
            owner: owner.unwrap_or_else(|| cx.account().to_string()),
        }
    }

    fn path(&self, key: &str) -> String {
        hearth_kit::cloudformation::s3_object_path(&self.name, key, None)
    }

    /// Sends a request. As on AWS, the code of an error starts with `S3`.
    async fn send(
        &self,
        head: http::request::Builder,
        body: Bytes,
    ) -> Result<Response<Bytes>, CallError> {
        let request = head
            .header("x-amz-expected-bucket-owner", &self.owner)
            .body(body);
        let request =
            request.map_err(|error| CallError::new("S3InvalidURI", error.to_string(), 400))?;
        let failure = match self.cx.platform.send(&self.cx, "s3", request).await {
            Ok(response) if response.status().is_success() => return Ok(response),
            Ok(response) => {
                let (status, body) = (response.status(), String::from_utf8_lossy(response.body()));
                let element = |name| first_text(&body, name).unwrap_or_else(|| status.to_string());
                // A full disk does not go away by itself.
                let status = if status.as_u16() == 507 {
                    400
                } else {
                    status.as_u16()
                };
                CallError::new(element("Code"), element("Message"), status)
            }
            Err(failure) => failure,
        };
        let code = format!("S3{}", failure.code.trim_end_matches("Exception"));
        Err(CallError { code, ..failure })
    }
}

/// A transfer that this gateway has leased.
struct Transfer<'a> {
    app: &'a dyn ProxyHost,
    /// The context of its caller.
    cx: Context,
    lease: Lease,
    /// The description, with the names that its account knows.
    description: Value,
    progress: Option<String>,
}

impl Transfer<'_> {
    /// Returns the state that the last lease has saved.
    fn progress<T: DeserializeOwned + Default>(&self) -> Result<T, CallError> {
        let saved = self.progress.as_ref().map(|text| parse(text.as_bytes()));
        saved.unwrap_or_else(|| Ok(T::default()))
    }

    /// Returns whether this gateway still has the lease.
    async fn update(
        &self,
        progress: Option<String>,
        batch: Option<RecordBatch>,
        next: Continuation,
    ) -> Result<bool, CallError> {
        let update = Update {
            lease: self.lease,
            progress,
            batch,
            next,
        };
        call(self.app, self.cx.account(), &update).await
    }

    /// Does the next part of the work: one file of an export, or up to one object of an import.
    async fn run(&self, direction: Direction) -> Result<(), CallError> {
        let working = async {
            match direction {
                Direction::Export => Box::pin(export::run(self)).await,
                Direction::Import => Box::pin(import::run(self)).await,
            }
        };
        let renewing = async {
            loop {
                tokio::time::sleep(RENEW_EVERY).await;
                if !self.update(None, None, Continuation::Keep).await? {
                    return Ok(());
                }
            }
        };
        let outcome = tokio::select! {
            outcome = working => outcome,
            outcome = renewing => outcome,
        };
        match outcome {
            Err(failure) if !failure.is_retryable() => {
                info!(account = %self.cx.account(), code = failure.code, "a transfer of a table failed");
                let CallError { code, message, .. } = failure;
                self.update(None, None, Continuation::Fail { code, message })
                    .await
                    .map(drop)
            }
            outcome => outcome,
        }
    }
}

async fn run_leased(
    app: &dyn ProxyHost,
    cx: &Context,
    leased: LeasedTransfer,
) -> Result<(), CallError> {
    let account = match &*leased.owner {
        MANAGEMENT => app.management_account().clone(),
        owner => owner.parse().map_err(retryable)?,
    };
    let cx = cx
        .in_account(&account)
        .resume_as(&parse(leased.caller.as_bytes())?);
    let mut description = leased.description;
    Namespace::new(app, &cx)
        .client_names()
        .map(&mut description);
    let (lease, progress) = (leased.lease, leased.progress);
    let transfer = Transfer {
        app,
        cx,
        lease,
        description,
        progress,
    };
    transfer.run(leased.direction).await
}

/// Runs transfers until none is waiting. `running` has the owner of each one on this gateway.
async fn work(app: &dyn ProxyHost, cx: &Context, running: &Mutex<Vec<String>>) {
    loop {
        let mut busy_owners = running.lock().clone();
        let all = busy_owners.clone();
        busy_owners
            .retain(|owner| all.iter().filter(|one| *one == owner).count() >= WORKERS_OF_ACCOUNT);
        let leased = match call(app, app.management_account(), &Claim { busy_owners }).await {
            Ok(Some(leased)) => leased,
            Ok(None) => return,
            Err(error) => return debug!(%error, "the storage does not list its transfers"),
        };

        let owner = leased.owner.clone();
        running.lock().push(owner.clone());
        signal(app).notify_one();
        if let Err(error) = Box::pin(run_leased(app, cx, leased)).await {
            warn!(%error, owner, "a transfer of a table continues after its lease has ended");
        }
        let mut running = running.lock();
        if let Some(at) = running.iter().position(|one| *one == owner) {
            running.swap_remove(at);
        }
    }
}

/// Runs transfers as long as the gateway does. `cx` is a context for background work.
pub async fn run(app: Arc<dyn ProxyHost>, cx: Context) {
    let (app, running) = (&*app, Mutex::default());
    if !app.is_embedded(Service::DynamoDb) {
        return std::future::pending().await;
    }
    let workers = (0..WORKERS).map(|_| async {
        loop {
            signal(app).notified().await;
            work(app, &cx, &running).await;
        }
    });
    let polling = async {
        loop {
            hearth_node::clock::tick(&app.node_env().clock, POLL_EVERY).await;
            signal(app).notify_one();
        }
    };
    tokio::join!(futures::future::join_all(workers), polling);
}
