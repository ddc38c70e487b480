//! Delivers a stream's buffered records to its S3 bucket as an object.

use std::io::Write as _;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use hearth_aws_protocol::sigv4::ESCAPED;
use hearth_core::Arn;
use hearth_core::ids::UnixMs;
use hearth_kit::deliveries::{DeliveryAttempt, DeliveryFuture, DeliveryOutcome};
use hearth_kit::messages::{LeaseRequest, LeaseSource, MessageStep, QueueLease, Target};
use hearth_kit::{Context, StoredDocument};
use http::Request;
use percent_encoding::{AsciiSet, utf8_percent_encode};
use serde_json::json;
use time::OffsetDateTime;

use crate::documents::{Destination, Stream};
use crate::names::{PrefixVariables, file, prefix};
use crate::records::unpack;
use crate::transform::{FailedRecord, TransformError, TransformOutput, transform};
use crate::{PRINCIPAL, arn};

/// The consumer under which the outcomes of records are counted. Those of whole objects are counted
/// under the service's name.
const RECORDS: &str = "firehose/records";
/// How long leased records are hidden from other gateways. It is longer than a delivery attempt may
/// take.
const LEASE: Duration = Duration::from_mins(1);
/// The maximum object size in bytes. AWS's limit is 128 MiB, but gateways hold the object in
/// memory.
const OBJECT_MAX_BYTES: usize = 16 << 20;
/// The maximum number of log messages whose records go into one object.
const OBJECT_MAX_MESSAGES: usize = 4_000;
/// The number of messages leased at once, each of at most 1 MiB.
const LEASED_AT_ONCE: u32 = 16;
/// The minimum delay before a failed delivery is retried.
const AFTER_FAILURE: Duration = Duration::from_secs(10);
const TRIED: Duration = Duration::from_hours(24);
/// The maximum number of attempts to transform a record with the stream's Lambda function, after
/// which the record is abandoned. "The invocation is retried three times".
const INVOCATIONS: u32 = 4;
/// The characters that are not encoded in the path of an object.
const PATH: &AsciiSet = &ESCAPED.remove(b'/');

/// Makes one attempt to deliver a stream's buffered records. One delivery is queued for each time
/// slot in which records arrive ([`crate::records`]), but a delivery takes all buffered records,
/// regardless of their slots.
pub(crate) fn attempt<'a>(cx: &'a Context, attempt: &'a DeliveryAttempt) -> DeliveryFuture<'a> {
    Box::pin(async move {
        match flush(cx, attempt).await {
            Ok(outcome) => outcome,
            Err(reason) if attempt.age > TRIED => DeliveryOutcome::Failed { reason },
            Err(reason) => DeliveryOutcome::Retry {
                // Back off as the delivery ages, because many deliveries of the same stream pile up
                // during a long outage.
                after: AFTER_FAILURE.max(attempt.age / 10),
                reason,
            },
        }
    })
}

/// The records that this attempt has leased.
struct LeasedBatch {
    leased: Vec<QueueLease>,
    /// Whether more records may be waiting.
    is_full: bool,
}

/// A failure of a delivery attempt, after which the records stay buffered in the message log.
struct DeliveryFailure {
    reason: String,
    /// Whether the transformation function caused the failure. Such failures are retried only a
    /// limited number of times.
    is_of_function: bool,
}

impl std::convert::From<String> for DeliveryFailure {
    fn from(reason: String) -> Self {
        Self {
            reason,
            is_of_function: false,
        }
    }
}

