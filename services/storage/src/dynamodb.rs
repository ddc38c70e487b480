//! DynamoDB: tables as rows of the store (ADR 72). A request is one transaction. `hearth-dynamodb`
//! decodes and evaluates it, and this module reads and writes its rows (ADR 77).
//! - `items`, `pages`, `tables` and `streams` have the operations, and `background` the other work.
//! - `catalog` has the tables, `format` the stored form of their definitions, and `rows` their items.
//! - `recovery`, `backups` and `transfers` copy tables, with `jobs` that read a table's `history`.
//!   `archive` has their descriptions.
//! - `idempotency` keeps tokens with a `digest` of their request.

mod archive;
mod background;
mod backups;
mod catalog;
mod digest;
mod format;
mod history;
mod idempotency;
mod items;
mod jobs;
mod pages;
mod recovery;
mod rows;
mod streams;
mod tables;
#[cfg(test)]
mod tests;
mod transfers;

use std::sync::Arc;

use bytes::Bytes;
use hearth_aws_protocol::model::Input;
use hearth_core::account::storage_prefix;
use hearth_core::ids::AccountId;
use hearth_dynamodb::tables::ArnScope;
use hearth_dynamodb::transfers::{Claim, Purge, ReadLines, TransferRequest as _, Update};
use hearth_dynamodb::{DataRequest, RequestError, TableSchema, decode_members, decode_unmodeled};
use hearth_node::slots::Slots;
use hearth_node::{NodeEnv, blocking};
use http::StatusCode;
use serde_json::{Map, Value};
use tokio::sync::Notify;
use tracing::error;

pub(crate) use self::backups::creation_input;
pub(crate) use self::catalog::TABLES;
use self::catalog::Table;
use self::recovery::RestoreInput;
use self::transfers::TransferInput;
use crate::json::{Backend, JsonInput, JsonResponse, Owner, RequestFailure, store_failure};
use crate::space::MANAGEMENT;
use crate::store::{Store, StoreError, Transaction, internal};

/// A larger request is parsed on a blocking thread. Its parsed form can be twenty times as large, so
/// only [`LARGE_REQUESTS`] of them are in memory at a time.
const SMALL_REQUEST_MAX_BYTES: usize = 16 << 10;
const LARGE_REQUESTS: usize = 12;
/// The response to operations that do not exist here.
const UNKNOWN_OPERATION: &str = concat!(
    r#"{"__type":"com.amazon.coral.service#UnknownOperationException","#,
    r#""message":"Hearth's DynamoDB does not have this operation. "#,
    r#"It has no global tables, bulk operations or vector search."}"#,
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
    /// Notified when an index must be built, or rows must be copied or deleted.
    has_changes: Notify,
    scope: ArnScope,
    node_env: NodeEnv,
}

/// The account whose tables a request names.
#[derive(Clone, Debug)]
pub struct TableOwner {
    pub account: AccountId,
    /// The bytes that a member account may store.
    pub quota: Option<u64>,
}

/// The parts of a request that are the same for all operations.
struct Request {
    tables: Arc<Tables>,
    owner: Owner,
    /// The region and the account of the ARNs in the request.
    scope: ArnScope,
    /// The start of the keys of the owner's tables. It is empty for the management account, and if
    /// the names in the request are keys already.
    prefix: String,
    /// The time of its arrival, in milliseconds since 1970.
    now_ms: u64,
}

