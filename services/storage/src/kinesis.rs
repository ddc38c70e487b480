//! Kinesis: data streams in the store.
//! - `shards` has the rules of shards: which one a record belongs to, splits and merges.
//! - `streams` creates, describes and deletes streams, and changes their settings.
//! - `records` writes and reads records.
//! - `consumers` stores the names of consumers, and `tags` has the tags of both.
//! - `selector` finds the members that name a stream.
//! - `retention` deletes old records, and those of deleted streams.
//!
//! A sequence number comes from `next_id()`. Writers hold the lock of a shard from before they get
//! their numbers until they commit, so a reader that sees a record also sees all before it in its
//! shard. The order of the locks is: account, stream, shards.

mod consumers;
mod records;
mod retention;
mod selector;
mod shards;
mod streams;
mod tags;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use hearth_aws_protocol::ErrorCode;
use hearth_aws_protocol::model::Input;
use hearth_kinesis::model::codes;
use hearth_node::blocking;
use hearth_node::clock::SharedClock;
use http::StatusCode;
use selector::StreamSelector;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use shards::Shard;
use tokio::sync::Notify;

use crate::json::{Backend, JsonInput, JsonResponse, Owner, RequestFailure, store_failure};
use crate::space::{BLOCK_BYTES, MANAGEMENT};
use crate::store::schema::{Table, Type};
use crate::store::usage::Resource;
use crate::store::{Lock, Store, StoreError, Transaction, from_stored, internal, params};

pub(crate) const TABLES: &[Table] = &[
    Table {
        name: "kinesis_streams",
        key: &[("name", Type::Text)],
        columns: &[
            ("id", Type::Integer),
            ("owner", Type::Text),
            ("open_shards", Type::Integer),
            ("is_on_demand", Type::Integer),
            ("document", Type::Text),
        ],
        indexes: &["id", "owner"],
    },
    Table {
        name: "kinesis_records",
        key: &[
            ("stream", Type::Integer),
            ("shard", Type::Integer),
            ("id", Type::Integer),
        ],
        columns: &[
            ("arrived", Type::Integer),
            ("partition_key", Type::Bytes),
            ("data", Type::Bytes),
        ],
        indexes: &["stream, arrived"],
    },
    // The deleted streams that may still have records.
    Table {
        name: "kinesis_deleted",
        key: &[("stream", Type::Integer)],
        columns: &[],
        indexes: &[],
    },
];
/// The verbs of the operations that change nothing.
const READS: &str = "Describe Get List Subscribe";
/// The verbs of the other operations that need no space.
const DELETIONS: &str = "Decrease Delete Deregister Remove Untag";
/// A larger input is decoded on a blocking thread.
const INLINE_MAX_BYTES: usize = 64 << 10;
const HOUR_MS: i64 = 3_600_000;

/// The Kinesis backend.
pub(crate) struct Streams {
    store: Store,
    clock: SharedClock,
    arn_prefix: String,
    account: String,
    /// Notified when a request has left records to delete.
    has_garbage: Notify,
}

/// The metadata of a Kinesis stream. Its records are in a separate table.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Stream {
    name: String,
    arn: String,
    created: i64,
    is_on_demand: bool,
    retention_hours: i64,
    tags: BTreeMap<String, String>,
    /// The KMS key that is reported to clients. It has no effect, because the database is not
    /// encrypted.
    encryption_key: Option<String>,
    metrics: BTreeSet<String>,
    shards: Vec<Shard>,
    /// The consumers by name, with the times at which they were registered.
    consumers: BTreeMap<String, i64>,
    /// The tags of the consumers, by their names.
    #[serde(default)]
    consumer_tags: BTreeMap<String, BTreeMap<String, String>>,
    /// The largest record, if it was configured.
    record_max_kib: Option<usize>,
}

impl Stream {
    /// Returns what the stream with this id and its records count for.
    fn resource(&self, id: i64) -> Resource {
        Resource {
            name: format!("kinesis/{id}"),
            owner: owner_of(&self.name).to_owned(),
        }
    }

    fn open_shards(&self) -> usize {
        let open = self.shards.iter().filter(|shard| shard.closed.is_none());
        open.count()
    }

    /// Wakes the readers at the commit. An iterator has the id, and a subscription has the name.
    fn notify(&self, tx: &Transaction<'_>, id: i64) {
        tx.notify(&id_topic(id));
        tx.notify(&stream_key(&self.name));
    }

