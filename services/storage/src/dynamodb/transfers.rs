//! Exports to S3 and imports from it. This module has their operations, and the storage's side of
//! [`hearth_dynamodb::transfers`]. Sources:
//! <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/S3DataExport.HowItWorks.html>,
//! <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/S3DataImport.HowItWorks.html>

mod exports;
mod imports;

use aws_lc_rs::digest::{SHA256, digest};
use hearth_aws_protocol::Timestamp;
use hearth_dynamodb::RequestError;
use hearth_dynamodb::transfers::{
    CALLER, Claim, Continuation, Direction, LEASE_MS, Lease, LeasedTransfer, Update,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use self::exports::ExportPlan;
pub(super) use self::exports::{describe_export, export, list_exports, read_lines};
pub(super) use self::imports::{describe_import, import, list_imports};
use super::archive::{self, ArchiveEntry, EntryArn, Listing};
use super::history::{DAY_MS, Snapshot};
use super::jobs::{self, Job, NewTable, Work};
use super::{Request, Result, invalid};
use crate::space::BLOCK_BYTES;
use crate::store::{StoreError, Transaction};

/// "Export and import task metadata is retained for 90 days."
const RETENTION_MS: u64 = 90 * DAY_MS;
/// "A client token is valid for 8 hours."
const TOKEN_MS: u64 = 8 * 3_600_000;
/// The leases in a row without progress after which a transfer fails. They take at least an hour.
const ATTEMPTS_MAX: u64 = 120;
const CANDIDATES_MAX: usize = 4;
const PAGE_MAX: i32 = 25;
/// The longest request, because its members are stored in the description.
const INPUT_MAX_BYTES: usize = 64 << 10;

/// The input of a transfer, with the caller that its gateway has added.
pub(super) struct TransferInput<I> {
    all: I,
    caller: String,
    /// The members without the caller.
    members: Value,
}

impl<I: hearth_aws_protocol::model::Input> TransferInput<I> {
    pub(super) fn decode(members: &Map<String, Value>) -> Result<Self> {
        let (all, mut members) = (hearth_dynamodb::decode_members(members)?, members.clone());
        let Some(Value::String(caller)) = members.remove(CALLER) else {
            return Err(invalid(
                "This gateway cannot run exports and imports. Ask the operator to upgrade it.",
            ));
        };
        members.retain(|_, value| !value.is_null());
        let members = Value::Object(members);
        if members.to_string().len() > INPUT_MAX_BYTES {
            return Err(invalid(format!(
                "The request must be smaller than {INPUT_MAX_BYTES} bytes."
            )));
        }
        Ok(Self {
            all,
            caller,
            members,
        })
    }
}

/// The description of an export or an import.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Transfer {
    direction: Direction,
    id: String,
    table: String,
    /// It is set when the transfer ends.
    expires_ms: Option<u64>,
    description: Value,
}

/// Returns the kind in ARNs, and the word with which the names of members start.
fn names(direction: Direction) -> (&'static str, &'static str) {
    match direction {
        Direction::Export => ("export", "Export"),
        Direction::Import => ("import", "Import"),
    }
}

impl ArchiveEntry for Transfer {
    fn kind(&self) -> &'static str {
        names(self.direction).0
    }

    fn id(&self) -> &str {
        &self.id
    }

    fn expires_ms(&self) -> Option<u64> {
        self.expires_ms
    }
}

/// The `ClientToken` of a transfer.
#[derive(Serialize, Deserialize)]
struct ClientToken {
    /// A digest of the token.
    id: String,
    expires_ms: u64,
    request_digest: String,
    /// The name of the transfer in the archive.
    transfer: String,
}

impl ArchiveEntry for ClientToken {
    fn kind(&self) -> &'static str {
        "token"
    }

    fn id(&self) -> &str {
        &self.id
    }

    fn expires_ms(&self) -> Option<u64> {
        Some(self.expires_ms)
    }
}

