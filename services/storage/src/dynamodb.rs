//! DynamoDB: tables as rows of the store (ADR 72). A request is one transaction. `hearth-dynamodb`
//! decodes and evaluates it, and this module reads and writes its rows (ADR 77).
//! - `items`, `pages`, `tables` and `streams` have the operations, and `background` the other work.
//! - `catalog` has the tables, `format` the stored form of their definitions, and `rows` their items.
//! - `idempotency` keeps tokens with a `digest` of their request.

mod background;
mod catalog;
mod digest;
mod format;
mod idempotency;
mod items;
mod pages;
mod rows;
mod streams;
mod tables;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use hearth_dynamodb::tables::ArnScope;
use hearth_dynamodb::{DataRequest, RequestError, decode, decode_unmodeled};
use hearth_node::slots::Slots;
use hearth_node::{NodeEnv, blocking};
use http::StatusCode;
use tokio::sync::Notify;
use tracing::error;

pub(crate) use self::catalog::TABLES;
use self::catalog::Table;
use crate::Options;
use crate::json::{Backend, JsonFrontend, JsonResponse, Owner, RequestFailure, store_failure};
use crate::store::{Store, StoreError, Transaction, internal};

/// A larger request is parsed on a blocking thread. Its parsed form can be twenty times as large, so
/// only [`LARGE_REQUESTS`] of them are in memory at a time.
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
    Request(#[from] RequestError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<serde_json::Error> for DynamoError {
    fn from(error: serde_json::Error) -> Self {
        Self::Store(error.into())
    }
}

type Result<T, E = DynamoError> = std::result::Result<T, E>;

fn invalid(text: impl ToString) -> DynamoError {
    RequestError::Validation(text.to_string()).into()
}

/// Returns the error for a write that does not fit. SDKs would retry a `LimitExceededException`, which
/// would not help.
fn no_space(error: crate::space::SpaceError) -> DynamoError {
    invalid(error)
}

/// The DynamoDB backend.
pub(crate) struct Tables {
    store: Store,
    large_requests: Slots,
    /// Notified when an index must be built, or rows must be deleted.
    has_changes: Notify,
    scope: ArnScope,
    node_env: NodeEnv,
}

/// Returns the service for the tables of a store.
pub(crate) fn open(options: &Options, store: Store, node_env: &NodeEnv) -> JsonFrontend<Tables> {
    let scope = ArnScope {
        region: options.region.clone(),
        account: options.account.clone(),
    };
    let (id, secret) = (&options.access_key_id, &options.secret_access_key);
    JsonFrontend::new(
        Tables::new(store, scope, node_env),
        id.clone(),
        secret.clone(),
        node_env,
    )
}

/// The parts of a request that are the same for all operations.
struct Request {
    tables: Arc<Tables>,
    owner: Owner,
    /// The time of its arrival, in milliseconds since 1970.
    now_ms: u64,
}

