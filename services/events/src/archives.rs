//! Archives. Their events are in the message log, like the messages of a queue.

use std::time::Duration;

use bytes::Bytes;
use hearth_core::store::{JsonBody, Key};
use hearth_kit::messages::{MessageOptions, OutgoingMessage, Target};
use hearth_kit::pattern::Pattern;
use hearth_kit::{Context, Error, KeyUse, NewDocument, StoredDocument, pattern, timestamp};

use crate::documents::Archive;
use crate::model::{
    Archive as ShownArchive, CreateArchiveRequest, CreateArchiveResponse, DeleteArchiveRequest,
    DeleteArchiveResponse, DescribeArchiveRequest, DescribeArchiveResponse, ListArchivesRequest,
    ListArchivesResponse, UpdateArchiveRequest, UpdateArchiveResponse, codes,
};
use crate::names::{BusName, bus_arn};
use crate::{
    after, buses, invalid_pattern, keys, limit, log_failure, not_found, taken, validation,
};

/// The maximum number of archives per account: "Archives: 100".
const ARCHIVES_MAX: u32 = 100;
/// The retention, in days, of an archive that has no retention period: a hundred years.
const FOREVER_DAYS: i32 = 36_500;

/// Returns the queue in the message log that stores an archive's events.
pub(crate) fn queue(cx: &Context, archive: &Archive) -> Target {
    Target {
        account: cx.account().clone(),
        key: Key::new("events/archived", &archive.id),
    }
}

/// Stores an event in the archives of its bus.
///
/// # Errors
/// The message log does not accept the event.
pub(crate) async fn archive_event(
    home: &Context,
    bus: &str,
    event: &pattern::NormalizedEvent<'_>,
    text: &str,
) -> Result<(), Error> {
    for (_, view) in home.platform.mirror().all::<Archive>(home.account(), "") {
        let (archive, pattern) = &*view;
        if archive.bus == bus && archive.pattern.is_some() && pattern.is_none() {
            let text =
                "An archive's event pattern cannot be read. Set it again with UpdateArchive.";
            return Err(Error::internal_failure(text));
        }
        // If an event is too large to match against the archive's pattern, it is archived anyway,
        // so that it is not lost.
        let is_excluded = |pattern: &Pattern| pattern.matches(event) == Ok(false);
        if archive.bus != bus || pattern.as_ref().is_some_and(is_excluded) {
            continue;
        }
        let days = match archive.retention_days {
            0 => FOREVER_DAYS,
            days => days,
        };
        let message = OutgoingMessage {
            id: home.uuid(),
            target: queue(home, archive),
            details: JsonBody::from_value(&())
                .map_err(|error| Error::internal_failure(error.to_string()))?,
            payload: Bytes::copy_from_slice(text.as_bytes()),
            delay: Duration::ZERO,
        };
        let options = MessageOptions {
            keep: Duration::from_hours(24 * u64::try_from(days).unwrap_or(0)),
            group: None,
            unique: None,
        };
        let stored = home.platform.messages().send(message, options).await;
        stored.map_err(log_failure)?;
    }
    Ok(())
}

pub(crate) fn missing(name: &str) -> Error {
    not_found(format!("Archive {name} does not exist."))
}

pub(crate) fn arn(cx: &Context, name: &str) -> String {
    cx.arn("events", &format!("archive/{name}"))
}

pub(crate) async fn create_archive(
    cx: &Context,
    input: CreateArchiveRequest,
) -> Result<CreateArchiveResponse, Error> {
    let name = input.archive_name;
    let bus = BusName::from_name_or_arn(cx, &input.event_source_arn);
    if bus.account != *cx.account() {
        return Err(validation("An archive is for a bus of the same account."));
    }
    if let Some(pattern) = &input.event_pattern {
        Pattern::read(pattern).map_err(invalid_pattern)?;
    }
    let exists = || taken(format!("Archive {name} already exists."));
    if cx.get::<Archive>(&name).await?.is_some() {
        return Err(exists());
    }
    buses::find(cx, &bus).await?;
    let key = input.kms_key_identifier.filter(|key| !key.is_empty());
    keys::check_archive(
        cx,
        &name,
        &bus.name,
        key.as_deref(),
        KeyUse::GenerateDataKey,
    )
    .await?;
    let archive = Archive {
        id: cx.uuid(),
        bus: bus.name,
        description: input.description,
        pattern: input.event_pattern,
        retention_days: input.retention_days.unwrap_or_default(),
        key_id: key,
        created_ms: cx.platform.unix_ms(),
        replay: None,
    };
    let mut plan = cx.plan();
    let full = Error::new(codes::LIMIT_EXCEEDED, "The account has too many archives.");
    plan.require_fewer_than::<Archive>("", ARCHIVES_MAX, full);
    plan.create(NewDocument::new(&name, &archive))?;
    if !cx.commit(plan).await? {
        return Err(exists());
    }
    Ok(CreateArchiveResponse {
        archive_arn: Some(arn(cx, &name)),
        state: Some("ENABLED".to_owned()),
        state_reason: None,
        creation_time: Some(timestamp(archive.created_ms)),
    })
}