/// The state of a transfer's job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct TransferState {
    /// The name of the transfer in the archive.
    name: String,
    plan: TransferPlan,
    caller: String,
    progress: Option<String>,
    /// The number of the last lease, and that of the last one that has made progress.
    lease: u64,
    productive_lease: u64,
    /// The end of the lease, in milliseconds since 1970.
    pub(super) due_ms: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum TransferPlan {
    Export(ExportPlan),
    Import {
        table: NewTable,
        first_error: Option<String>,
    },
}

impl TransferState {
    /// Returns the start of the period of an incremental export.
    pub(super) fn changes_after_us(&self) -> Option<u64> {
        match &self.plan {
            TransferPlan::Export(plan) => plan.changes_after_us,
            TransferPlan::Import { .. } => None,
        }
    }
}

/// A transfer that a request starts.
struct NewTransfer {
    table: String,
    description: Value,
    source: Option<Snapshot>,
    plan: TransferPlan,
}

fn sha256(text: &str) -> String {
    hex::encode(digest(&SHA256, text.as_bytes()))
}

/// Starts the transfer that `prepare` returns, unless the request repeats an earlier one. The caller
/// has locked the table. Returns the description.
fn start<I>(
    request: &Request,
    tx: &Transaction<'_>,
    direction: Direction,
    input: &TransferInput<I>,
    prepare: impl FnOnce() -> Result<NewTransfer>,
) -> Result<Value> {
    let (owner, (kind, word)) = (request.owner.account(), names(direction));
    let id = archive::new_id(request);
    let name = archive::name(kind, &id);
    if let Some(token) = input.members["ClientToken"].as_str() {
        let token = ClientToken {
            id: sha256(&format!("{kind}/{token}")),
            expires_ms: request.now_ms + TOKEN_MS,
            request_digest: sha256(&hearth_bounded::json::sorted_text(&input.members)),
            transfer: name.clone(),
        };
        if let Some(earlier) = replay(tx, owner, direction, &token)? {
            return Ok(earlier);
        }
    }

    let NewTransfer {
        table,
        mut description,
        source,
        plan,
    } = prepare()?;
    jobs::check_count(tx, owner)?;
    request.check_space(owner, BLOCK_BYTES)?;
    let table_arn = request.scope.table_arn(&table);
    description[format!("{word}Arn")] = format!("{table_arn}/{name}").into();
    description[format!("{word}Status")] = "IN_PROGRESS".into();
    description["TableArn"] = table_arn.into();
    description["StartTime"] = json!(Timestamp::from_unix_ms(request.now_ms));
    let transfer = Transfer {
        direction,
        id,
        table,
        expires_ms: None,
        description,
    };
    transfer.create(tx, owner)?;

    let state = TransferState {
        name,
        plan,
        caller: input.caller.clone(),
        progress: None,
        lease: 0,
        productive_lease: 0,
        due_ms: 0,
    };
    Job::start(request, tx, owner, source, Work::Transfer(state))?;
    Ok(transfer.description)
}

/// Returns the description of the transfer that has a token. Stores the token if it is new.
fn replay(
    tx: &Transaction<'_>,
    owner: &str,
    direction: Direction,
    token: &ClientToken,
) -> Result<Option<Value>> {
    let name = archive::name(token.kind(), &token.id);
    let Some(earlier) = archive::lock::<ClientToken>(tx, owner, &name)? else {
        token.create(tx, owner)?;
        return Ok(None);
    };
    if earlier.request_digest != token.request_digest {
        let code = match direction {
            Direction::Export => "ExportConflictException",
            Direction::Import => "ImportConflictException",
        };
        let text = "The ClientToken was used for a request with other parameters.";
        return Err(RequestError::Recovery(code, text.to_owned()).into());
    }
    let transfer = archive::find::<Transfer>(tx, owner, &earlier.transfer)?;
    Ok(transfer.map(|transfer| transfer.description))
}