async fn flush(cx: &Context, attempt: &DeliveryAttempt) -> Result<DeliveryOutcome, String> {
    let name = &attempt.to;
    let found = cx.get::<Stream>(name).await;
    let found = found.map_err(|error| error.message().to_owned())?;
    let id = match attempt.details.read::<String>() {
        Ok(id) => id,
        Err(error) => return Ok(DeliveryOutcome::unreadable(&error)),
    };
    // A deleted stream has no destination, so its records are dropped.
    let found = found.filter(|found| found.value.id == id);
    let destination = found.as_ref().map(|found| found.value.read()).transpose();
    let destination = destination.map_err(|error| error.message().to_owned())?;
    let done = match found {
        Some(_) => DeliveryOutcome::Done,
        None => DeliveryOutcome::dropped("The stream was deleted."),
    };
    let buffer = Stream::buffer(cx.account(), name, &id);
    let LeasedBatch { leased, is_full } = lease(cx, &buffer, destination.as_ref()).await?;
    if leased.is_empty() {
        let counts = cx.platform.messages().count(&buffer).await;
        // Try again later if records are still leased, because the gateway that leased them may
        // have failed.
        return Ok(if counts.map_err(|error| error.message)?.leased > 0 {
            DeliveryOutcome::Again {
                after: AFTER_FAILURE,
            }
        } else {
            done
        });
    }
    if let (Some(found), Some(destination)) = (&found, &destination)
        && let Err(failure) = deliver(cx, found, destination, &leased).await
    {
        release_records(cx, &leased, failure.is_of_function).await;
        return Err(failure.reason);
    }
    let (reporter, delete) = (
        cx.reporter(RECORDS, name),
        MessageStep::Delete { in_time: false },
    );
    let deleted = reporter.settle(&leased, &delete).await;
    deleted.map_err(|error| error.message)?;
    if found.is_none() {
        let records = leased.iter().flat_map(|one| unpack(one.payload.clone()));
        reporter.outcomes(&done, records.count());
    }
    Ok(if is_full {
        DeliveryOutcome::Again {
            after: Duration::ZERO,
        }
    } else {
        done
    })
}

/// Leases the records of one object.
async fn lease(
    cx: &Context,
    from: &Target,
    destination: Option<&Destination>,
) -> Result<LeasedBatch, String> {
    let size = destination.and_then(|one| one.buffering_hints.size_in_m_bs);
    let size = usize::try_from(size.unwrap_or(5)).unwrap_or(1) << 20;
    let size = size.min(OBJECT_MAX_BYTES);
    let (mut leased, mut others) = (Vec::<QueueLease>::new(), Vec::new());
    let (mut bytes, mut is_full) = (0, false);
    while !is_full {
        let requested = LeaseRequest {
            from: LeaseSource::Target(from.clone()),
            count: LEASED_AT_ONCE,
            lease: LEASE,
            wait: Duration::ZERO,
        };
        let more = match cx.platform.messages().lease(requested).await {
            Ok(more) if more.is_empty() => break,
            Ok(more) => more,
            Err(error) => {
                release_records(cx, &leased, false).await;
                return Err(error.message);
            }
        };
        for one in more {
            if is_full {
                others.push(one);
                continue;
            }
            bytes += one.payload.len();
            leased.push(one);
            is_full = bytes >= size || leased.len() >= OBJECT_MAX_MESSAGES;
        }
    }
    // Records on their last transformation attempt form a separate batch, so that newer records are
    // not abandoned with them.
    let is_last = |one: &QueueLease| one.message.progress.attempts >= INVOCATIONS;
    if leased.iter().any(is_last) {
        let (last, rest): (Vec<_>, Vec<_>) = leased.into_iter().partition(is_last);
        is_full |= !rest.is_empty();
        others.extend(rest);
        leased = last;
    }
    release_records(cx, &others, false).await;
    Ok(LeasedBatch { leased, is_full })
}

/// Releases leased records immediately, so that other attempts get them ahead of all later records.
/// If this fails, the records become available when their lease expires.
async fn release_records(cx: &Context, leased: &[QueueLease], counts: bool) {
    let step = MessageStep::Return {
        due: UnixMs(0),
        counts,
        reason: None,
    };
    if let Some(first) = leased.first() {
        let reporter = cx.reporter(RECORDS, &first.message.target.key.name);
        // Harmless: `settle` reports its failure, and the leases then expire.
        drop(reporter.settle(leased, &step).await);
    }
}

/// Invokes the stream's Lambda function to transform records. If the last attempt fails too, all
/// records are returned as failed records.
async fn invoke(
    cx: &Context,
    function: &str,
    stream: &str,
    records: Vec<Bytes>,
    number: u32,
) -> Result<TransformOutput, DeliveryFailure> {
    match transform(cx, function, stream, &records).await {
        Ok(changed) => Ok(changed),
        Err(TransformError::Unavailable(reason)) => Err(reason.into()),
        Err(TransformError::Function(reason)) if number < INVOCATIONS => Err(DeliveryFailure {
            reason,
            is_of_function: true,
        }),
        Err(TransformError::Function(reason)) => {
            let failed = records.into_iter().map(|data| FailedRecord {
                data,
                code: "Lambda.InvocationFailed",
                reason: reason.clone(),
            });
            Ok(TransformOutput {
                records: Vec::new(),
                failed: failed.collect(),
            })
        }
    }
}

