//! Updates to an existing key: its state, its description and its deletion.

use hearth_kit::{
    Context, DocumentType, Error, StoredDocument, TagError, TagRequest, TagRules, Tags, timestamp,
};

use crate::address::KeyRef;
use crate::documents::{Alias, Grant, Key, KeyLifecycleState};
use crate::model::{
    CancelKeyDeletionRequest, CancelKeyDeletionResponse, DisableKeyRequest, EnableKeyRequest,
    ListResourceTagsRequest, ListResourceTagsResponse, ScheduleKeyDeletionRequest,
    ScheduleKeyDeletionResponse, Tag, UpdateKeyDescriptionRequest, codes,
};
use crate::pages::SHORT_LIST;
use crate::{invalid, pages, rotation};

/// The default waiting period before a key is deleted, in days.
const WINDOW_DAYS: i32 = 30;
/// The number of documents that one transaction deletes.
const DELETED_AT_ONCE: usize = 50;

/// Rejects changes to AWS managed keys.
pub(crate) fn check_customer(address: &KeyRef, found: &StoredDocument<Key>) -> Result<(), Error> {
    if found.value.is_managed {
        Err(Error::access_denied(format!(
            "{} is an AWS managed key, which cannot be changed.",
            address.arn()
        )))
    } else {
        Ok(())
    }
}

/// Updates a customer managed key of the caller's account.
pub(crate) async fn change<R: Send>(
    cx: &Context,
    key_id: &str,
    states: &[KeyLifecycleState],
    mut change: impl FnMut(&KeyRef, &mut StoredDocument<Key>) -> Result<R, Error> + Send,
) -> Result<(KeyRef, R), Error> {
    let address = KeyRef::resolve_in_account(cx, key_id).await?;
    let change = |found: &mut StoredDocument<Key>| {
        check_customer(&address, found)?;
        change(&address, found)
    };
    let result = address.change(states, change).await?;
    Ok((address, result))
}

async fn switch(cx: &Context, key_id: &str, is_disabled: bool) -> Result<(), Error> {
    let set = |_: &KeyRef, found: &mut StoredDocument<Key>| {
        found.value.is_disabled = is_disabled;
        Ok(())
    };
    let changed = change(cx, key_id, &[KeyLifecycleState::Disabled], set).await;
    changed.map(drop)
}

pub(crate) async fn enable_key(cx: &Context, input: EnableKeyRequest) -> Result<(), Error> {
    switch(cx, &input.key_id, false).await
}

pub(crate) async fn disable_key(cx: &Context, input: DisableKeyRequest) -> Result<(), Error> {
    switch(cx, &input.key_id, true).await
}

pub(crate) async fn update_key_description(
    cx: &Context,
    input: UpdateKeyDescriptionRequest,
) -> Result<(), Error> {
    let description = input.description;
    let set = |_: &KeyRef, found: &mut StoredDocument<Key>| {
        found.value.description.clone_from(&description);
        Ok(())
    };
    let states = [
        KeyLifecycleState::Disabled,
        KeyLifecycleState::PendingImport,
    ];
    let changed = change(cx, &input.key_id, &states, set).await;
    changed.map(drop)
}

pub(crate) async fn schedule_key_deletion(
    cx: &Context,
    input: ScheduleKeyDeletionRequest,
) -> Result<ScheduleKeyDeletionResponse, Error> {
    let days = input.pending_window_in_days.unwrap_or(WINDOW_DAYS);
    if !(7..=30).contains(&days) {
        let text = format!("PendingWindowInDays should be between 7 and 30, but it is {days}");
        return Err(invalid(text));
    }
    let deletion_ms = rotation::after_days(cx.platform.unix_ms(), days);
    let set = |_: &KeyRef, found: &mut StoredDocument<Key>| {
        found.value.deletion_ms = Some(deletion_ms);
        Ok(())
    };
    let states = [
        KeyLifecycleState::Disabled,
        KeyLifecycleState::PendingImport,
    ];
    let (address, ()) = change(cx, &input.key_id, &states, set).await?;
    Ok(ScheduleKeyDeletionResponse {
        key_id: Some(address.arn()),
        deletion_date: Some(timestamp(deletion_ms)),
        key_state: Some(KeyLifecycleState::PendingDeletion.name().to_owned()),
        pending_window_in_days: Some(days),
    })
}

/// Cancels a deletion. "When this operation succeeds, the key state of the KMS key is `Disabled`."
pub(crate) async fn cancel_key_deletion(
    cx: &Context,
    input: CancelKeyDeletionRequest,
) -> Result<CancelKeyDeletionResponse, Error> {
    let set = |address: &KeyRef, found: &mut StoredDocument<Key>| {
        if found.value.deletion_ms.take().is_none() {
            let text = format!("{} is not pending deletion.", address.arn());
            return Err(Error::new(codes::KMS_INVALID_STATE, text));
        }
        found.value.is_disabled = true;
        Ok(())
    };
    let states = [
        KeyLifecycleState::PendingDeletion,
        KeyLifecycleState::Disabled,
        KeyLifecycleState::PendingImport,
    ];
    let (address, ()) = change(cx, &input.key_id, &states, set).await?;
    Ok(CancelKeyDeletionResponse {
        key_id: Some(address.arn()),
    })
}

