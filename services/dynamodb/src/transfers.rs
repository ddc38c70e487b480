//! The requests with which a gateway runs an export or an import. The storage has the transfer's
//! state and items, and the gateway reads and writes S3 with the permissions of its caller.
//!
//! Gateways reject an operation with `_` in its name, so no client can send these requests.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::formats::ImportRecord;

/// The member that a gateway adds to `ExportTableToPointInTime` and `ImportTable`, with the caller.
pub const CALLER: &str = "HearthCaller";
/// The time for which a lease lasts after it was taken or renewed.
pub const LEASE_MS: u64 = 30_000;

/// A request from a gateway to the storage.
pub trait TransferRequest: Serialize {
    const OPERATION: &'static str;
    type Response: DeserializeOwned;
}

/// Takes the lease of a transfer that no gateway is working on.
#[derive(Debug, Serialize, Deserialize)]
pub struct Claim {
    /// The owners whose transfers are skipped.
    pub busy_owners: Vec<String>,
}

impl TransferRequest for Claim {
    const OPERATION: &'static str = "Transfer_Claim";
    type Response = Option<LeasedTransfer>;
}

/// The right to work on a transfer. A later lease has a higher number, and ends this one.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Lease {
    pub job: i64,
    pub number: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Direction {
    Export,
    Import,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct LeasedTransfer {
    pub lease: Lease,
    pub direction: Direction,
    /// The account, as the storage names it.
    pub owner: String,
    /// The value of [`CALLER`].
    pub caller: String,
    /// The `ExportDescription` or the `ImportTableDescription`, with the storage's names.
    pub description: Value,
    /// The last [`Update::progress`].
    pub progress: Option<String>,
}

/// Reads the next lines of an export.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReadLines {
    pub lease: Lease,
    /// The `next` of the previous page. It is empty for the first.
    pub start: String,
}

impl TransferRequest for ReadLines {
    const OPERATION: &'static str = "Transfer_ReadLines";
    type Response = LinePage;
}

#[derive(Debug, Serialize, Deserialize)]
pub struct LinePage {
    /// It may be empty before the last page.
    pub lines: String,
    pub count: u64,
    /// The size of the items, as AWS counts it.
    pub bytes: u64,
    pub next: Option<String>,
}

/// Renews a lease, and makes the other changes in the same transaction.
#[derive(Debug, Serialize, Deserialize)]
pub struct Update {
    pub lease: Lease,
    /// The gateway's state, from which another one can continue.
    pub progress: Option<String>,
    pub batch: Option<RecordBatch>,
    pub next: Continuation,
}

impl TransferRequest for Update {
    const OPERATION: &'static str = "Transfer_Update";
    /// Whether the gateway still has the lease.
    type Response = bool;
}

/// Consecutive records of a file that is imported.
#[derive(Debug, Serialize, Deserialize)]
pub struct RecordBatch {
    /// The key of the file's object.
    pub key: String,
    /// The number of the file's records before these.
    pub offset: u64,
    pub records: Vec<ImportRecord>,
}

/// The state of a transfer after an [`Update`].
#[derive(Debug, Serialize, Deserialize)]
pub enum Continuation {
    Keep,
    /// Any gateway may continue, after the transfers that have waited longer.
    Release,
    /// It has members to add to the description.
    Complete(Value),
    Fail {
        code: String,
        message: String,
    },
}

/// Deletes some backups, exports and imports of the request's owner, whose account is being deleted.
#[derive(Debug, Serialize, Deserialize)]
pub struct Purge {}

impl TransferRequest for Purge {
    const OPERATION: &'static str = "Transfer_Purge";
    /// Whether there may be more.
    type Response = bool;
}
