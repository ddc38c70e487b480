//! Replays, which publish an archive's events to their bus again.
//!
//! An archive is a queue in the message log, which leases the least recently leased events first.
//! So a replay has seen every event once it has leased and released as many events as the archive
//! had. If a gateway fails, the events that it had leased come up again at the end. An archive runs
//! one replay at a time, and other replays wait.

use std::time::Duration;

use hearth_core::ids::UnixMs;
use hearth_kit::deliveries::{Delivery, DeliveryOutcome};
use hearth_kit::messages::{LeaseRequest, LeaseSource, MessageStep, QueueLease, Target};
use hearth_kit::timers::{Timer, TimerMessage, TimerSource};
use hearth_kit::{
    Context, Error, KeyUse, NewDocument, StoredDocument, timestamp, too_many_writers,
};

use crate::deliver::{EventDelivery, details};
use crate::documents::{Archive, Replay};
use crate::event::{self, Event};
use crate::model::{
    CancelReplayRequest, CancelReplayResponse, DescribeReplayRequest, DescribeReplayResponse,
    ListReplaysRequest, ListReplaysResponse, Replay as ShownReplay, ReplayDestination,
    StartReplayRequest, StartReplayResponse, codes,
};
use crate::names::{BusName, bus_arn};
use crate::publish::{EventProvenance, publish};
use crate::{
    MODEL, after, archives, buses, keys, limit, log_failure, not_found, taken, validation,
};

/// The maximum number of replays per account. AWS keeps them for 90 days.
const REPLAYS_MAX: u32 = 10_000;
/// The number of events leased from the archive at once.
const BATCH: u32 = 50;
const LEASE: Duration = Duration::from_mins(1);
/// How long one attempt works on a replay before the next attempt continues, in milliseconds. It is
/// short enough that an attempt stops before its own lease expires.
const ATTEMPT_MS: u64 = 20_000;
/// The delay before a replay tries again if another replay is using the archive, or if the message
/// log did not respond.
const PAUSE: Duration = Duration::from_secs(1);

fn arn(cx: &Context, name: &str) -> String {
    cx.arn("events", &format!("replay/{name}"))
}

fn missing(name: &str) -> Error {
    not_found(format!("Replay {name} does not exist."))
}

fn wrong(member: &str, reason: &str) -> Error {
    validation(format!("Parameter {member} is not valid. Reason: {reason}"))
}

/// Returns the name and the document of the archive that a request refers to, if it may be replayed.
async fn source(
    cx: &Context,
    input: &StartReplayRequest,
    from_ms: u64,
    to_ms: u64,
) -> Result<(String, Archive), Error> {
    let bus = BusName::from_name_or_arn(cx, &input.destination.arn);
    let bus_key = buses::find(cx, &bus)
        .await?
        .and_then(|bus| bus.value.key_id);
    let name = input.event_source_arn.as_str();
    let name = name.rsplit('/').next().unwrap_or_default();
    let found = cx.get::<Archive>(name).await?;
    let missing = || wrong("EventSourceArn", &format!("Archive {name} does not exist."));
    let archive = found.ok_or_else(missing)?.value;
    if from_ms >= to_ms {
        let reason = "EventStartTime must be before EventEndTime.";
        return Err(wrong("EventEndTime", reason));
    }
    if archive.bus != bus.name {
        let reason = "Cross event bus replay is not permitted.";
        return Err(wrong("Destination.Arn", reason));
    }
    let key = archive.key_id.as_deref();
    keys::check_archive(cx, name, &bus.name, key, KeyUse::Decrypt).await?;
    keys::check_bus(cx, &bus.name, bus_key.as_deref()).await?;
    Ok((name.to_owned(), archive))
}