impl Request {
    /// Returns the name in a `TableName`, which may be an ARN.
    fn table_name<'a>(&self, text: &'a str) -> Result<&'a str> {
        Ok(self.tables.scope.table_name(text)?)
    }

    /// Finds a table that the request names. Operations get their tables only here, so that none
    /// reaches a table of another account, whichever member of the request has the name.
    fn find_table(&self, tx: &Transaction<'_>, name: &str) -> Result<Option<Table>> {
        match Table::find(tx, name)? {
            Some(table) if !self.owner.may_use(&table.owner) => {
                Err(RequestError::AccessDenied(Owner::DENIED.to_owned()).into())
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

/// An operation with its decoded input. It runs again if the connection to the database is lost.
type Handler = Box<dyn Fn(&Request, &Transaction<'_>) -> Result<String> + Send>;

/// An operation's use of the store.
enum Operation {
    Read(Handler),
    Write(Handler),
    /// A write after which there may be background work.
    Change(Handler),
    GetRecords(streams::GetRecordsInput),
}

fn handler<I: Send + 'static>(
    input: I,
    run: fn(&Request, &Transaction<'_>, &I) -> Result<String>,
) -> Handler {
    Box::new(move |request, tx| run(request, tx, &input))
}

impl Operation {
    /// Decodes a request. Returns `None` if there is no such operation.
    fn parse(name: &str, body: &[u8]) -> Result<Option<Self>> {
        Ok(Some(match name {
            "CreateTable" => Self::Change(handler(decode(body)?, tables::create)),
            "DeleteTable" => Self::Change(handler(decode(body)?, tables::delete)),
            "TagResource" => Self::Write(handler(decode(body)?, tables::tag)),
            "UntagResource" => Self::Write(handler(decode(body)?, tables::untag)),
            "UpdateTable" => Self::Change(handler(decode(body)?, tables::update)),
            "UpdateTimeToLive" => Self::Change(handler(decode(body)?, tables::update_time_to_live)),
            "DescribeContributorInsights" => {
                Self::Read(handler(decode(body)?, tables::contributor_insights))
            }
            "DescribeKinesisStreamingDestination" => {
                Self::Read(handler(decode(body)?, tables::kinesis_destinations))
            }
            "DescribeTable" => Self::Read(handler(decode(body)?, tables::describe)),
            "DescribeTimeToLive" => Self::Read(handler(decode(body)?, tables::time_to_live)),
            "ListTables" => Self::Read(handler(decode(body)?, tables::list)),
            "ListTagsOfResource" => Self::Read(handler(decode(body)?, tables::list_tags)),
            "DescribeStream" => Self::Read(handler(decode_unmodeled(body)?, streams::describe)),
            "GetShardIterator" => Self::Read(handler(decode_unmodeled(body)?, streams::iterator)),
            "ListStreams" => Self::Read(handler(decode_unmodeled(body)?, streams::list)),
            "GetRecords" => Self::GetRecords(decode_unmodeled(body)?),
            _ => match DataRequest::parse(name, body)? {
                None => return Ok(None),
                Some(DataRequest::Search(search)) => Self::Read(handler(*search, pages::read)),
                Some(DataRequest::Items(input)) => {
                    let access = if input.is_read() {
                        Self::Read
                    } else {
                        Self::Write
                    };
                    let token = idempotency::Token::new(&input, body)?;
                    access(Box::new(move |request, tx| {
                        items::execute(request, tx, &input, token.as_ref())
                    }))
                }
            },
        }))
    }
}

impl Tables {
    fn new(store: Store, scope: ArnScope, node_env: &NodeEnv) -> Self {
        Self {
            store,
            large_requests: Slots::new(LARGE_REQUESTS),
            has_changes: Notify::new(),
            scope,
            node_env: node_env.clone(),
        }
    }

    /// Executes an operation. Returns `None` if there is no such operation.
    async fn execute(
        self: &Arc<Self>,
        owner: &Owner,
        name: &str,
        body: Bytes,
    ) -> Result<Option<String>> {
        let account = owner.account();
        let (_slot, operation) = if body.len() <= SMALL_REQUEST_MAX_BYTES {
            (None, Operation::parse(name, &body)?)
        } else {
            let (slot, name) = (self.large_requests.acquire(account).await, name.to_owned());
            let parsed = blocking::run(move || Operation::parse(&name, &body));
            (Some(slot), parsed.await.map_err(internal)??)
        };
        let request = Request {
            tables: Arc::clone(self),
            owner: owner.clone(),
            now_ms: self.node_env.clock.unix_ms(),
        };

        let store = &self.store;
        Ok(Some(match operation {
            None => return Ok(None),
            Some(Operation::Read(run)) => store.read(account, move |tx| run(&request, tx)).await?,
            Some(Operation::Write(run)) => {
                store.write(account, move |tx| run(&request, tx)).await?
            }
            Some(Operation::Change(run)) => {
                let response = store.write(account, move |tx| run(&request, tx)).await?;
                self.has_changes.notify_one();
                response
            }
            Some(Operation::GetRecords(input)) => {
                streams::records(Arc::new(request), input).await?
            }
        }))
    }
}

fn error_response(error: &RequestError) -> JsonResponse {
    let status = StatusCode::from_u16(error.status());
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
                if error.status() >= 500 {
                    error!(%error, operation, "a request to DynamoDB failed");
                }
                error_response(&error)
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
            RequestFailure::Denied => RequestError::AccessDenied(text),
            RequestFailure::Unreadable => RequestError::Serialization(text),
            RequestFailure::Internal => RequestError::Internal(text),
        })
    }

    async fn maintain(self: Arc<Self>) {
        self.work().await;
    }
}