pub(crate) async fn update_archive(
    cx: &Context,
    input: UpdateArchiveRequest,
) -> Result<UpdateArchiveResponse, Error> {
    let name = input.archive_name;
    if let Some(pattern) = &input.event_pattern {
        Pattern::read(pattern).map_err(invalid_pattern)?;
    }
    if let Some(key) = input.kms_key_identifier.as_deref() {
        let found = cx.get::<Archive>(&name).await?;
        let Archive { bus, key_id, .. } = found.ok_or_else(|| missing(&name))?.value;
        // Otherwise a new key would open events that the old one locks.
        keys::check_archive(cx, &name, &bus, key_id.as_deref(), KeyUse::Decrypt).await?;
        keys::check_archive(cx, &name, &bus, Some(key), KeyUse::GenerateDataKey).await?;
    }

    let changed = cx.update(&name, |found: &mut StoredDocument<Archive>| {
        let archive = &mut found.value;
        if let Some(key) = &input.kms_key_identifier {
            archive.key_id = Some(key.clone()).filter(|key| !key.is_empty());
        }
        archive.description = input
            .description
            .clone()
            .or_else(|| archive.description.take());
        archive.pattern = input
            .event_pattern
            .clone()
            .or_else(|| archive.pattern.take());
        archive.retention_days = input.retention_days.unwrap_or(archive.retention_days);
        Ok(archive.created_ms)
    });
    let created_ms = changed.await?.ok_or_else(|| missing(&name))?;
    Ok(UpdateArchiveResponse {
        archive_arn: Some(arn(cx, &name)),
        state: Some("ENABLED".to_owned()),
        state_reason: None,
        creation_time: Some(timestamp(created_ms)),
    })
}

/// Returns the number of an archive's events and their total size. The message log does not count
/// bytes, so the size is known only for an empty archive.
async fn count(cx: &Context, archive: &Archive) -> Result<(Option<i64>, Option<i64>), Error> {
    let counts = cx.platform.messages().count(&queue(cx, archive)).await;
    let counts = counts.map_err(log_failure)?;
    let count = counts.visible + counts.leased + counts.delayed;
    Ok((i64::try_from(count).ok(), (count == 0).then_some(0)))
}

pub(crate) async fn describe_archive(
    cx: &Context,
    input: DescribeArchiveRequest,
) -> Result<DescribeArchiveResponse, Error> {
    let name = input.archive_name;
    let found = cx.get::<Archive>(&name).await?;
    let archive = found.ok_or_else(|| missing(&name))?.value;
    let (event_count, size_bytes) = count(cx, &archive).await?;
    Ok(DescribeArchiveResponse {
        archive_arn: Some(arn(cx, &name)),
        archive_name: Some(name),
        event_source_arn: Some(bus_arn(cx, &archive.bus)),
        description: archive.description,
        event_pattern: archive.pattern,
        state: Some("ENABLED".to_owned()),
        state_reason: None,
        kms_key_identifier: archive.key_id,
        retention_days: Some(archive.retention_days),
        size_bytes,
        event_count,
        creation_time: Some(timestamp(archive.created_ms)),
    })
}

pub(crate) async fn list_archives(
    cx: &Context,
    input: ListArchivesRequest,
) -> Result<ListArchivesResponse, Error> {
    let source = input.event_source_arn.as_deref();
    let source = source.map(|arn| BusName::from_name_or_arn(cx, arn));
    if let Some(bus) = &source {
        buses::find(cx, bus).await?;
    }
    let is_state = input.state.is_none_or(|state| state == "ENABLED");
    let take = |found: StoredDocument<Archive>| {
        let is_source = source
            .as_ref()
            .is_none_or(|bus| bus.name == found.value.bus);
        (is_source && is_state).then_some(found)
    };
    let prefix = input.name_prefix.unwrap_or_default();
    let (after, limit) = (after(input.next_token.as_deref())?, limit(input.limit));
    let (found, next_token) = cx.list(&prefix, after, limit, take).await?;
    let mut archives = Vec::new();
    for found in found {
        let (event_count, size_bytes) = count(cx, &found.value).await?;
        archives.push(ShownArchive {
            archive_name: Some(found.name),
            event_source_arn: Some(bus_arn(cx, &found.value.bus)),
            state: Some("ENABLED".to_owned()),
            state_reason: None,
            retention_days: Some(found.value.retention_days),
            size_bytes,
            event_count,
            creation_time: Some(timestamp(found.value.created_ms)),
        });
    }
    Ok(ListArchivesResponse {
        archives: Some(archives),
        next_token,
    })
}

/// Deletes an archive with its events.
pub(crate) async fn delete_archive(
    cx: &Context,
    input: DeleteArchiveRequest,
) -> Result<DeleteArchiveResponse, Error> {
    let name = input.archive_name;
    let found = cx.delete::<Archive>(&name).await?;
    let found = found.ok_or_else(|| missing(&name))?;
    // If the purge fails, the remaining events expire at the end of their retention period.
    let purged = cx.platform.messages().purge(&queue(cx, &found.value)).await;
    purged.map_err(log_failure)?;
    Ok(DeleteArchiveResponse {})
}