impl Request {
    /// Returns the name in a `TableName`, which may be an ARN.
    fn table_name<'a>(&self, text: &'a str) -> Result<&'a str> {
        Ok(self.scope.table_name(text)?)
    }

    /// Returns the key of the table in a `TableName`.
    fn table_key(&self, text: &str) -> Result<String> {
        Ok([&self.prefix, self.table_name(text)?].concat())
    }

    /// Returns the schema of a table, with the name that the request's account knows.
    fn schema<'a>(&self, table: &'a Table) -> TableSchema<'a> {
        TableSchema {
            name: table.name.strip_prefix(&self.prefix).unwrap_or(&table.name),
            ..table.schema()
        }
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

    /// Finds a table whose items a request may use.
    fn find_active_table(&self, tx: &Transaction<'_>, name: &str) -> Result<Option<Table>> {
        Ok(self.find_table(tx, name)?.filter(|table| !table.is_filling))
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
type Handler = Box<dyn Fn(&Request, &Transaction<'_>) -> Result<String> + Send + Sync>;

/// An operation's use of the store.
enum Operation {
    Read(Handler),
    /// A read that is eventually consistent on AWS.
    EventualRead(Handler),
    Write(Handler),
    /// A write after which there may be background work.
    Change(Handler),
    GetRecords(streams::GetRecordsInput),
}

fn handler<I: Send + Sync + 'static>(
    input: I,
    run: fn(&Request, &Transaction<'_>, &I) -> Result<String>,
) -> Handler {
    Box::new(move |request, tx| run(request, tx, &input))
}

impl Operation {
    /// Decodes a request. Returns `None` if there is no such operation.
    fn parse(name: &str, input: JsonInput) -> Result<Option<Self>> {
        if let JsonInput::Text(body) = &input
            && DataRequest::OPERATIONS.contains(&name)
        {
            return Self::parse_on_items(name, body);
        }
        let members = &input.into_members().map_err(RequestError::Serialization)?;
        Ok(Some(match name {
            "CreateTable" => Self::Change(handler(decode_members(members)?, tables::create)),
            "DeleteTable" => Self::Change(handler(decode_members(members)?, tables::delete)),
            "TagResource" => Self::Write(handler(decode_members(members)?, tables::tag)),
            "UntagResource" => Self::Write(handler(decode_members(members)?, tables::untag)),
            "UpdateTable" => Self::Change(handler(decode_members(members)?, tables::update)),
            "UpdateTimeToLive" => Self::Change(handler(
                decode_members(members)?,
                tables::update_time_to_live,
            )),
            "DescribeContributorInsights" => Self::Read(handler(
                decode_members(members)?,
                tables::contributor_insights,
            )),
            "DescribeKinesisStreamingDestination" => Self::Read(handler(
                decode_members(members)?,
                tables::kinesis_destinations,
            )),
            // A gateway needs this and the tags to authorize a read.
            "DescribeTable" => {
                Self::EventualRead(handler(decode_members(members)?, tables::describe))
            }
            "DescribeTimeToLive" => {
                Self::Read(handler(decode_members(members)?, tables::time_to_live))
            }
            "ListTables" => Self::Read(handler(decode_members(members)?, tables::list)),
            "ListTagsOfResource" => {
                Self::EventualRead(handler(decode_members(members)?, tables::list_tags))
            }
            "DescribeStream" => Self::Read(handler(decode_unmodeled(members)?, streams::describe)),
            "GetShardIterator" => {
                Self::Read(handler(decode_unmodeled(members)?, streams::iterator))
            }
            "ListStreams" => Self::Read(handler(decode_unmodeled(members)?, streams::list)),
            "GetRecords" => Self::GetRecords(decode_unmodeled(members)?),
            _ => return Self::parse_recovery(name, members),
        }))
    }

    /// Decodes a request on backups, restores, exports or imports.
    fn parse_recovery(name: &str, members: &Map<String, Value>) -> Result<Option<Self>> {
        fn restore<I: Input>(members: &Map<String, Value>) -> Result<RestoreInput<I>> {
            let (all, target) = (decode_members(members)?, decode_unmodeled(members)?);
            Ok(RestoreInput { all, target })
        }

        Ok(Some(match name {
            "CreateBackup" => Self::Change(handler(decode_members(members)?, backups::create)),
            "DeleteBackup" => Self::Change(handler(decode_members(members)?, backups::delete)),
            "DescribeBackup" => Self::Read(handler(decode_members(members)?, backups::describe)),
            "ListBackups" => Self::Read(handler(decode_members(members)?, backups::list)),
            "RestoreTableFromBackup" => Self::Change(handler(restore(members)?, backups::restore)),

            "DescribeContinuousBackups" => {
                Self::Read(handler(decode_members(members)?, recovery::describe))
            }
            "RestoreTableToPointInTime" => {
                Self::Change(handler(restore(members)?, recovery::restore))
            }
            "UpdateContinuousBackups" => {
                Self::Change(handler(decode_members(members)?, recovery::update))
            }

            "DescribeExport" => Self::Read(handler(
                decode_members(members)?,
                transfers::describe_export,
            )),
            "DescribeImport" => Self::Read(handler(
                decode_members(members)?,
                transfers::describe_import,
            )),
            "ExportTableToPointInTime" => {
                Self::Write(handler(TransferInput::decode(members)?, transfers::export))
            }
            "ImportTable" => {
                Self::Write(handler(TransferInput::decode(members)?, transfers::import))
            }
            "ListExports" => Self::Read(handler(decode_members(members)?, transfers::list_exports)),
            "ListImports" => Self::Read(handler(decode_members(members)?, transfers::list_imports)),

            Claim::OPERATION => Self::Write(handler(decode_unmodeled(members)?, transfers::claim)),
            Purge::OPERATION => Self::Change(handler(decode_unmodeled(members)?, backups::purge)),
            ReadLines::OPERATION => {
                Self::Read(handler(decode_unmodeled(members)?, transfers::read_lines))
            }
            Update::OPERATION => {
                Self::Write(handler(decode_unmodeled(members)?, transfers::update))
            }
            _ => return Ok(None),
        }))
    }

    fn parse_on_items(name: &str, body: &[u8]) -> Result<Option<Self>> {
        let request = DataRequest::parse(name, body)?;
        request
            .map(|request| Self::on_items(request, body))
            .transpose()
    }

    /// `body` is the text from which `request` was decoded.
    fn on_items(request: DataRequest, body: &[u8]) -> Result<Self> {
        let access = match (request.is_read(), request.is_eventually_consistent()) {
            (false, _) => Self::Write,
            (true, false) => Self::Read,
            (true, true) => Self::EventualRead,
        };
        let input = match request {
            DataRequest::Search(search) => return Ok(access(handler(*search, pages::read))),
            DataRequest::Items(input) => input,
        };
        let token = idempotency::Token::new(&input, body)?;
        Ok(access(Box::new(move |request, tx| {
            items::execute(request, tx, &input, token.as_ref())
        })))
    }
}

impl Tables {
    pub(crate) fn new(store: Store, region: &str, account: &str, node_env: &NodeEnv) -> Self {
        Self {
            store,
            large_requests: Slots::new(LARGE_REQUESTS),
            has_changes: Notify::new(),
            scope: ArnScope {
                region: region.to_owned(),
                account: account.to_owned(),
            },
            node_env: node_env.clone(),
        }
    }

    fn request(self: &Arc<Self>, owner: Owner) -> Request {
        Request {
            tables: Arc::clone(self),
            owner,
            scope: self.scope.clone(),
            prefix: String::new(),
            now_ms: self.node_env.clock.unix_ms(),
        }
    }

    /// Returns a request that can reach only the tables of one account, by the names that it knows.
    fn request_in_account(self: &Arc<Self>, owner: &str) -> Request {
        let mut request = self.request(Owner(Some(owner.to_owned())));
        if owner != MANAGEMENT {
            owner.clone_into(&mut request.scope.account);
            request.prefix = storage_prefix(owner);
        }
        request
    }

    /// Executes a decoded request.
    pub(crate) async fn execute_for(
        self: &Arc<Self>,
        owner: &TableOwner,
        input: DataRequest,
        body: Bytes,
    ) -> JsonResponse {
        let mut account = owner.account.as_str();
        if account == self.scope.account {
            account = MANAGEMENT;
        } else {
            self.store.space().set_quota(account, owner.quota);
        }
        let request = self.request_in_account(account);
        let size = body.len();
        let build = move || Operation::on_items(input, &body).map(Some);
        self.execute(request, size, build).await
    }

    /// Executes the operation that `build` returns for a body of `size` bytes.
    async fn execute(
        &self,
        request: Request,
        size: usize,
        build: impl FnOnce() -> Result<Option<Operation>> + Send + 'static,
    ) -> JsonResponse {
        let executed = async {
            let (_slot, operation) = if size <= SMALL_REQUEST_MAX_BYTES {
                (None, build()?)
            } else {
                let slot = self.large_requests.acquire(request.owner.account()).await;
                (Some(slot), blocking::run(build).await.map_err(internal)??)
            };
            Ok(match operation {
                Some(operation) => (StatusCode::OK, self.run(request, operation).await?),
                None => (StatusCode::BAD_REQUEST, UNKNOWN_OPERATION.to_owned()),
            })
        };
        executed.await.unwrap_or_else(|error| match error {
            DynamoError::Store(error) => store_failure(&error),
            DynamoError::Request(error) => {
                if error.status() >= 500 {
                    error!(%error, "a request to DynamoDB failed");
                }
                error_response(&error)
            }
        })
    }

    async fn run(&self, request: Request, operation: Operation) -> Result<String> {
        let (store, account) = (&self.store, &request.owner.account().to_owned());
        match operation {
            Operation::Read(run) => store.read(account, move |tx| run(&request, tx)).await,
            Operation::EventualRead(run) => {
                store
                    .read_eventually(account, move |tx| run(&request, tx))
                    .await
            }
            Operation::Write(run) => store.write(account, move |tx| run(&request, tx)).await,
            Operation::Change(run) => {
                let response = store.write(account, move |tx| run(&request, tx)).await?;
                self.has_changes.notify_one();
                Ok(response)
            }
            Operation::GetRecords(input) => streams::records(Arc::new(request), input).await,
        }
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
    const CONTENT_TYPE: &'static str = "application/x-amz-json-1.0";
    const HAS_CRC32: bool = true;

    async fn respond(
        self: Arc<Self>,
        owner: &Owner,
        operation: &str,
        input: JsonInput,
    ) -> JsonResponse {
        let (name, size) = (operation.to_owned(), input.size());
        let parse = move || Operation::parse(&name, input);
        self.execute(self.request(owner.clone()), size, parse).await
    }

    async fn respond_in_account(
        self: Arc<Self>,
        owner: &Owner,
        operation: &str,
        body: Bytes,
    ) -> JsonResponse {
        let (name, size) = (operation.to_owned(), body.len());
        let parse = move || Operation::parse_on_items(&name, &body);
        let request = self.request_in_account(owner.account());
        self.execute(request, size, parse).await
    }

    fn topic(members: &Map<String, Value>) -> Option<String> {
        streams::topic(members.get("ShardIterator")?.as_str()?)
    }

    fn store(&self) -> &Store {
        &self.store
    }

    fn problem(problem: RequestFailure, text: String) -> JsonResponse {
        error_response(&match problem {
            RequestFailure::Unreadable => RequestError::Serialization(text),
            RequestFailure::Internal => RequestError::Internal(text),
        })
    }

    async fn maintain(self: Arc<Self>) {
        self.work().await;
    }
}
