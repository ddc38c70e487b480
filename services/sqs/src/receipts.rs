//! Receipt handles, and what consumers do with them: delete a message, or change its visibility
//! timeout.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hearth_core::ids::UnixMs;
use hearth_kit::messages::{LeaseId, MessageChange, MessageStep, QueueLease};
use hearth_kit::{Context, Error};
use sha2::{Digest as _, Sha256};

use crate::address::QueueRef;
use crate::documents::{self, QueueView};
use crate::errors::{from_log_error, invalid_parameter, missing};
use crate::model::{
    ChangeMessageVisibilityBatchRequest, ChangeMessageVisibilityBatchResult,
    ChangeMessageVisibilityBatchResultEntry, ChangeMessageVisibilityRequest,
    DeleteMessageBatchRequest, DeleteMessageBatchResult, DeleteMessageBatchResultEntry,
    DeleteMessageRequest, codes,
};
use crate::{batch, metrics};

/// The maximum visibility timeout, in seconds.
pub(crate) const HIDDEN_MAX: i32 = 43_200;
/// The total length in bytes of the three numbers that identify the lease in a receipt handle.
const NUMBERS_BYTES: usize = 20;
/// The length of the digest in a handle.
const DIGEST_BYTES: usize = 16;

/// The content of a receipt handle: the message's lease, and the number of the message log group
/// that stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Receipt {
    group: u32,
    lease: LeaseId,
}

impl Receipt {
    fn numbers(self) -> [u8; NUMBERS_BYTES] {
        let mut all = [0; NUMBERS_BYTES];
        all[..4].copy_from_slice(&self.group.to_be_bytes());
        all[4..12].copy_from_slice(&self.lease.number.to_be_bytes());
        all[12..].copy_from_slice(&self.lease.epoch.to_be_bytes());
        all
    }

    /// Parses a receipt handle and verifies its digest against the queue's id, so that a caller
    /// cannot use a handle to reach the messages of another queue.
    fn read(handle: &str, queue_id: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(handle).ok()?;
        let (numbers, digest) = bytes.split_at_checked(NUMBERS_BYTES)?;
        let (group, lease) = numbers.split_at(4);
        let (number, epoch) = lease.split_at(8);
        let receipt = Self {
            group: u32::from_be_bytes(group.try_into().ok()?),
            lease: LeaseId {
                number: u64::from_be_bytes(number.try_into().ok()?),
                epoch: u64::from_be_bytes(epoch.try_into().ok()?),
            },
        };
        (digest == self::digest(numbers, queue_id)).then_some(receipt)
    }
}

/// Returns the digest that authenticates a receipt handle. It is keyed with the queue's id, which
/// no client knows.
fn digest(numbers: &[u8], queue_id: &str) -> [u8; DIGEST_BYTES] {
    let digest = Sha256::new()
        .chain_update(queue_id)
        .chain_update(numbers)
        .finalize();
    let mut short = [0; DIGEST_BYTES];
    short.copy_from_slice(&digest[..DIGEST_BYTES]);
    short
}

/// Returns the handle of a message that a consumer has received.
pub(crate) fn handle(leased: &QueueLease, queue_id: &str) -> String {
    let receipt = Receipt {
        group: leased.group,
        lease: leased.message.lease_id(),
    };
    let numbers = receipt.numbers();
    URL_SAFE_NO_PAD.encode([numbers.as_slice(), &digest(&numbers, queue_id)].concat())
}

fn read_handle(view: &QueueView, handle: &str) -> Result<Receipt, Error> {
    if handle.is_empty() {
        return Err(missing("ReceiptHandle"));
    }
    Receipt::read(handle, &view.queue.id).ok_or_else(|| {
        let text = format!("The input receipt handle \"{handle}\" is not a valid receipt handle.");
        Error::new(codes::RECEIPT_HANDLE_IS_INVALID, text)
    })
}

/// Applies a change, such as a deletion or a new visibility timeout, to messages of one queue.
/// Returns for each whether the change was applied.
async fn apply_step(
    cx: &Context,
    receipts: &[Receipt],
    step: &MessageStep,
) -> hearth_core::Result<Vec<bool>> {
    let change = |receipt: &Receipt| MessageChange {
        lease: receipt.lease,
        step: step.clone(),
    };
    // All messages of a queue are in one group.
    let Some(Receipt { group, .. }) = receipts.first() else {
        return Ok(Vec::new());
    };
    let changes = Vec::from_iter(receipts.iter().map(change));
    cx.platform.messages().change(*group, &changes).await
}