pub(crate) async fn start_replay(
    cx: &Context,
    input: StartReplayRequest,
) -> Result<StartReplayResponse, Error> {
    let ms = |time: hearth_aws_protocol::Timestamp| {
        u64::try_from(time.0.unix_timestamp())
            .unwrap_or(0)
            .saturating_mul(1_000)
    };
    let (from_ms, to_ms) = (ms(input.event_start_time), ms(input.event_end_time));
    let (archive, found) = source(cx, &input, from_ms, to_ms).await?;
    let name = input.replay_name;
    let exists = || taken(format!("Replay {name} already exists."));
    if cx.get::<Replay>(&name).await?.is_some() {
        return Err(exists());
    }
    let rules = input.destination.filter_arns;
    let replay = Replay {
        archive,
        description: input.description,
        bus_arn: bus_arn(cx, &found.bus),
        rules: rules.unwrap_or_default(),
        from_ms,
        to_ms,
        state: "STARTING".to_owned(),
        started_ms: cx.platform.unix_ms(),
        ended_ms: None,
        last_ms: None,
        left: None,
    };
    let mut plan = cx.plan();
    let full = Error::new(codes::LIMIT_EXCEEDED, "The account has too many replays.");
    plan.require_fewer_than::<Replay>("", REPLAYS_MAX, full);
    plan.create(NewDocument::new(&name, &replay))?;
    if !cx.commit(plan).await? {
        return Err(exists());
    }
    cx.set_timers(&name, &replay).await?;
    Ok(StartReplayResponse {
        replay_arn: Some(arn(cx, &name)),
        state: Some(replay.state),
        state_reason: None,
        replay_start_time: Some(timestamp(replay.started_ms)),
    })
}

impl TimerSource for Replay {
    fn timers(&self, cx: &Context, name: &str) -> Result<Vec<Timer>, Error> {
        if self.ended_ms.is_some() {
            return Ok(Vec::new());
        }
        let (to, name) = (format!("replay/{name}"), name.to_owned());
        Ok(vec![Timer {
            id: cx.timer_id(&format!("{to}/{}", self.started_ms)),
            at_ms: self.started_ms,
            message: TimerMessage::Delivery(Delivery {
                service: MODEL.client,
                to,
                details: details(&EventDelivery::Replay { name })?,
                payload: Default::default(),
            }),
        }])
    }
}

/// Runs one time-limited attempt of a replay. An unfinished replay is continued by the next
/// attempt.
pub(crate) async fn attempt(cx: &Context, name: &str) -> DeliveryOutcome {
    match continue_replay(cx, name).await {
        Ok(true) => DeliveryOutcome::Done,
        Ok(false) => DeliveryOutcome::Again {
            after: Duration::ZERO,
        },
        Err(error) => DeliveryOutcome::interrupted(PAUSE, error),
    }
}

/// Leases events from the archive until none remain or the time is up. Returns whether the replay
/// has finished.
async fn continue_replay(cx: &Context, name: &str) -> Result<bool, Error> {
    let Some(found) = cx.get::<Replay>(name).await? else {
        return Ok(true);
    };
    let replay = found.value;
    let reserved = cx.update(&replay.archive, |found: &mut StoredDocument<Archive>| {
        let holder = found.value.replay.get_or_insert_with(|| name.to_owned());
        Ok((holder == name).then(|| found.value.clone()))
    });
    let queue = match reserved.await? {
        Some(Some(archive)) => archives::queue(cx, &archive),
        Some(None) => return Err(Error::service_unavailable("Another replay is running.")),
        // The archive was deleted.
        None => return complete_replay(cx, name, "FAILED").await,
    };
    if !matches!(&*replay.state, "STARTING" | "RUNNING") {
        return complete_replay(cx, name, "CANCELLED").await;
    }
    let mut left = match replay.left {
        Some(left) => left,
        None => {
            let counts = cx.platform.messages().count(&queue).await;
            let counts = counts.map_err(log_failure)?;
            u64::try_from(counts.visible + counts.leased).unwrap_or(u64::MAX)
        }
    };
    let started_ms = cx.platform.unix_ms();
    while left > 0 {
        if cx.platform.unix_ms() >= started_ms + ATTEMPT_MS {
            return Ok(false);
        }
        let (seen, last_ms) = play_some(cx, name, &replay, &queue, left).await?;
        left = left.saturating_sub(seen);
        let noted = cx.update(name, |found: &mut StoredDocument<Replay>| {
            let replay = &mut found.value;
            replay.left = Some(left);
            replay.last_ms = replay.last_ms.max(last_ms);
            if replay.state == "STARTING" {
                "RUNNING".clone_into(&mut replay.state);
            }
            Ok(replay.state == "RUNNING")
        });
        if noted.await? != Some(true) {
            break;
        }
    }
    complete_replay(cx, name, "COMPLETED").await
}

