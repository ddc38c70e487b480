//! Kinesis: data streams in a SQLite database.
//! - `shards` has the rules of shards: which one a record belongs to, splits and merges.
//! - `streams` creates, describes and deletes streams, and changes their settings.
//! - `records` writes and reads records.
//! - `consumers` stores the names of consumers.

mod consumers;
mod records;
mod shards;
mod streams;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use hearth_node::clock::SharedClock;
use hearth_node::{NodeEnv, blocking};
use http::StatusCode;
use rusqlite::{Connection, OptionalExtension as _, Transaction, TransactionBehavior, params};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tracing::{error, warn};

use crate::json::{Backend, JsonFrontend, JsonResponse, RequestFailure};
use crate::{Options, StartError};
use shards::Shard;

/// The tables. The number of a record is its sequence number, and no two streams share one.
const SCHEMA: &str = "
CREATE TABLE IF NOT EXISTS streams (
    id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT NOT NULL UNIQUE, document TEXT NOT NULL
) STRICT;
CREATE TABLE IF NOT EXISTS records (
    id INTEGER PRIMARY KEY AUTOINCREMENT, stream INTEGER NOT NULL, shard INTEGER NOT NULL,
    arrived INTEGER NOT NULL, key TEXT NOT NULL, data BLOB NOT NULL
) STRICT;
CREATE INDEX IF NOT EXISTS records_by_shard ON records (stream, shard, id);
CREATE INDEX IF NOT EXISTS records_by_age ON records (stream, arrived);
";
/// The maximum number of records that one transaction deletes. Writers wait for that long.
const DELETED_MAX: usize = 1_000;
const HOUR_MS: i64 = 3_600_000;

/// The streams of one directory.
pub(crate) struct Streams {
    database: Mutex<Connection>,
    clock: SharedClock,
    region: String,
    account: String,
}

/// A stream. Its records are in a table of their own.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Stream {
    name: String,
    arn: String,
    created: i64,
    is_on_demand: bool,
    retention_hours: i64,
    tags: BTreeMap<String, String>,
    /// The key that clients see. The database is not encrypted.
    encryption_key: Option<String>,
    metrics: BTreeSet<String>,
    shards: Vec<Shard>,
    /// The consumers by name, with the times at which they were registered.
    consumers: BTreeMap<String, i64>,
}

/// The reason why an operation was not executed.
#[derive(Debug)]
enum KinesisError {
    /// The name of AWS's exception, and its message.
    Refused(&'static str, String),
    Database(String),
}

impl<E: std::error::Error> From<E> for KinesisError {
    fn from(error: E) -> Self {
        Self::Database(error.to_string())
    }
}

type OperationResult = Result<Value, KinesisError>;

fn invalid(text: impl Display) -> KinesisError {
    KinesisError::Refused("InvalidArgumentException", text.to_string())
}

fn missing(text: impl Display) -> KinesisError {
    KinesisError::Refused("ResourceNotFoundException", text.to_string())
}

/// One request: its transaction, its time and its members.
struct Request<'a> {
    tx: &'a Transaction<'a>,
    region: &'a str,
    account: &'a str,
    now: i64,
    input: Map<String, Value>,
}

impl Request<'_> {
    /// Returns a request with other members, in the same transaction.
    fn with(&self, input: Map<String, Value>) -> Self {
        Self { input, ..*self }
    }

    fn text(&self, member: &str) -> Option<&str> {
        self.input.get(member)?.as_str()
    }

    fn number(&self, member: &str) -> Option<i64> {
        self.input.get(member)?.as_i64()
    }

    /// Returns the size of a page.
    fn limit(&self, member: &str, most: usize) -> usize {
        let request = self.number(member).and_then(|n| usize::try_from(n).ok());
        request.unwrap_or(most).clamp(1, most)
    }

    /// Returns a required member.
    fn required(&self, member: &str) -> Result<&str, KinesisError> {
        self.text(member).ok_or_else(|| {
            let text = format!(
                "1 validation error detected: Value null at '{member}' failed to satisfy constraint: Member must not be null"
            );
            KinesisError::Refused("ValidationException", text)
        })
    }

    /// Returns the number and the stream that the request names, by its name or by an ARN.
    fn stream(&self) -> Result<(i64, Stream), KinesisError> {
        let arns = ["StreamARN", "ResourceARN", "ConsumerARN"];
        let arn = arns.iter().find_map(|member| self.text(member));
        // After the name, the ARN of a consumer has more parts.
        let of_arn = arn.and_then(|arn| arn.split('/').nth(1));
        let given = self.text("StreamName");
        let name = given.or(of_arn);
        let name = name.ok_or_else(|| invalid("Either StreamName or StreamARN is required."))?;
        // Policies evaluate the whole ARN, so its other parts must match the stream, too.
        let arn = arn.filter(|_| given.is_none());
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

    fn named(&self, name: &str) -> Result<Option<(i64, Stream)>, KinesisError> {
        let found = self
            .tx
            .prepare_cached("SELECT id, document FROM streams WHERE name = ?1")?
            .query_row([name], |row| Ok((row.get(0)?, row.get::<_, String>(1)?)))
            .optional()?;
        let Some((id, document)) = found else {
            return Ok(None);
        };
        Ok(Some((id, serde_json::from_str(&document)?)))
    }

    /// Returns all streams with their numbers.
    fn all(&self) -> Result<Vec<(i64, Stream)>, KinesisError> {
        let mut select = self.tx.prepare("SELECT id, document FROM streams")?;
        let found = select.query_map([], |row| Ok((row.get(0)?, row.get::<_, String>(1)?)))?;
        let mut all = Vec::new();
        for found in found {
            let (id, document) = found?;
            all.push((id, serde_json::from_str(&document)?));
        }
        Ok(all)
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
        Err(KinesisError::Refused("ValidationException", text))
    }

    fn save(&self, id: i64, stream: &Stream) -> OperationResult {
        let document = serde_json::to_string(stream)?;
        let statement = "UPDATE streams SET document = ?2 WHERE id = ?1";
        self.tx.execute(statement, params![id, document])?;
        Ok(Value::Null)
    }

    /// Returns the number of the last record that was written to any stream.
    fn last_record(&self) -> Result<i64, KinesisError> {
        let statement = "SELECT seq FROM sqlite_sequence WHERE name = 'records'";
        let found = self.tx.query_row(statement, [], |row| row.get(0));
        Ok(found.optional()?.unwrap_or_default())
    }
}