fn describe(
    request: &Request,
    tx: &Transaction<'_>,
    direction: Direction,
    arn: &str,
) -> Result<Value> {
    let (kind, word) = names(direction);
    let named = EntryArn::parse(request, kind, arn)?;
    let name = archive::name(kind, named.id);
    let code = match direction {
        Direction::Export => "ExportNotFoundException",
        Direction::Import => "ImportNotFoundException",
    };
    match archive::find::<Transfer>(tx, request.owner.account(), &name)? {
        Some(transfer) if transfer.table == named.table => Ok(transfer.description),
        _ => Err(archive::not_found(code, word, arn).into()),
    }
}

/// The members of `ListExports` and `ListImports`.
struct ListRequest<'a> {
    direction: Direction,
    table_arn: Option<&'a str>,
    limit: Option<i32>,
    token: Option<&'a str>,
}

/// Returns a response with the member `list`, whose summaries have the members `selected`.
fn list(
    request: &Request,
    tx: &Transaction<'_>,
    input: &ListRequest<'_>,
    list: &str,
    selected: &str,
) -> Result<String> {
    // A token is an id in hexadecimal. `ListImports` requires at least 112 digits.
    const TOKEN_BYTES: usize = 56;
    let table = input
        .table_arn
        .map(|arn| request.table_name(arn))
        .transpose()?;
    let after = hex::decode(input.token.unwrap_or_default());
    let after = after.map_err(|_| invalid("Invalid NextToken"))?;
    let after = String::from_utf8_lossy(&after);
    let limit = input.limit.unwrap_or(PAGE_MAX).unsigned_abs() as usize;
    let is_wanted = |one: &Transfer| table.is_none_or(|table| table == one.table);
    let (owner, kind) = (request.owner.account(), names(input.direction).0);
    let Listing { entries, last } = archive::list(tx, owner, kind, after.trim(), limit, is_wanted)?;

    let summaries = entries
        .iter()
        .map(|one| super::backups::select(&one.description, selected));
    let mut response = json!({ list: summaries.collect::<Vec<_>>() });
    if let Some(Transfer { id, .. }) = last {
        response["NextToken"] = hex::encode(format!("{id:TOKEN_BYTES$}")).into();
    }
    Ok(response.to_string())
}

/// A transfer whose job is locked.
struct RunningTransfer {
    job: Job,
    state: TransferState,
    transfer: Transfer,
}

impl RunningTransfer {
    /// Returns `None` if the transfer has ended, or its account was deleted.
    fn find(tx: &Transaction<'_>, id: i64) -> Result<Option<Self>, StoreError> {
        let Some(job) = Job::find(tx, id)? else {
            return Ok(None);
        };
        let Work::Transfer(state) = job.work.clone() else {
            return Ok(None);
        };
        let Some(transfer) = archive::find(tx, &job.owner, &state.name)? else {
            return job.delete(tx).map(|()| None);
        };
        Ok(Some(Self {
            job,
            state,
            transfer,
        }))
    }

    fn save(mut self, tx: &Transaction<'_>) -> Result<(), StoreError> {
        self.job.work = Work::Transfer(self.state);
        self.job.save(tx)
    }

    /// Ends the transfer with a status.
    fn end(mut self, tx: &Transaction<'_>, status: &str, now_ms: u64) -> Result<(), StoreError> {
        let description = &mut self.transfer.description;
        description[format!("{}Status", names(self.transfer.direction).1)] = status.into();
        description["EndTime"] = json!(Timestamp::from_unix_ms(now_ms));
        self.transfer.expires_ms = Some(now_ms + RETENTION_MS);
        self.transfer.save(tx, &self.job.owner)?;
        self.job.delete(tx)
    }

    fn fail(
        mut self,
        tx: &Transaction<'_>,
        code: &str,
        message: &str,
        now_ms: u64,
    ) -> Result<(), StoreError> {
        self.transfer.description["FailureCode"] = code.into();
        self.transfer.description["FailureMessage"] = message.into();
        self.end(tx, "FAILED", now_ms)
    }