/// Replays some of the remaining events. Returns the number of events that it has seen, and the
/// time of the last one that it replayed.
async fn play_some(
    cx: &Context,
    name: &str,
    replay: &Replay,
    queue: &Target,
    left: u64,
) -> Result<(u64, Option<u64>), Error> {
    let requested = LeaseRequest {
        from: LeaseSource::Target(queue.clone()),
        count: BATCH.min(u32::try_from(left).unwrap_or(BATCH)),
        lease: LEASE,
        wait: Duration::ZERO,
    };
    let messages = cx.platform.messages();
    let batch = messages.lease(requested).await.map_err(log_failure)?;
    if batch.is_empty() {
        // No event could be leased. Either a failed gateway still holds leases on the remaining
        // events, or their retention period has expired.
        let counts = messages.count(queue).await.map_err(log_failure)?;
        return match counts.leased {
            0 => Ok((left, None)),
            _ => Err(Error::service_unavailable("Some events are leased.")),
        };
    }
    let mut last_ms = None;
    for one in &batch {
        last_ms = last_ms.max(play(cx, name, replay, one).await?);
    }
    let release = MessageStep::Return {
        due: UnixMs(cx.platform.unix_ms()),
        counts: false,
        reason: None,
    };
    let reporter = cx.reporter(MODEL.client, name);
    reporter
        .settle(&batch, &release)
        .await
        .map_err(log_failure)?;
    Ok((u64::try_from(batch.len()).unwrap_or(u64::MAX), last_ms))
}

/// Puts one event on its bus, if the replay covers it. Returns the time of the event.
async fn play(
    cx: &Context,
    name: &str,
    replay: &Replay,
    leased: &QueueLease,
) -> Result<Option<u64>, Error> {
    let mut event = match hearth_core::json::from_accepted::<Event>(&leased.payload) {
        Ok(event) => event,
        Err(error) => {
            let outcome = DeliveryOutcome::unreadable(&error);
            cx.reporter(MODEL.client, name).outcome(&outcome);
            return Ok(None);
        }
    };
    let at = event::unix_ms(&event.time).unwrap_or_default();
    if !(replay.from_ms..=replay.to_ms).contains(&at) {
        return Ok(None);
    }
    event.replay_name = Some(name.to_owned());
    let bus = BusName::from_name_or_arn(cx, &replay.bus_arn);
    let way = EventProvenance {
        rules: replay.rules.clone(),
        ..EventProvenance::default()
    };
    publish(cx, &bus.name, &event, &way).await?;
    Ok(Some(at))
}

/// Completes a replay, and frees the archive for the next one.
async fn complete_replay(cx: &Context, name: &str, state: &str) -> Result<bool, Error> {
    let completed = cx.update(name, |found: &mut StoredDocument<Replay>| {
        let replay = &mut found.value;
        let state = match &*replay.state {
            "CANCELLING" => "CANCELLED",
            "STARTING" | "RUNNING" => state,
            // The replay is already complete: a gateway recorded the completion, but failed before
            // it freed the archive.
            _ => return Ok(replay.archive.clone()),
        };
        state.clone_into(&mut replay.state);
        replay.ended_ms = Some(cx.platform.unix_ms());
        Ok(replay.archive.clone())
    });
    if let Some(archive) = completed.await? {
        let freed = cx.update(&archive, |found: &mut StoredDocument<Archive>| {
            found.value.replay.take_if(|holder| holder == name);
            Ok(())
        });
        freed.await?;
    }
    Ok(true)
}