/// Whether a key has work that is due: its deletion, its rotation, or the expiry of imported
/// material.
fn is_due(key: &Key, now_ms: u64) -> bool {
    let is_past = |time: Option<u64>| time.is_some_and(|time| time <= now_ms);
    let mut materials = key.materials.iter();
    is_past(key.deletion_ms)
        || rotation::is_due(key, now_ms)
        || materials.any(|one| !one.is_deleted && is_past(one.expires_ms))
}

/// Performs the scheduled maintenance of an account's keys.
pub(crate) async fn keep_up(cx: &Context) -> Result<(), Error> {
    let now_ms = cx.platform.unix_ms();
    let mut completed = Ok(());
    for (id, view) in cx.platform.mirror().all::<Key>(cx.account(), "") {
        if !is_due(&view.key, now_ms) {
            continue;
        }
        let done = if view.key.is_deleted(now_ms) {
            purge(cx, &id).await
        } else {
            let work = |found: &mut StoredDocument<Key>| rotation::maintain_key(cx, found);
            cx.update(&id, work).await.map(drop)
        };
        // Remember the first error and continue, so that a failure on one key does not delay the
        // maintenance of the others.
        completed = completed.and(done);
    }
    completed
}

/// Deletes a key "and all KMS data associated with it, including all aliases that refer to it". If
/// one of these documents changes concurrently, the key stays until the next maintenance run.
async fn purge(cx: &Context, id: &str) -> Result<(), Error> {
    let key = cx.get::<Key>(id).await?;
    let now_ms = cx.platform.unix_ms();
    let Some(key) = key.filter(|key| key.value.is_deleted(now_ms)) else {
        return Ok(());
    };
    let has_key = |alias: &StoredDocument<Alias>| alias.value.key_id == id;
    let is_grant = |_: &StoredDocument<Grant>| true;
    if clear(cx, "", has_key).await? && clear(cx, &format!("{id}/"), is_grant).await? {
        let mut plan = cx.plan();
        plan.delete(&key);
        cx.commit(plan).await?;
    }
    Ok(())
}

/// Deletes documents of a key. Returns `false` if one of them has changed meanwhile.
async fn clear<T: DocumentType + Sync>(
    cx: &Context,
    prefix: &str,
    is_of: impl Fn(&StoredDocument<T>) -> bool + Send + Sync,
) -> Result<bool, Error> {
    let mut all = Vec::new();
    let note = |found: StoredDocument<T>| all.extend(Some(found).filter(&is_of));
    cx.each(prefix, note).await?;
    for some in all.chunks(DELETED_AT_ONCE) {
        let mut plan = cx.plan();
        some.iter().for_each(|found| plan.delete(found));
        if !cx.commit(plan).await? {
            return Ok(false);
        }
    }
    Ok(true)
}

pub(crate) async fn list_resource_tags(
    cx: &Context,
    input: ListResourceTagsRequest,
) -> Result<ListResourceTagsResponse, Error> {
    let address = KeyRef::resolve_in_account(cx, &input.key_id).await?;
    let tags = address.key().await?.tags.into_iter();
    let tags = tags.map(|(key, value)| Tag {
        tag_key: key,
        tag_value: value,
    });
    let (tags, next_marker) = pages::cut(
        tags.collect(),
        |tag| Some(&tag.tag_key),
        input.marker.as_deref(),
        pages::limit(input.limit, SHORT_LIST),
    )?;
    Ok(ListResourceTagsResponse {
        tags: Some(tags),
        truncated: Some(next_marker.is_some()),
        next_marker,
    })
}

pub(crate) const TAGS: TagRules = TagRules::new(|error| match error {
    TagError::TooMany => Error::new(codes::TAG, "Too many tags"),
    TagError::Reserved => Error::new(codes::TAG, "Tags beginning with aws: are reserved"),
    _ => Error::new(codes::TAG, error.to_string()),
})
.with_unique_keys();

/// Changes the tags of a key.
pub(crate) async fn tags(cx: &Context, request: TagRequest) -> Result<Tags, Error> {
    let set = |_: &KeyRef, found: &mut StoredDocument<Key>| request.apply(&mut found.tags);
    change(
        cx,
        &request.resource,
        &[
            KeyLifecycleState::Disabled,
            KeyLifecycleState::PendingImport,
        ],
        set,
    )
    .await?;
    Ok(Tags::new())
}
