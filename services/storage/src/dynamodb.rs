//! DynamoDB: tables as rows of the store (ADR 72). A request is one transaction. It reads the items
//! that it concerns, an `evaluator` executes it on them in memory, and its changes are stored.
//! - `items`, `pages`, `tables` and `streams` have the operations, and `background` the other work.
//! - `conditions` finds the items of a request with `lexer`, and `keys` gives them their positions.
//! - `catalog` has the definitions of tables, and `rows` reads and writes items and indexes.
//! - `idempotency` keeps tokens with a `digest` of their request, and `copies` limits memory.
//! - `arns` and `throughput` adapt documents.

mod arns;
mod background;
mod catalog;
mod conditions;
mod copies;
mod digest;
mod evaluator;
mod idempotency;
mod items;
mod keys;
mod lexer;
mod pages;
mod rows;
mod streams;
mod tables;
#[cfg(test)]
mod tests;
mod throughput;

use std::sync::Arc;

use bytes::Bytes;
use dynoxide::DynoxideError;
use dynoxide::streams::{LOCAL_ACCOUNT, LOCAL_REGION};
use hearth_node::clock::SharedClock;
use hearth_node::slots::Slots;
use hearth_node::{NodeEnv, blocking};
use http::StatusCode;
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::Notify;
use tracing::error;

use self::arns::{ArnScope, rewrite_arns};
pub(crate) use self::catalog::TABLES;
use self::catalog::Table;
use self::evaluator::Evaluators;
use crate::Options;
use crate::json::{Backend, JsonFrontend, JsonResponse, Owner, RequestFailure, store_failure};
use crate::limits::{self, LimitError};
use crate::store::{Store, StoreError, Transaction, internal};

/// A larger request is parsed on a blocking thread. Its tree can be a hundred times as large, so only
/// [`LARGE_REQUESTS`] of them are in memory at a time.
const SMALL_REQUEST_MAX_BYTES: usize = 16 << 10;
const LARGE_REQUESTS: usize = 12;
/// The response to operations that do not exist here.
const UNKNOWN_OPERATION: &str = concat!(
    r#"{"__type":"com.amazon.coral.service#UnknownOperationException","#,
    r#""message":"Hearth's DynamoDB does not have this operation. "#,
    r#"It has no backups, exports, imports or global tables."}"#,
);

/// The reason why a request fails.
#[derive(Debug, thiserror::Error)]
enum DynamoError {
    #[error(transparent)]
    Request(Box<DynoxideError>),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<DynoxideError> for DynamoError {
    fn from(error: DynoxideError) -> Self {
        Self::Request(Box::new(error))
    }
}

impl From<serde_json::Error> for DynamoError {
    fn from(error: serde_json::Error) -> Self {
        Self::Store(error.into())
    }
}

type Result<T, E = DynamoError> = std::result::Result<T, E>;

fn invalid(text: impl ToString) -> DynamoError {
    DynoxideError::ValidationException(text.to_string()).into()
}

/// Returns the error for a write that does not fit. SDKs would retry a `LimitExceededException`, which
/// would not help.
fn no_space(error: crate::space::SpaceError) -> DynamoError {
    invalid(error)
}

/// The DynamoDB backend.
pub(crate) struct Tables {
    store: Store,
    evaluators: Evaluators,
    large_requests: Slots,
    /// Notified when an index must be built, or rows must be deleted.
    has_changes: Notify,
    clock: SharedClock,
    /// The region and account in the ARNs that clients see. The next field has the evaluator's.
    ours: ArnScope,
    theirs: ArnScope,
}

/// Returns the service for the tables of a store.
pub(crate) fn open(options: &Options, store: Store, node_env: &NodeEnv) -> JsonFrontend<Tables> {
    let tables = Tables::new(
        store,
        ArnScope::new(&options.region, &options.account),
        node_env,
    );
    let (id, secret) = (&options.access_key_id, &options.secret_access_key);
    JsonFrontend::new(tables, id.clone(), secret.clone(), node_env)
}

/// A request that is within the limits. It has the evaluator's ARNs.
struct Request {
    tables: Arc<Tables>,
    owner: Owner,
    operation: String,
    text: String,
    input: Value,
    /// The time of its arrival, in milliseconds since 1970.
    now_ms: u64,
}

impl Request {
    fn new(tables: Arc<Tables>, owner: Owner, operation: String, body: &[u8]) -> Result<Self> {
        limits::check_request(body).map_err(|error| match error {
            LimitError::Document(text) => DynoxideError::SerializationException(text).into(),
            LimitError::Expression(_) | LimitError::Memory => invalid(error),
        })?;
        let text = rewrite_arns(&String::from_utf8_lossy(body), &tables.ours, &tables.theirs);
        Ok(Self {
            input: items::parse_input(&operation, &text)?,
            now_ms: tables.clock.unix_ms(),
            tables,
            owner,
            operation,
            text,
        })
    }