type Handler = fn(&Request<'_>) -> OperationResult;

const OPERATIONS: [(&str, Handler); 32] = [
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
    ("UpdateShardCount", streams::scale),
    ("UpdateStreamMode", streams::set_mode),
];

/// Opens the streams of a directory.
pub(crate) async fn open(
    options: Options,
    seams: &NodeEnv,
) -> Result<JsonFrontend<Streams>, StartError> {
    let Options {
        dir,
        region,
        account,
        access_key_id,
        secret_access_key,
        ..
    } = options;
    let clock = seams.clock.clone();
    let opened = blocking::run(move || {
        std::fs::create_dir_all(&dir)?;
        let opened = Streams::open(&dir.join("streams.sqlite"), clock, (region, account));
        opened.map_err(|error| StartError::Database(error.to_string()))
    });
    let streams = opened
        .await
        .map_err(|error| StartError::Database(error.to_string()))??;
    Ok(JsonFrontend::new(
        streams,
        access_key_id,
        secret_access_key,
        seams,
    ))
}

impl Streams {
    fn open(
        file: &Path,
        clock: SharedClock,
        (region, account): (String, String),
    ) -> rusqlite::Result<Self> {
        let database = Connection::open(file)?;
        // A commit is synced to the disk before it returns.
        database.pragma_update(None, "journal_mode", "WAL")?;
        database.pragma_update(None, "synchronous", "FULL")?;
        database.execute_batch(SCHEMA)?;
        Ok(Self {
            database: Mutex::new(database),
            clock,
            region,
            account,
        })
    }

    /// Does the work in a transaction. An error rolls everything back.
    fn run(
        &self,
        input: Map<String, Value>,
        work: impl FnOnce(&Request<'_>) -> OperationResult,
    ) -> OperationResult {
        // A transaction that was lost with its thread was rolled back.
        let mut database = self.database.lock().unwrap_or_else(PoisonError::into_inner);
        let tx = database.transaction_with_behavior(TransactionBehavior::Immediate)?;
        let done = work(&Request {
            tx: &tx,
            region: &self.region,
            account: &self.account,
            now: i64::try_from(self.clock.unix_ms())?,
            input,
        })?;
        tx.commit()?;
        Ok(done)
    }
}

fn refusal(status: StatusCode, kind: &str, text: &str) -> JsonResponse {
    (
        status,
        json!({ "__type": kind, "message": text }).to_string(),
    )
}

impl Backend for Streams {
    const NAME: &'static str = "kinesis";
    const CONTENT_TYPE: &'static str = "application/x-amz-json-1.1";
    const BLOB: Option<&'static str> = Some("Data");

    fn answer(&self, operation: &str, body: &[u8]) -> JsonResponse {
        let known = OPERATIONS.iter().find(|(name, _)| *name == operation);
        let Some((_, handler)) = known else {
            return refusal(StatusCode::BAD_REQUEST, "UnknownOperationException", "");
        };
        if let Err(error) = crate::limits::check_kinesis_request(body) {
            return Self::problem(RequestFailure::Unreadable, error.to_string());
        }
        let input = match serde_json::from_slice(body) {
            Ok(input) => input,
            Err(error) => return Self::problem(RequestFailure::Unreadable, error.to_string()),
        };
        match self.run(input, handler) {
            Ok(Value::Null) => (StatusCode::OK, String::new()),
            Ok(response) => (StatusCode::OK, response.to_string()),
            Err(KinesisError::Refused(kind, text)) => refusal(StatusCode::BAD_REQUEST, kind, &text),
            Err(KinesisError::Database(error)) => {
                error!(error, operation, "a request to Kinesis failed");
                Self::problem(RequestFailure::Internal, error)
            }
        }
    }

    fn problem(problem: RequestFailure, text: String) -> JsonResponse {
        let (status, kind) = match problem {
            RequestFailure::Denied => (StatusCode::BAD_REQUEST, "AccessDeniedException"),
            RequestFailure::Unreadable => (StatusCode::BAD_REQUEST, "SerializationException"),
            RequestFailure::Internal => (StatusCode::INTERNAL_SERVER_ERROR, "InternalFailure"),
        };
        refusal(status, kind, &text)
    }

    /// Deletes the records and the closed shards that are older than their stream's retention
    /// period.
    fn tidy(&self) {
        loop {
            let mut deleted = 0;
            let done = self.run(Map::new(), |request| {
                deleted = streams::expire(request, DELETED_MAX)?;
                Ok(Value::Null)
            });
            if let Err(failure) = done {
                warn!(?failure, "old records of Kinesis cannot be deleted");
                return;
            }
            if deleted < DELETED_MAX {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests;