    /// Returns the id and the metadata of the stream with this name.
    fn load(tx: &Transaction<'_>, name: &str) -> Result<Option<(i64, Self)>, StoreError> {
        let sql = "SELECT id, document FROM kinesis_streams WHERE name = $1";
        let Some((id, document)) = tx.first::<(i64, String)>(sql, params![name])? else {
            return Ok(None);
        };
        Ok(Some((id, from_stored(&document)?)))
    }

    /// Creates or replaces the stream's row. The transaction must have its exclusive lock.
    fn save(&self, tx: &Transaction<'_>, id: i64) -> Result<(), StoreError> {
        let sql = "SELECT octet_length(document) FROM kinesis_streams WHERE name = $1";
        let before = tx.first::<(i64,)>(sql, params![self.name])?;
        let (document, resource) = (serde_json::to_string(self)?, self.resource(id));
        let bytes = i64::try_from(document.len()).map_err(internal)?;
        let added = match before {
            Some((before,)) => bytes - before,
            None => bytes + BLOCK_BYTES.cast_signed(),
        };
        tx.count(&resource, 0, added);
        self.notify(tx, id);
        tx.execute(
            "INSERT INTO kinesis_streams VALUES ($1, $2, $3, $4, $5, $6) ON CONFLICT (name)
                DO UPDATE SET open_shards = $4, is_on_demand = $5, document = $6",
            params![
                self.name,
                id,
                resource.owner,
                self.open_shards(),
                self.is_on_demand,
                document
            ],
        )
    }
}

/// Returns the account of a stream. Gateways put `acct-ID.` before the names of member accounts.
fn owner_of(name: &str) -> &str {
    let prefixed = name
        .strip_prefix("acct-")
        .and_then(|rest| rest.split_once('.'));
    let is_id = |id: &&str| id.len() == 12 && id.bytes().all(|c| c.is_ascii_digit());
    prefixed
        .map(|(id, _)| id)
        .filter(is_id)
        .unwrap_or(MANAGEMENT)
}

/// Returns the name of a stream's lock, and of the topic of its subscriptions.
fn stream_key(name: &str) -> String {
    format!("kinesis/stream/{name}")
}

fn id_topic(id: i64) -> String {
    format!("kinesis/id/{id}")
}

/// Returns the name of the stream in the ARN of a stream or of a consumer.
fn name_in_arn(arn: &str) -> Option<&str> {
    arn.split('/').nth(1)
}

/// The reason why an operation was not executed.
#[derive(Debug)]
enum KinesisError {
    /// AWS's error code, and the message.
    Rejected(ErrorCode, String),
    Store(StoreError),
}

impl From<StoreError> for KinesisError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl From<serde_json::Error> for KinesisError {
    fn from(error: serde_json::Error) -> Self {
        Self::Store(error.into())
    }
}

type OperationResult = Result<Value, KinesisError>;

fn invalid(text: impl Display) -> KinesisError {
    KinesisError::Rejected(codes::INVALID_ARGUMENT, text.to_string())
}

fn missing(text: impl Display) -> KinesisError {
    KinesisError::Rejected(codes::RESOURCE_NOT_FOUND, text.to_string())
}

fn exceeded(text: String) -> KinesisError {
    KinesisError::Rejected(codes::LIMIT_EXCEEDED, text)
}

/// Returns the size of a page, which is at most `max`.
fn page_size(requested: Option<i32>, max: usize) -> usize {
    requested.map_or(max, |size| max.min(size.unsigned_abs() as usize))
}

fn has_verb(operation: &str, verbs: &str) -> bool {
    verbs.split(' ').any(|verb| operation.starts_with(verb))
}

/// An operation's use of its stream, which determines the lock that it takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StreamAccess {
    Read,
    Append,
    Change,
}

impl StreamAccess {
    fn for_operation(operation: &str) -> Self {
        match operation {
            "PutRecord" | "PutRecords" => Self::Append,
            _ if has_verb(operation, READS) => Self::Read,
            _ => Self::Change,
        }
    }
}

/// One request: its transaction, its owner and its time.
struct Request<'a, 't> {
    tx: &'a Transaction<'t>,
    access: StreamAccess,
    owner: &'a Owner,
    /// The start of the ARN of a stream as it is stored, up to its name.
    arn_prefix: &'a str,
    /// The id of the owner, for messages.
    account: &'a str,
    now: i64,
}