/// Deletes the messages of receipt handles, and returns the result for each.
async fn delete(
    cx: &Context,
    address: &QueueRef,
    view: &QueueView,
    handles: &[&str],
) -> Vec<Result<(), Error>> {
    let in_time = address.is_fifo();
    let receipts = Vec::from_iter(handles.iter().map(|handle| read_handle(view, handle)));
    let valid = Vec::from_iter(receipts.iter().flatten().copied());
    let applied = apply_step(cx, &valid, &MessageStep::Delete { in_time }).await;

    let deleted = applied.iter().flatten().filter(|is_deleted| **is_deleted);
    let counts = Vec::from_iter(deleted.map(|_| ("NumberOfMessagesDeleted", "Count", 1.0)));
    metrics::count(cx, &address.account, &address.name, &counts);

    let mut applied = applied.map(Vec::into_iter);
    let result = |(handle, receipt): (&&str, Result<Receipt, Error>)| {
        receipt?;
        let applied = applied.as_mut();
        let is_deleted = applied
            .map_err(|error| from_log_error(error.clone()))?
            .next();
        if in_time && is_deleted != Some(true) {
            let reason = "The receipt handle has expired.";
            return Err(invalid_parameter(handle, "ReceiptHandle", reason));
        }
        Ok(())
    };
    handles.iter().zip(receipts).map(result).collect()
}

async fn hide(
    cx: &Context,
    view: &QueueView,
    handle: &str,
    seconds: Option<i32>,
) -> Result<(), Error> {
    let seconds = seconds.ok_or_else(|| missing("VisibilityTimeout"))?;
    let time_ms = hidden_ms(seconds)?;
    let until = UnixMs(cx.platform.unix_ms().saturating_add(time_ms));
    let receipts = [read_handle(view, handle)?];
    let applied = apply_step(cx, &receipts, &MessageStep::Hold { until }).await;
    if applied.map_err(from_log_error)? == [true] {
        return Ok(());
    }
    let reason = "Message does not exist or is not available for visibility timeout change.";
    Err(invalid_parameter(handle, "ReceiptHandle", reason))
}

/// Returns a visibility timeout in milliseconds.
pub(crate) fn hidden_ms(seconds: i32) -> Result<u64, Error> {
    if !(0..=HIDDEN_MAX).contains(&seconds) {
        let reason = "VisibilityTimeout must be an integer between 0 and 43200";
        return Err(invalid_parameter(seconds, "VisibilityTimeout", reason));
    }
    Ok(u64::try_from(seconds).unwrap_or(0) * 1_000)
}

pub(crate) async fn delete_message(cx: &Context, input: DeleteMessageRequest) -> Result<(), Error> {
    let (address, view) = documents::queue_by_url(cx, &input.queue_url).await?;
    let results = delete(cx, &address, &view, &[&input.receipt_handle]).await;
    results.into_iter().collect()
}

pub(crate) async fn delete_message_batch(
    cx: &Context,
    input: DeleteMessageBatchRequest,
) -> Result<DeleteMessageBatchResult, Error> {
    let (address, view) = documents::queue_by_url(cx, &input.queue_url).await?;
    let entries = input.entries;
    batch::check(
        "DeleteMessageBatchRequestEntry",
        entries.iter().map(|entry| entry.id.as_deref()),
    )?;
    let handles = entries.iter().map(|entry| entry.receipt_handle.as_deref());
    let handles = Vec::from_iter(handles.map(Option::unwrap_or_default));
    let results = delete(cx, &address, &view, &handles).await;
    let results = entries.into_iter().zip(results).map(|(entry, deleted)| {
        let id = entry.id.clone();
        (
            entry.id,
            deleted.map(|()| DeleteMessageBatchResultEntry { id }),
        )
    });
    let (successful, failed) = batch::split(results);
    Ok(DeleteMessageBatchResult { successful, failed })
}

pub(crate) async fn change_message_visibility(
    cx: &Context,
    input: ChangeMessageVisibilityRequest,
) -> Result<(), Error> {
    let (_, view) = documents::queue_by_url(cx, &input.queue_url).await?;
    hide(
        cx,
        &view,
        &input.receipt_handle,
        Some(input.visibility_timeout),
    )
    .await
}

pub(crate) async fn change_message_visibility_batch(
    cx: &Context,
    input: ChangeMessageVisibilityBatchRequest,
) -> Result<ChangeMessageVisibilityBatchResult, Error> {
    let (_, view) = documents::queue_by_url(cx, &input.queue_url).await?;
    let entries = input.entries;
    let ids = entries.iter().map(|entry| entry.id.as_deref());
    batch::check("ChangeMessageVisibilityBatchRequestEntry", ids)?;
    let view = &*view;
    let hiding = entries.into_iter().map(|entry| async move {
        let (handle, seconds) = (
            entry.receipt_handle.as_deref().unwrap_or_default(),
            entry.visibility_timeout,
        );
        let hidden = hide(cx, view, handle, seconds).await;
        let id = entry.id.clone();
        (
            entry.id,
            hidden.map(|()| ChangeMessageVisibilityBatchResultEntry { id }),
        )
    });
    let (successful, failed) = batch::split(futures::future::join_all(hiding).await);
    Ok(ChangeMessageVisibilityBatchResult { successful, failed })
}
