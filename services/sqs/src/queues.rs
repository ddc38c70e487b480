//! Queues: creation, attributes, lists and deletion.

use hearth_kit::messages::QueueCounts;
use hearth_kit::{
    Context, Error, NewDocument, StoredDocument, TagChange, TagError, TagRequest, TagRules, Tags,
    page, transact,
};

use crate::address::{QueueRef, check_name};
use crate::attributes::{self, Attributes};
use crate::documents::{self, Queue};
use crate::errors::{
    from_log_error, invalid, invalid_parameter, missing, no_queue, other_queue_exists,
};
use crate::model::{
    CreateQueueRequest, CreateQueueResult, GetQueueAttributesRequest, GetQueueAttributesResult,
    GetQueueUrlRequest, GetQueueUrlResult, ListDeadLetterSourceQueuesRequest,
    ListDeadLetterSourceQueuesResult, ListQueueTagsRequest, ListQueueTagsResult, ListQueuesRequest,
    ListQueuesResult, PurgeQueueRequest, SetQueueAttributesRequest,
};
use crate::redrive::RedrivePolicy;
use crate::{deletion, metrics};

/// The maximum number of queues per page.
const PAGE_MAX: usize = 1_000;

/// Creates a queue. If there is one with the same name and attributes, that queue is returned.
pub(crate) async fn create_queue(
    cx: &Context,
    input: CreateQueueRequest,
) -> Result<CreateQueueResult, Error> {
    let name = input.queue_name;
    let provided = input.attributes.unwrap_or_default();
    let is_fifo = provided
        .get("FifoQueue")
        .is_some_and(|value| value.eq_ignore_ascii_case("true"));
    check_name(&name, is_fifo)?;
    let address = QueueRef {
        account: cx.account().clone(),
        name,
    };
    let queue_url = Some(address.url(cx));
    let provided = attributes::check(&provided, is_fifo)?;
    let tags = TAGS.create(input.tags)?;
    transact!(cx, |plan| {
        if let Some(found) = cx.get::<Queue>(&address.name).await? {
            let known = &found.value.attributes;
            let differs = |(name, value): &(&String, &String)| {
                known.get(*name).map_or("", String::as_str) != value.as_str()
            };
            if let Some((name, _)) = provided.iter().find(differs) {
                return Err(other_queue_exists(name));
            }
            return Ok(CreateQueueResult { queue_url });
        }
        deletion::wait(cx, &mut plan, &address.name).await?;
        let mut attributes = attributes::defaults(is_fifo);
        attributes::set(&mut attributes, provided.clone())?;
        check_redrive(cx, &address, &attributes).await?;
        let now = cx.platform.unix_ms();
        let queue = Queue {
            id: cx.uuid().replace('-', ""),
            attributes,
            created_ms: now,
            modified_ms: now,
            earlier_scope: None,
            purged_ms: None,
        };
        plan.create(NewDocument::new(&address.name, &queue).with_tags(&tags))?;
    })?;
    metrics::depths(cx, &address, QueueCounts::default());
    Ok(CreateQueueResult { queue_url })
}

/// Checks that the dead-letter queue of a redrive policy exists and accepts the queue's messages.
async fn check_redrive(
    cx: &Context,
    address: &QueueRef,
    attributes: &Attributes,
) -> Result<(), Error> {
    let Some(text) = attributes.get("RedrivePolicy") else {
        return Ok(());
    };
    let reject = |reason: &str| invalid_parameter(text, "RedrivePolicy", reason);
    // Harmless: an unreadable policy is rejected below.
    let target = RedrivePolicy::read(text).ok();
    let target = target.and_then(|policy| QueueRef::from_arn(&policy.dead_letter_target_arn));
    let target = target.ok_or_else(|| reject("Invalid value for deadLetterTargetArn."))?;
    // "The dead-letter queue of a queue must be in the same account and the same region."
    let is_own = target.account == address.account;
    let found = if is_own {
        documents::view(cx, &target).await?
    } else {
        None
    };
    let found = found.ok_or_else(|| reject("Dead letter target does not exist."))?;
    if target.is_fifo() != address.is_fifo() {
        return Err(reject(
            "Dead-letter queue must be same type of queue as the source.",
        ));
    }
    if !found.queue.redrive_allow_policy()?.allows(&address.arn(cx)) {
        return Err(reject(
            "The redrive allow policy of the dead-letter queue does not allow this queue.",
        ));
    }
    Ok(())
}