impl Request<'_, '_> {
    /// Finds a stream by its name or by an ARN. Returns its id and its metadata.
    fn stream<'s>(
        &self,
        selector: impl Into<StreamSelector<'s>>,
    ) -> Result<(i64, Stream), KinesisError> {
        let StreamSelector {
            name: provided,
            arn,
        } = selector.into();
        let name = provided.or_else(|| name_in_arn(arn?));
        let name = name.ok_or_else(|| invalid("Either StreamName or StreamARN is required."))?;
        // The lookup uses only the name, but policies were evaluated against the whole ARN. So the
        // rest of the ARN must match the stream's too.
        let arn = arn.filter(|_| provided.is_none());
        let fits = |stream: &Stream| {
            let is_whole = |rest: &str| rest.is_empty() || rest.starts_with('/');
            arn.is_none_or(|arn| arn.strip_prefix(&*stream.arn).is_some_and(is_whole))
        };
        let found = self.named(name)?.filter(|(_, stream)| fits(stream));
        found.ok_or_else(|| {
            let account = self.account;
            missing(format!("Stream {name} under account {account} not found."))
        })
    }

    /// Rejects the name of another account's stream.
    fn check_owner(&self, name: &str) -> Result<(), KinesisError> {
        if self.owner.may_use(owner_of(name)) {
            return Ok(());
        }
        let text = Owner::DENIED.to_owned();
        Err(KinesisError::Rejected(codes::ACCESS_DENIED, text))
    }

    /// Locks the stream with this name as the operation needs it, and reads it.
    fn named(&self, name: &str) -> Result<Option<(i64, Stream)>, KinesisError> {
        self.check_owner(name)?;
        match self.access {
            StreamAccess::Read => {}
            StreamAccess::Append => self.tx.lock([Lock::shared(stream_key(name))]),
            StreamAccess::Change => self.tx.lock([Lock::exclusive(stream_key(name))]),
        }
        Ok(Stream::load(self.tx, name)?)
    }

    /// Changes the metadata of a stream.
    fn change<'s>(
        &self,
        selector: impl Into<StreamSelector<'s>>,
        work: impl FnOnce(&mut Stream) -> Result<(), KinesisError>,
    ) -> OperationResult {
        let (id, mut stream) = self.stream(selector)?;
        work(&mut stream)?;
        self.save(id, &stream)
    }

    fn save(&self, id: i64, stream: &Stream) -> OperationResult {
        stream.save(self.tx, id)?;
        Ok(Value::Null)
    }
}

/// An operation with its decoded input. It runs again if the connection to the database is lost.
type Handler = Box<dyn Fn(&Request<'_, '_>) -> OperationResult + Send>;
type Decoder = fn(Map<String, Value>) -> Result<Handler, KinesisError>;

fn decode<I: Input + Send + 'static>(
    members: Map<String, Value>,
    run: fn(&Request<'_, '_>, &I) -> OperationResult,
) -> Result<Handler, KinesisError> {
    let input = hearth_kinesis::decode(members)
        .map_err(|error| KinesisError::Rejected(error.code(), error.message().to_owned()))?;
    Ok(Box::new(move |request| run(request, &input)))
}

macro_rules! operations {
    ($($name:ident => $run:path,)*) => {
        &[$((stringify!($name), |members| decode(members, $run))),*]
    };
}

const OPERATIONS: &[(&str, Decoder)] = operations! {
    AddTagsToStream => tags::add,
    CreateStream => streams::create,
    DecreaseStreamRetentionPeriod => streams::retain_shorter,
    DeleteStream => streams::delete,
    DeregisterStreamConsumer => consumers::deregister,
    DescribeLimits => streams::limits,
    DescribeStream => streams::describe,
    DescribeStreamConsumer => consumers::describe,
    DescribeStreamSummary => streams::summary,
    DisableEnhancedMonitoring => streams::unmonitor,
    EnableEnhancedMonitoring => streams::monitor,
    GetRecords => records::get,
    GetShardIterator => records::iterator,
    IncreaseStreamRetentionPeriod => streams::retain_longer,
    ListShards => streams::list_shards,
    ListStreamConsumers => consumers::list,
    ListStreams => streams::list,
    ListTagsForResource => tags::list_for_resource,
    ListTagsForStream => tags::list,
    MergeShards => streams::merge,
    PutRecord => records::put,
    PutRecords => records::put_all,
    RegisterStreamConsumer => consumers::register,
    RemoveTagsFromStream => tags::remove,
    SplitShard => streams::split,
    StartStreamEncryption => streams::encrypt,
    StopStreamEncryption => streams::decrypt,
    SubscribeToShard => records::subscribe,
    TagResource => tags::tag_resource,
    UntagResource => tags::untag_resource,
    UpdateMaxRecordSize => streams::set_record_size,
    UpdateShardCount => streams::scale,
    UpdateStreamMode => streams::set_mode,
};