/// Writes the records to the bucket.
async fn deliver(
    cx: &Context,
    found: &StoredDocument<Stream>,
    destination: &Destination,
    leased: &[QueueLease],
) -> Result<(), DeliveryFailure> {
    let role = &destination.role;
    let assumed = cx.assume_role(role, PRINCIPAL, &crate::arn(cx.scope(), &found.name));
    let cx = &assumed.map_err(|_| format!("Firehose is unable to assume role {role}."))?;
    let number = leased
        .first()
        .map_or(1, |one| one.message.progress.attempts);
    let packed = leased.iter().map(|one| one.payload.clone());
    let records: Vec<Bytes> = packed.flat_map(unpack).collect();
    let (count, function) = (records.len(), destination.function());
    let stream = arn(cx.scope(), &found.name);
    let changed = match &function {
        None => TransformOutput {
            records,
            failed: Vec::new(),
        },
        Some(function) => invoke(cx, function, &stream, records, number).await?,
    };
    if !changed.records.is_empty() {
        let end: &[u8] = match destination.processor("AppendDelimiterToRecord") {
            Some(_) => b"\n",
            None => b"",
        };
        let whole = changed.records.iter().flat_map(|record| [record, end]);
        write(cx, found, destination, None, whole.collect()).await?;
    }
    let reporter = cx.reporter(RECORDS, &found.name);
    let filtered = count.saturating_sub(changed.records.len() + changed.failed.len());
    reporter.outcomes(&DeliveryOutcome::Done, changed.records.len());
    reporter.outcomes(&DeliveryOutcome::Filtered, filtered);
    let Some(reason) = changed.failed.first().map(|one| one.code.to_owned()) else {
        return Ok(());
    };
    let lines = changed.failed.iter().map(|one| {
        let line = json!({
            "attemptsMade": number,
            "attemptEndingTimestamp": cx.platform.unix_ms(),
            "errorCode": one.code,
            "errorMessage": one.reason,
            "rawData": STANDARD.encode(&one.data),
            "lambdaArn": function,
        });
        format!("{line}\n").into_bytes()
    });
    let lines: Vec<Vec<u8>> = lines.collect();
    let parts = lines.iter().map(Vec::as_slice).collect();
    write(cx, found, destination, Some("processing-failed"), parts).await?;
    reporter.outcomes(&DeliveryOutcome::DeadLettered { reason }, lines.len());
    Ok(())
}

/// Concatenates `parts` and writes them to the destination bucket as one object.
async fn write(
    cx: &Context,
    found: &StoredDocument<Stream>,
    destination: &Destination,
    error: Option<&str>,
    parts: Vec<&[u8]>,
) -> Result<(), String> {
    let at = i64::try_from(cx.platform.unix_ms() / 1_000).unwrap_or(0);
    let at = OffsetDateTime::from_unix_timestamp(at).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let id = cx.uuid();
    let variables = PrefixVariables {
        at,
        error,
        random: &id.replace('-', ""),
    };
    let is_packed = destination.compression_format == "GZIP" && error.is_none();
    let body = if is_packed {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        let written = parts.iter().try_for_each(|part| encoder.write_all(part));
        let packed = written.and_then(|()| encoder.finish());
        packed.map_err(|error| error.to_string())?
    } else {
        parts.concat()
    };
    let extension = match destination.file_extension.as_str() {
        "" if is_packed => ".gz",
        own => own,
    };
    let key = format!(
        "{}{}{extension}",
        prefix(
            &destination.prefix,
            &destination.error_output_prefix,
            variables
        ),
        file(&found.name, found.value.version, at, &id)
    );
    let bucket = Arn::parts(&destination.bucket).resource;
    let path = utf8_percent_encode(&key, PATH);
    // The bucket may be another account's, which must be able to read the object.
    let request = Request::put(format!("/{bucket}/{path}"));
    let mut request = request.header("x-amz-acl", "bucket-owner-full-control");
    if let Some(key) = destination.key() {
        request = request
            .header("x-amz-server-side-encryption", "aws:kms")
            .header("x-amz-server-side-encryption-aws-kms-key-id", key);
    }
    let request = request.body(Bytes::from(body));
    let request = request.map_err(|error| error.to_string())?;
    let response = cx.platform.send(cx, "s3", request).await;
    let response = response.map_err(|failure| failure.message)?;
    if response.status().is_success() {
        Ok(())
    } else {
        Err(format!(
            "S3 responded with {}: {}",
            response.status(),
            String::from_utf8_lossy(response.body())
                .chars()
                .take(500)
                .collect::<String>()
        ))
    }
}