pub(crate) async fn set_queue_attributes(
    cx: &Context,
    input: SetQueueAttributesRequest,
) -> Result<(), Error> {
    let address = QueueRef::from_url(cx, &input.queue_url)?;
    let provided = input.attributes;
    let provided = attributes::check(&provided, address.is_fifo())?;
    check_redrive(cx, &address, &only_attribute(&provided, "RedrivePolicy")).await?;
    change(cx, &address, |attributes| {
        attributes::set(attributes, provided.clone())
    })
    .await
}

/// Returns a map with only the attribute `name`. The map is empty if the attribute is absent or is
/// being removed by an empty value.
fn only_attribute(provided: &Attributes, name: &str) -> Attributes {
    let own = provided
        .iter()
        .filter(|(key, value)| *key == name && !value.is_empty());
    own.map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

/// Changes the attributes of a queue.
pub(crate) async fn change(
    cx: &Context,
    address: &QueueRef,
    change: impl Fn(&mut Attributes) -> Result<(), Error>,
) -> Result<(), Error> {
    let home = address.owner_context(cx);
    let changed = home.update(&address.name, |found: &mut StoredDocument<Queue>| {
        let mut attributes = found.value.attributes.clone();
        change(&mut attributes)?;
        found.value.change(attributes, cx.platform.unix_ms());
        Ok(())
    });
    changed.await?.ok_or_else(no_queue)
}

pub(crate) async fn get_queue_attributes(
    cx: &Context,
    input: GetQueueAttributesRequest,
) -> Result<GetQueueAttributesResult, Error> {
    let address = QueueRef::from_url(cx, &input.queue_url)?;
    let found = address
        .owner_context(cx)
        .get::<Queue>(&address.name)
        .await?;
    let queue = found.ok_or_else(no_queue)?.value;
    let names = input.attribute_names.unwrap_or_default();
    let has = |name: &str| names.iter().any(|one| one == name || one == "All");
    let mut all = queue.attributes.clone();
    let mut add = |name: &str, value: String| _ = all.insert(name.to_owned(), value);
    add("QueueArn", address.arn(cx));
    add("CreatedTimestamp", (queue.created_ms / 1_000).to_string());
    add(
        "LastModifiedTimestamp",
        (queue.modified_ms / 1_000).to_string(),
    );
    const COUNTS: [&str; 3] = [
        "ApproximateNumberOfMessages",
        "ApproximateNumberOfMessagesNotVisible",
        "ApproximateNumberOfMessagesDelayed",
    ];
    if COUNTS.iter().any(|name| has(name)) {
        let counts = cx.platform.messages().count(&queue.target(&address)).await;
        let counts = counts.map_err(from_log_error)?;
        let counts = [counts.visible, counts.leased, counts.delayed];
        COUNTS
            .iter()
            .zip(counts)
            .for_each(|(name, count)| add(name, count.to_string()));
    }
    let is_known = |name: &String| {
        name == "All"
            || COUNTS.contains(&&**name)
            || all.contains_key(name)
            || attributes::is_known(name)
    };
    if let Some(unknown) = names.iter().find(|name| !is_known(name)) {
        return Err(attributes::unknown(unknown));
    }
    all.retain(|name, _| has(name));
    let attributes = (!all.is_empty()).then_some(all);
    Ok(GetQueueAttributesResult { attributes })
}

pub(crate) async fn get_queue_url(
    cx: &Context,
    input: GetQueueUrlRequest,
) -> Result<GetQueueUrlResult, Error> {
    let name = input.queue_name;
    if name.is_empty() {
        return Err(missing("QueueName"));
    }
    let account = match input.queue_owner_aws_account_id {
        Some(id) => id.parse().map_err(|_| no_queue())?,
        None => cx.account().clone(),
    };
    let address = QueueRef { account, name };
    documents::view(cx, &address).await?.ok_or_else(no_queue)?;
    let queue_url = Some(address.url(cx));
    Ok(GetQueueUrlResult { queue_url })
}

/// Parses the pagination parameters. Returns the queue name after which the page starts, and the
/// page size.
fn page_of(token: Option<&str>, max: Option<i32>) -> Result<(Option<String>, usize), Error> {
    let limit = match max {
        None => PAGE_MAX,
        Some(max) => usize::try_from(max)
            .ok()
            .filter(|max| (1..=PAGE_MAX).contains(max))
            .ok_or_else(|| {
                invalid_parameter(
                    max,
                    "MaxResults",
                    "MaxResults must be an integer between 1 and 1000.",
                )
            })?,
    };
    let after = page::start(token, || invalid("Invalid or expired next token."))?;
    Ok((after, limit))
}

/// Returns the URL of a queue of the caller's account.
fn url_of(cx: &Context, name: String) -> String {
    let account = cx.account().clone();
    QueueRef { account, name }.url(cx)
}

pub(crate) async fn list_queues(
    cx: &Context,
    input: ListQueuesRequest,
) -> Result<ListQueuesResult, Error> {
    let (after, limit) = page_of(input.next_token.as_deref(), input.max_results)?;
    let prefix = input.queue_name_prefix.unwrap_or_default();
    let url = |found: StoredDocument<Queue>| Some(url_of(cx, found.name));
    let (urls, next_token) = cx.list(&prefix, after, limit, url).await?;
    Ok(ListQueuesResult {
        queue_urls: (!urls.is_empty()).then_some(urls),
        // "You must set `MaxResults` to receive a value for `NextToken`."
        next_token: next_token.filter(|_| input.max_results.is_some()),
    })
}

pub(crate) async fn list_dead_letter_source_queues(
    cx: &Context,
    input: ListDeadLetterSourceQueuesRequest,
) -> Result<ListDeadLetterSourceQueuesResult, Error> {
    let (address, _) = documents::queue_by_url(cx, &input.queue_url).await?;
    let (after, limit) = page_of(input.next_token.as_deref(), input.max_results)?;
    let arn = address.arn(cx);
    let home = address.owner_context(cx);
    let url = |found: StoredDocument<Queue>| {
        is_source(&found.value, &arn).then(|| url_of(cx, found.name))
    };
    let (urls, next_token) = home.list("", after, limit, url).await?;
    Ok(ListDeadLetterSourceQueuesResult {
        queue_urls: Some(urls),
        next_token,
    })
}

/// Whether the queue's dead-letter queue is the one with this ARN.
pub(crate) fn is_source(queue: &Queue, arn: &str) -> bool {
    let policy = queue.attributes.get("RedrivePolicy");
    // Harmless: the queue's view logs an unreadable policy, and moves no messages.
    let policy = policy.and_then(|text| RedrivePolicy::read(text).ok());
    policy.is_some_and(|policy| policy.dead_letter_target_arn == arn)
}

pub(crate) async fn purge_queue(cx: &Context, input: PurgeQueueRequest) -> Result<(), Error> {
    let (address, view) = documents::queue_by_url(cx, &input.queue_url).await?;
    let target = view.queue.target(&address);
    cx.platform
        .messages()
        .purge(&target)
        .await
        .map_err(from_log_error)?;
    if address.is_fifo() {
        let (home, now_ms) = (address.owner_context(cx), cx.platform.unix_ms());
        let marked = home.update::<Queue, _>(&address.name, |found| {
            found.value.purged_ms = Some(now_ms);
            Ok(())
        });
        marked.await?;
    }
    Ok(())
}

pub(crate) async fn list_queue_tags(
    cx: &Context,
    input: ListQueueTagsRequest,
) -> Result<ListQueueTagsResult, Error> {
    let address = QueueRef::from_url(cx, &input.queue_url)?;
    let found = address
        .owner_context(cx)
        .get::<Queue>(&address.name)
        .await?;
    let tags = found.ok_or_else(no_queue)?.tags;
    let tags = (!tags.is_empty()).then_some(tags);
    Ok(ListQueueTagsResult { tags })
}

pub(crate) const TAGS: TagRules = TagRules::new(|error| match error {
    TagError::TooMany => invalid("Too many tags added for queue. Maximum is 50."),
    TagError::Length(key) => invalid_parameter(
        &key,
        "Tag",
        "A key has 1 to 128 characters, and a value up to 256.",
    ),
    _ => invalid(error.to_string()),
});

/// Changes the tags of a queue.
pub(crate) async fn tags(cx: &Context, request: TagRequest) -> Result<Tags, Error> {
    if request.change == Some(TagChange::Set(Vec::new())) {
        return Err(missing("Tags"));
    }
    let address = QueueRef::from_url(cx, &request.resource)?;
    address
        .owner_context(cx)
        .apply_tags::<Queue>(&address.name, &request)
        .await?
        .ok_or_else(no_queue)
}
