//! Kinesis: data streams in the store.
//! - `shards` has the rules of shards: which one a record belongs to, splits and merges.
//! - `streams` creates, describes and deletes streams, and changes their settings.
//! - `records` writes and reads records.
//! - `consumers` stores the names of consumers.
//! - `retention` deletes old records, and those of deleted streams.
//!
//! A sequence number comes from `next_id()`. Writers hold the lock of a shard from before they get
//! their numbers until they commit, so a reader that sees a record also sees all before it in its
//! shard. The order of the locks is: account, stream, shards.

mod consumers;
mod records;
mod retention;
mod shards;
mod streams;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use bytes::Bytes;
use hearth_node::blocking;
use hearth_node::clock::SharedClock;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use shards::Shard;
use tokio::sync::Notify;

use crate::json::{Backend, JsonResponse, Owner, RequestFailure, store_failure};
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
/// A larger body is parsed on a blocking thread.
const INLINE_MAX_BYTES: usize = 64 << 10;
const HOUR_MS: i64 = 3_600_000;

/// The Kinesis backend.
pub(crate) struct Streams {
    store: Store,
    clock: SharedClock,
    region: String,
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
    /// The name of AWS's exception, and its message.
    Rejected(&'static str, String),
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
    KinesisError::Rejected("InvalidArgumentException", text.to_string())
}

fn missing(text: impl Display) -> KinesisError {
    KinesisError::Rejected("ResourceNotFoundException", text.to_string())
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

/// One request: its transaction, its time and its members.
struct Request<'a, 't> {
    tx: &'a Transaction<'t>,
    access: StreamAccess,
    owner: &'a Owner,
    region: &'a str,
    account: &'a str,
    now: i64,
    input: &'a Map<String, Value>,
}

impl<'t> Request<'_, 't> {
    /// Returns a request with other members, in the same transaction.
    fn with<'b>(&'b self, input: &'b Map<String, Value>) -> Request<'b, 't> {
        Request { input, ..*self }
    }

    fn text(&self, member: &str) -> Option<&str> {
        self.input.get(member)?.as_str()
    }

    fn number(&self, member: &str) -> Option<i64> {
        self.input.get(member)?.as_i64()
    }

    /// Returns the size of a page.
    fn limit(&self, member: &str, max: usize) -> usize {
        let request = self.number(member).and_then(|n| usize::try_from(n).ok());
        request.unwrap_or(max).clamp(1, max)
    }

    /// Returns a required member.
    fn required(&self, member: &str) -> Result<&str, KinesisError> {
        self.text(member).ok_or_else(|| {
            let text = format!(
                "1 validation error detected: Value null at '{member}' failed to satisfy constraint: Member must not be null"
            );
            KinesisError::Rejected("ValidationException", text)
        })
    }