pub(crate) async fn cancel_replay(
    cx: &Context,
    input: CancelReplayRequest,
) -> Result<CancelReplayResponse, Error> {
    let name = input.replay_name;
    let changed = cx.update(&name, |found: &mut StoredDocument<Replay>| {
        let replay = &mut found.value;
        if !matches!(&*replay.state, "STARTING" | "RUNNING") {
            let text = format!("Replay {name} is not in a valid state for this operation.");
            return Err(Error::new(codes::ILLEGAL_STATUS, text));
        }
        "CANCELLING".clone_into(&mut replay.state);
        Ok(())
    });
    changed.await?.ok_or_else(|| missing(&name))?;
    Ok(CancelReplayResponse {
        replay_arn: Some(arn(cx, &name)),
        state: Some("CANCELLING".to_owned()),
        state_reason: None,
    })
}

fn show(cx: &Context, name: String, replay: &Replay) -> ShownReplay {
    ShownReplay {
        replay_name: Some(name),
        event_source_arn: Some(archives::arn(cx, &replay.archive)),
        state: Some(replay.state.clone()),
        state_reason: None,
        event_start_time: Some(timestamp(replay.from_ms)),
        event_end_time: Some(timestamp(replay.to_ms)),
        event_last_replayed_time: replay.last_ms.map(timestamp),
        replay_start_time: Some(timestamp(replay.started_ms)),
        replay_end_time: replay.ended_ms.map(timestamp),
    }
}

pub(crate) async fn describe_replay(
    cx: &Context,
    input: DescribeReplayRequest,
) -> Result<DescribeReplayResponse, Error> {
    let name = input.replay_name;
    let found = cx.get::<Replay>(&name).await?;
    let replay = found.ok_or_else(|| missing(&name))?.value;
    let shown = show(cx, name.clone(), &replay);
    Ok(DescribeReplayResponse {
        replay_arn: Some(arn(cx, &name)),
        replay_name: shown.replay_name,
        description: replay.description,
        state: shown.state,
        state_reason: None,
        event_source_arn: shown.event_source_arn,
        destination: Some(ReplayDestination {
            arn: replay.bus_arn,
            filter_arns: Some(replay.rules).filter(|rules| !rules.is_empty()),
        }),
        event_start_time: shown.event_start_time,
        event_end_time: shown.event_end_time,
        event_last_replayed_time: shown.event_last_replayed_time,
        replay_start_time: shown.replay_start_time,
        replay_end_time: shown.replay_end_time,
    })
}

pub(crate) async fn list_replays(
    cx: &Context,
    input: ListReplaysRequest,
) -> Result<ListReplaysResponse, Error> {
    let (state, source) = (input.state, input.event_source_arn);
    let take = |found: StoredDocument<Replay>| {
        let shown = show(cx, found.name, &found.value);
        let is_state = state.is_none() || state == shown.state;
        let is_source = source.is_none() || source == shown.event_source_arn;
        (is_state && is_source).then_some(shown)
    };
    let prefix = input.name_prefix.unwrap_or_default();
    let (after, limit) = (after(input.next_token.as_deref())?, limit(input.limit));
    let (replays, next_token) = cx.list(&prefix, after, limit, take).await?;
    Ok(ListReplaysResponse {
        replays: Some(replays),
        next_token,
    })
}

/// Deletes the replays that ended long ago: "EventBridge deletes replays after 90 days."
///
/// # Errors
/// The controllers do not respond.
pub(crate) async fn delete_expired(cx: &Context) -> Result<(), Error> {
    let oldest = cx
        .platform
        .unix_ms()
        .saturating_sub(90 * 24 * 60 * 60 * 1_000);
    let mut old = Vec::new();
    cx.each("", |found: StoredDocument<Replay>| {
        old.extend(
            found
                .value
                .ended_ms
                .filter(|ms| *ms < oldest)
                .map(|_| found.name),
        );
    })
    .await?;
    for name in old {
        let mut plan = cx.plan();
        plan.remove::<Replay>(&name);
        if !cx.commit(plan).await? {
            return Err(too_many_writers());
        }
    }
    Ok(())
}