    /// Fails the transfer before its end. The table of an import is deleted, because it lacks items.
    fn abort(
        self,
        tx: &Transaction<'_>,
        code: &str,
        message: &str,
        now_ms: u64,
    ) -> Result<(), StoreError> {
        if let TransferPlan::Import { table, .. } = &self.state.plan
            && let Some(table) = table.lock(tx)?
        {
            table.delete(tx)?;
            table.discard(tx, table.id)?;
        }
        self.fail(tx, code, message, now_ms)
    }
}

pub(super) fn claim(request: &Request, tx: &Transaction<'_>, input: &Claim) -> Result<String> {
    let (now_ms, mut leased) = (request.now_ms, None);
    let mut due = jobs::due(tx, true, now_ms)?;
    due.retain(|(_, owner)| !input.busy_owners.contains(owner));
    // Other gateways may be taking the first ones.
    due.truncate(CANDIDATES_MAX);
    tx.lock(due.iter().map(|(id, _)| Job::lock_of(*id)));
    for (id, _) in due {
        let running = RunningTransfer::find(tx, id)?;
        let Some(mut running) = running.filter(|one| one.state.due_ms <= now_ms) else {
            continue;
        };
        let state = &mut running.state;
        if state.lease - state.productive_lease >= ATTEMPTS_MAX {
            let text = "It made no progress for a long time. The gateways' logs have the reason.";
            running.abort(tx, "InternalServerError", text, now_ms)?;
            break;
        }
        (state.lease, state.due_ms) = (state.lease + 1, now_ms + LEASE_MS);
        leased = Some(LeasedTransfer {
            lease: Lease {
                job: id,
                number: state.lease,
            },
            direction: running.transfer.direction,
            owner: running.job.owner.clone(),
            caller: state.caller.clone(),
            description: running.transfer.description.clone(),
            progress: state.progress.clone(),
        });
        running.save(tx)?;
        break;
    }
    Ok(serde_json::to_string(&leased)?)
}

pub(super) fn update(request: &Request, tx: &Transaction<'_>, input: &Update) -> Result<String> {
    let (Lease { job, number }, now_ms) = (input.lease, request.now_ms);
    tx.lock([Job::lock_of(job)]);
    let running = RunningTransfer::find(tx, job)?;
    let Some(mut running) = running.filter(|one| one.state.lease == number) else {
        return Ok(false.to_string());
    };
    if input.progress.is_some() {
        running.state.progress.clone_from(&input.progress);
        running.state.productive_lease = number;
    }

    let mut table = None;
    if let TransferPlan::Import { table: new, .. } = &running.state.plan {
        table = new.lock(tx)?;
        if table.is_none() {
            running.end(tx, "CANCELLED", now_ms)?;
            return Ok(false.to_string());
        }
    }
    if let (Some(table), Some(batch)) = (&table, &input.batch) {
        imports::write(request, tx, &mut running, table, batch)?;
    }

    match (&input.next, table) {
        (Continuation::Keep, _) => {
            running.state.due_ms = now_ms + LEASE_MS;
            running.save(tx)?;
        }
        (Continuation::Release, _) => {
            // The time is a little early, because the server of the next claim has another clock.
            (running.state.lease, running.state.due_ms) = (number + 1, now_ms - LEASE_MS);
            running.save(tx)?;
        }
        (Continuation::Fail { code, message }, _) => running.abort(tx, code, message, now_ms)?,
        (Continuation::Complete(_), Some(table)) => imports::complete(tx, running, table, now_ms)?,
        (Continuation::Complete(members), None) => {
            for (name, value) in members.as_object().into_iter().flatten() {
                running.transfer.description[name] = value.clone();
            }
            running.end(tx, "COMPLETED", now_ms)?;
        }
    }
    Ok(matches!(input.next, Continuation::Keep).to_string())
}