    /// Finds the stream that the request names by its name or by an ARN. Returns its id and its
    /// metadata.
    fn stream(&self) -> Result<(i64, Stream), KinesisError> {
        let arns = ["StreamARN", "ResourceARN", "ConsumerARN"];
        let arn = arns.iter().find_map(|member| self.text(member));
        let of_arn = arn.and_then(name_in_arn);
        let provided = self.text("StreamName");
        let name = provided.or(of_arn);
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
        Err(KinesisError::Rejected("AccessDeniedException", text))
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

    /// Returns the name of a new stream or consumer.
    fn new_name(&self, member: &str) -> Result<&str, KinesisError> {
        let name = self.required(member)?;
        let is_valid = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
        if (1..=128).contains(&name.len()) && name.chars().all(is_valid) {
            return Ok(name);
        }
        let text = format!(
            "1 validation error detected: Value '{name}' at '{member}' failed to satisfy constraint: Member must satisfy regular expression pattern: [a-zA-Z0-9_.-]+"
        );
        Err(KinesisError::Rejected("ValidationException", text))
    }

    fn save(&self, id: i64, stream: &Stream) -> OperationResult {
        stream.save(self.tx, id)?;
        Ok(Value::Null)
    }
}

type Handler = fn(&Request<'_, '_>) -> OperationResult;

const OPERATIONS: [(&str, Handler); 33] = [
    ("AddTagsToStream", streams::tag),
    ("CreateStream", streams::create),
    ("DecreaseStreamRetentionPeriod", streams::retain_shorter),
    ("DeleteStream", streams::delete),
    ("DeregisterStreamConsumer", consumers::deregister),
    ("DescribeLimits", streams::limits),
    ("DescribeStream", streams::describe),
    ("DescribeStreamConsumer", consumers::describe),
    ("DescribeStreamSummary", streams::summary),
    ("DisableEnhancedMonitoring", streams::unmonitor),
    ("EnableEnhancedMonitoring", streams::monitor),
    ("GetRecords", records::get),
    ("GetShardIterator", records::iterator),
    ("IncreaseStreamRetentionPeriod", streams::retain_longer),
    ("ListShards", streams::list_shards),
    ("ListStreamConsumers", consumers::list),
    ("ListStreams", streams::list),
    ("ListTagsForResource", streams::tags),
    ("ListTagsForStream", streams::tags),
    ("MergeShards", streams::merge),
    ("PutRecord", records::put),
    ("PutRecords", records::put_all),
    ("RegisterStreamConsumer", consumers::register),
    ("RemoveTagsFromStream", streams::untag),
    ("SplitShard", streams::split),
    ("StartStreamEncryption", streams::encrypt),
    ("StopStreamEncryption", streams::decrypt),
    ("SubscribeToShard", records::subscribe),
    ("TagResource", streams::tag),
    ("UntagResource", streams::untag),
    ("UpdateMaxRecordSize", streams::set_record_size),
    ("UpdateShardCount", streams::scale),
    ("UpdateStreamMode", streams::set_mode),
];

/// Returns the members of a request.
async fn parse(body: Bytes) -> Result<Map<String, Value>, KinesisError> {
    let is_small = body.len() <= INLINE_MAX_BYTES;
    let work = move || -> Result<Map<String, Value>, KinesisError> {
        let unreadable = |text: String| KinesisError::Rejected("SerializationException", text);
        crate::limits::check_kinesis_request(&body).map_err(|e| unreadable(e.to_string()))?;
        hearth_bounded::json::from_slice(&body).map_err(|e| unreadable(e.to_string()))
    };
    if is_small {
        return work();
    }
    blocking::run(work).await.map_err(internal)?
}

impl Streams {
    pub(crate) fn new(store: Store, region: &str, account: &str, clock: SharedClock) -> Self {
        Self {
            store,
            clock,
            region: region.to_owned(),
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
        body: Bytes,
    ) -> Result<String, KinesisError> {
        let Some(&(_, handler)) = OPERATIONS.iter().find(|(name, _)| *name == operation) else {
            return Err(KinesisError::Rejected(
                "UnknownOperationException",
                String::new(),
            ));
        };
        let (bytes, access) = (body.len() as u64, StreamAccess::for_operation(operation));
        let input = parse(body).await?;
        let mut reserved = None;
        if access != StreamAccess::Read && !has_verb(operation, DELETIONS) {
            let mut reservation = self.store.space().reserve(owner.account());
            // SDKs retry `LimitExceededException`, which would not help.
            let unwritten = reservation.grow(BLOCK_BYTES + bytes).map_err(|error| {
                KinesisError::Rejected("ValidationException", error.to_string())
            })?;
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
                region: &streams.region,
                account: &streams.account,
                now: streams.now(),
                input: &input,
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

/// The members by which `GetRecords` and `SubscribeToShard` name their stream.
#[derive(Deserialize)]
struct ReaderInput {
    #[serde(rename = "ShardIterator")]
    iterator: Option<String>,
    #[serde(rename = "ConsumerARN")]
    consumer: Option<String>,
}

impl Backend for Streams {
    const CONTENT_TYPE: &'static str = "application/x-amz-json-1.1";
    const BLOB: Option<&'static str> = Some("Data");

    async fn respond(self: Arc<Self>, owner: &Owner, operation: &str, body: Bytes) -> JsonResponse {
        match self.execute(owner, operation, body).await {
            Ok(response) => (StatusCode::OK, response),
            Err(KinesisError::Rejected(kind, text)) => {
                error_response(StatusCode::BAD_REQUEST, kind, &text)
            }
            Err(KinesisError::Store(error)) => store_failure(&error),
        }
    }

    fn topic(body: &[u8]) -> Option<String> {
        // Harmless: the request is executed once, and reports what is wrong with it.
        let input: ReaderInput = hearth_bounded::json::from_slice(body).ok()?;
        match input.iterator {
            Some(iterator) => records::read(&iterator).map(|[stream, ..]| id_topic(stream)),
            None => name_in_arn(&input.consumer?).map(stream_key),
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