impl Streams {
    pub(crate) fn new(store: Store, region: &str, account: &str, clock: SharedClock) -> Self {
        Self {
            store,
            clock,
            arn_prefix: format!("arn:aws:kinesis:{region}:{account}:stream/"),
            account: account.to_owned(),
            has_garbage: Notify::new(),
        }
    }

    fn now(&self) -> i64 {
        self.clock.unix_ms().cast_signed()
    }

    /// Executes an operation in one transaction, if its account has the space that it needs.
    /// Returns the body of the response.
    async fn execute(
        self: Arc<Self>,
        owner: &Owner,
        operation: &str,
        input: JsonInput,
    ) -> Result<String, KinesisError> {
        let Some(&(_, decoder)) = OPERATIONS.iter().find(|(name, _)| *name == operation) else {
            return Err(KinesisError::Rejected(
                codes::UNKNOWN_OPERATION,
                String::new(),
            ));
        };
        let (bytes, access) = (input.size(), StreamAccess::for_operation(operation));
        let decode = move || {
            let unreadable = |text| KinesisError::Rejected(codes::SERIALIZATION, text);
            decoder(input.into_members().map_err(unreadable)?)
        };
        let handler = if bytes <= INLINE_MAX_BYTES {
            decode()?
        } else {
            blocking::run(decode).await.map_err(internal)??
        };

        let mut reserved = None;
        if access != StreamAccess::Read && !has_verb(operation, DELETIONS) {
            let mut reservation = self.store.space().reserve(owner.account());
            // SDKs retry `LimitExceededException`, which would not help.
            let unwritten = reservation
                .grow(BLOCK_BYTES + bytes as u64)
                .map_err(|error| KinesisError::Rejected(codes::VALIDATION, error.to_string()))?;
            reserved = Some((reservation, unwritten));
        }
        let (streams, named_owner) = (Arc::clone(&self), owner.clone());
        let work = move |tx: &Transaction<'_>| -> Result<String, KinesisError> {
            // The transaction owns the reservation, because it continues if the client disconnects.
            let _reserved = &reserved;
            let response = handler(&Request {
                tx,
                access,
                owner: &named_owner,
                arn_prefix: &streams.arn_prefix,
                account: match named_owner.account() {
                    MANAGEMENT => &streams.account,
                    member => member,
                },
                now: streams.now(),
            })?;
            Ok(match response {
                Value::Null => String::new(),
                response => response.to_string(),
            })
        };
        if access == StreamAccess::Read {
            return self.store.read(owner.account(), work).await;
        }
        let response = self.store.write(owner.account(), work).await?;
        if has_verb(operation, "Decrease Delete") {
            self.has_garbage.notify_one();
        }
        Ok(response)
    }
}

fn error_response(status: StatusCode, kind: &str, text: &str) -> JsonResponse {
    (
        status,
        json!({ "__type": kind, "message": text }).to_string(),
    )
}

impl Backend for Streams {
    const CONTENT_TYPE: &'static str = "application/x-amz-json-1.1";
    const BLOB: Option<&'static str> = Some("Data");

    async fn respond(
        self: Arc<Self>,
        owner: &Owner,
        operation: &str,
        input: JsonInput,
    ) -> JsonResponse {
        match self.execute(owner, operation, input).await {
            Ok(response) => (StatusCode::OK, response),
            Err(KinesisError::Rejected(code, text)) => {
                error_response(StatusCode::BAD_REQUEST, code.name, &text)
            }
            Err(KinesisError::Store(error)) => store_failure(&error),
        }
    }

    fn topic(members: &Map<String, Value>) -> Option<String> {
        match members.get("ShardIterator").and_then(Value::as_str) {
            Some(iterator) => records::read(iterator).map(|[stream, ..]| id_topic(stream)),
            None => name_in_arn(members.get("ConsumerARN")?.as_str()?).map(stream_key),
        }
    }

    fn store(&self) -> &Store {
        &self.store
    }

    fn problem(problem: RequestFailure, text: String) -> JsonResponse {
        let (status, kind) = match problem {
            RequestFailure::Unreadable => (StatusCode::BAD_REQUEST, "SerializationException"),
            RequestFailure::Internal => (StatusCode::INTERNAL_SERVER_ERROR, "InternalFailure"),
        };
        error_response(status, kind, &text)
    }

    async fn maintain(self: Arc<Self>) {
        retention::run(&self).await;
    }
}