    /// Finds a table that the request names. Operations get their tables only here, so that none
    /// reaches a table of another account, whichever member of the request has the name.
    fn find_table(&self, tx: &Transaction<'_>, name: &str) -> Result<Option<Table>> {
        match Table::find(tx, name)? {
            Some(table) if !self.owner.may_use(&table.owner) => {
                Err(DynoxideError::AccessDeniedException(Owner::DENIED.to_owned()).into())
            }
            table => Ok(table),
        }
    }

    fn check_space(&self, owner: &str, bytes: u64) -> Result<()> {
        self.tables
            .store
            .space()
            .check(owner, bytes)
            .map_err(no_space)
    }
}

type Handler = fn(&Request, &Transaction<'_>) -> Result<String>;

/// An operation's use of the store.
enum Operation {
    Read(Handler),
    Write(Handler),
    /// A write after which there may be background work.
    Change(Handler),
    GetRecords,
}

impl Operation {
    fn of(request: &Request) -> Option<Self> {
        let name = request.operation.as_str();
        Some(match name {
            "Query" | "Scan" => Self::Read(pages::query),
            "ExecuteStatement" if items::is_read(name, &request.input) => Self::Read(pages::select),
            "BatchExecuteStatement"
            | "BatchGetItem"
            | "BatchWriteItem"
            | "DeleteItem"
            | "ExecuteStatement"
            | "ExecuteTransaction"
            | "GetItem"
            | "PutItem"
            | "TransactGetItems"
            | "TransactWriteItems"
            | "UpdateItem" => {
                if items::is_read(name, &request.input) {
                    Self::Read(|request, tx| items::execute(request, tx, false))
                } else {
                    Self::Write(|request, tx| items::execute(request, tx, true))
                }
            }
            "CreateTable" | "DeleteTable" | "TagResource" | "UntagResource" | "UpdateTable"
            | "UpdateTimeToLive" => Self::Change(tables::change),
            "DescribeTable" | "DescribeTimeToLive" | "ListTagsOfResource" => {
                Self::Read(tables::describe)
            }
            "DescribeContributorInsights" | "DescribeKinesisStreamingDestination" => {
                Self::Read(tables::disabled_feature)
            }
            "ListTables" => Self::Read(tables::list),
            "DescribeStream" => Self::Read(streams::describe),
            "GetShardIterator" => Self::Read(streams::iterator),
            "ListStreams" => Self::Read(streams::list),
            "GetRecords" => Self::GetRecords,
            _ => return None,
        })
    }
}

impl Tables {
    fn new(store: Store, ours: ArnScope, node_env: &NodeEnv) -> Self {
        Self {
            store,
            evaluators: Evaluators::default(),
            large_requests: Slots::new(LARGE_REQUESTS),
            has_changes: Notify::new(),
            clock: node_env.clock.clone(),
            ours,
            theirs: ArnScope::new(LOCAL_REGION, LOCAL_ACCOUNT),
        }
    }

    /// Executes an operation. Returns `None` if there is no such operation.
    async fn execute(
        self: &Arc<Self>,
        owner: &Owner,
        operation: &str,
        body: Bytes,
    ) -> Result<Option<String>> {
        let is_small = body.len() <= SMALL_REQUEST_MAX_BYTES;
        let (tables, own, operation) = (Arc::clone(self), owner.clone(), operation.to_owned());
        let owner = owner.account();
        let read = move || -> Result<_> {
            let request = Request::new(tables, own, operation, &body)?;
            Ok((Operation::of(&request), Arc::new(request)))
        };
        let (_slot, (operation, request)) = if is_small {
            (None, read()?)
        } else {
            let slot = self.large_requests.acquire(owner).await;
            (Some(slot), blocking::run(read).await.map_err(internal)??)
        };
        let response = match operation {
            None => return Ok(None),
            Some(Operation::Read(handler)) => {
                self.store
                    .read(owner, move |tx| handler(&request, tx))
                    .await?
            }
            Some(Operation::Write(handler)) => {
                self.store
                    .write(owner, move |tx| handler(&request, tx))
                    .await?
            }
            Some(Operation::Change(handler)) => {
                let response = self
                    .store
                    .write(owner, move |tx| handler(&request, tx))
                    .await?;
                self.has_changes.notify_one();
                response
            }
            Some(Operation::GetRecords) => streams::records(request).await?,
        };
        Ok(Some(rewrite_arns(&response, &self.theirs, &self.ours)))
    }
}

fn error_response(error: &DynoxideError) -> JsonResponse {
    let status = StatusCode::from_u16(error.status_code());
    (
        status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
        error.to_json(),
    )
}

impl Backend for Tables {
    const NAME: &'static str = "dynamodb";
    const CONTENT_TYPE: &'static str = "application/x-amz-json-1.0";
    const HAS_CRC32: bool = true;

    async fn respond(self: Arc<Self>, owner: &Owner, operation: &str, body: Bytes) -> JsonResponse {
        match self.execute(owner, operation, body).await {
            Ok(Some(text)) => (StatusCode::OK, text),
            Ok(None) => (StatusCode::BAD_REQUEST, UNKNOWN_OPERATION.to_owned()),
            Err(DynamoError::Store(error)) => store_failure(&error),
            Err(DynamoError::Request(error)) => {
                if error.status_code() >= 500 {
                    error!(%error, operation, "a request to DynamoDB failed");
                }
                let (status, text) = error_response(&error);
                (status, text.replace(&self.theirs.part, &self.ours.part))
            }
        }
    }

    fn topic(body: &[u8]) -> Option<String> {
        streams::topic(body)
    }

    fn store(&self) -> &Store {
        &self.store
    }

    fn problem(problem: RequestFailure, text: String) -> JsonResponse {
        error_response(&match problem {
            RequestFailure::Denied => DynoxideError::AccessDeniedException(text),
            RequestFailure::Unreadable => DynoxideError::SerializationException(text),
            RequestFailure::Internal => DynoxideError::InternalServerError(text),
        })
    }

    async fn maintain(self: Arc<Self>) {
        self.work().await;
    }
}

/// Reads a request that is within the limits.
fn parse<'a, T: Deserialize<'a>>(text: &'a str) -> Result<T> {
    serde_json::from_str(text).map_err(|error| unreadable(&error.to_string()).into())
}

/// Converts the message of a deserialization error to the error for the client. serde's errors have
/// only a text, at whose start dynoxide may put a kind. A test provokes each text that is matched.
fn unreadable(text: &str) -> DynoxideError {
    let text = text.split(" at line ").next().unwrap_or_default();
    let is_invalid = |text: &str| {
        let parts = [
            "missing field",
            "unknown variant",
            "invalid type: null",
            "AttributeValue",
        ];
        parts.iter().any(|part| text.contains(part))
    };
    match text.split_once(':') {
        Some((kind, text)) if kind.starts_with("VALIDATION") => {
            DynoxideError::ValidationException(text.to_owned())
        }
        Some((kind, text)) if kind.starts_with("SERIALIZATION") => {
            DynoxideError::SerializationException(text.to_owned())
        }
        _ if is_invalid(text) => DynoxideError::ValidationException(text.to_owned()),
        _ => DynoxideError::SerializationException(text.to_owned()),
    }
}
