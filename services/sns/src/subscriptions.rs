//! Subscriptions: their lifecycle, confirmation and attributes. `endpoints` has the rules for
//! receivers.

use hearth_kit::{Context, Error, NewDocument, StoredDocument, Target, transact, uuid};

use crate::arn::{self, TopicArn};
use crate::attributes::{self, Attributes, ROLE};
use crate::deliver::{self, ConfirmationKind};
use crate::documents::{CancelledSubscription, SUBSCRIPTIONS_MAX, Subscription, Topic};
use crate::model::{
    ConfirmSubscriptionInput, ConfirmSubscriptionResponse, GetSubscriptionAttributesInput,
    GetSubscriptionAttributesResponse, ListSubscriptionsByTopicInput,
    ListSubscriptionsByTopicResponse, ListSubscriptionsInput, ListSubscriptionsResponse,
    SetSubscriptionAttributesInput, SubscribeInput, SubscribeResponse, Subscription as Shown,
    UnsubscribeInput, codes,
};
use crate::topics::{self, arn_of};
use crate::{PRINCIPAL, after, endpoints, invalid, no_subscription, no_topic};

/// The number of subscriptions per page.
const PAGE: usize = 100;
/// The time for which a cancelled subscription can be restored: "Confirmation tokens are valid for
/// two days" (`Subscribe`).
const RESTORABLE_MS: u64 = 48 * 3_600 * 1_000;
/// The maximum number of old cancelled subscriptions that are cleaned up each time a subscription
/// is cancelled.
const FORGOTTEN: usize = 100;

/// Derives the id of a subscription from its topic, protocol and endpoint. The id is deterministic,
/// so that one receiver cannot subscribe to a topic twice.
fn id_of(topic: &Topic, protocol: &str, endpoint: &str) -> String {
    uuid::from_text(&format!("{}\n{protocol}\n{endpoint}", topic.id))
}

/// Returns a new token. It starts with the subscription's id.
fn token(cx: &Context, id: &str) -> String {
    let mut random = [0; 64];
    cx.platform.fill_random(&mut random);
    format!("{}{}", id.replace('-', ""), hex::encode(random))
}

/// Returns the id of the subscription that a token is for.
fn id_in(token: &str) -> Result<String, Error> {
    let is_token = token.len() >= 64 && token.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !is_token {
        return Err(Error::new(codes::INVALID_PARAMETER, "Invalid token"));
    }
    Ok(uuid::from_hex(token))
}

fn settings(request: &Attributes, is_fifo: bool) -> Result<Attributes, Error> {
    let mut requested = Attributes::new();
    // `FilterPolicyScope` is applied first, because it determines which filter policies are valid.
    let (scope, others): (Vec<_>, Vec<_>) = request
        .iter()
        .partition(|(name, _)| *name == "FilterPolicyScope");
    for (name, value) in scope.into_iter().chain(others) {
        let set = attributes::set_on_subscription(&mut requested, name, value, is_fifo);
        set.map_err(|why| invalid(format!("Attributes Reason: {why}")))?;
    }
    Ok(requested)
}

/// Checks that the caller may pass a role to this service for a topic.
fn check_role(cx: &Context, role: &str, topic_arn: &str) -> Result<(), Error> {
    if cx.assume_role(role, PRINCIPAL, topic_arn).is_err() {
        let text = format!("{ROLE} Reason: No role with this ARN trusts {PRINCIPAL}");
        return Err(invalid(text));
    }
    cx.check_pass_role(role, PRINCIPAL)
}

pub(crate) async fn subscribe(
    cx: &Context,
    input: SubscribeInput,
) -> Result<SubscribeResponse, Error> {
    let (arn, topic) = topics::find(cx, "TopicArn", &input.topic_arn).await?;
    let (protocol, endpoint) = (input.protocol, input.endpoint.unwrap_or_default());
    let is_fifo = topic.value.is_fifo();
    let request = input.attributes.unwrap_or_default();
    let requested = settings(&request, endpoint.ends_with(".fifo"))?;
    let is_trusted = endpoints::check(&protocol, &endpoint, is_fifo, cx.account())?;
    let home = &arn.owner_context(cx);
    if protocol == "firehose" {
        let role = requested.get(ROLE).map_or("", String::as_str);
        check_role(cx, role, &topics::arn_of(home, &arn.name))?;
    }
    Target::new(&endpoint).check_configurer(cx)?;
    let id = id_of(&topic.value, &protocol, &endpoint);
    let name = format!("{}/{id}", arn.name);
    let new = Subscription {
        token: (!is_trusted).then(|| token(cx, &id)),
        protocol,
        endpoint,
        owner: cx.account().as_str().to_owned(),
        principal: cx.caller.arn(),
        attributes: requested,
        is_confirmed: is_trusted,
        is_authenticated: is_trusted,
        is_guarded: false,
    };
    let subscription = create_subscription(home, &arn, &topic, &name, new, &request).await?;
    let is_pending = !subscription.is_confirmed;
    if is_pending {
        deliver::request_confirmation(
            home,
            &arn,
            &name,
            &subscription,
            ConfirmationKind::Subscribed,
        )
        .await?;
    }
    let must_wait = is_pending && input.return_subscription_arn != Some(true);
    Ok(SubscribeResponse {
        subscription_arn: Some(if must_wait {
            "pending confirmation".to_owned()
        } else {
            full_arn(home, &name)
        }),
    })
}

/// Stores a subscription, or returns the one that the receiver has already.
async fn create_subscription(
    home: &Context,
    arn: &TopicArn,
    topic: &StoredDocument<Topic>,
    name: &str,
    new: Subscription,
    request: &Attributes,
) -> Result<Subscription, Error> {
    transact!(home, |plan| {
        if let Some(found) = home.get::<Subscription>(name).await? {
            if attributes::attributes_match(&found.value.attributes, request, &new.attributes) {
                return Ok(found.value);
            }
            let text = "Attributes Reason: Subscription already exists with different attributes";
            return Err(invalid(text));
        }
        let current = home.get::<Topic>(&arn.name).await?;
        let current = current.filter(|found| found.value.id == topic.value.id);
        plan.unchanged(&current.ok_or_else(no_topic)?);
        let text = "The topic has too many subscriptions.";
        let full = Error::new(codes::SUBSCRIPTION_LIMIT_EXCEEDED, text);
        plan.require_fewer_than::<Subscription>(&format!("{}/", arn.name), SUBSCRIPTIONS_MAX, full);
        plan.create(NewDocument::new(name, &new))?;
    })?;
    Ok(new)
}

/// Returns the ARN of a subscription by the name of its document.
pub(crate) fn full_arn(home: &Context, name: &str) -> String {
    arn_of(home, &name.replace('/', ":"))
}

pub(crate) async fn confirm_subscription(
    cx: &Context,
    input: ConfirmSubscriptionInput,
) -> Result<ConfirmSubscriptionResponse, Error> {
    confirm(cx, input, true).await
}

/// Confirms a subscription. `is_signed` is false when the request comes from the confirmation link
/// in a message.
pub(crate) async fn confirm(
    cx: &Context,
    input: ConfirmSubscriptionInput,
    is_signed: bool,
) -> Result<ConfirmSubscriptionResponse, Error> {
    let arn = arn::topic(cx, "TopicArn", &input.topic_arn);
    let arn = arn.map_err(|_| invalid("Topic"))?;
    let token = input.token;
    let name = format!("{}/{}", arn.name, id_in(&token)?);
    let home = &arn.owner_context(cx);
    let is_guarded = is_signed && input.authenticate_on_unsubscribe.as_deref() == Some("true");
    let changed = home.update(&name, |found: &mut StoredDocument<Subscription>| {
        let subscription = &mut found.value;
        if subscription.token.as_ref() != Some(&token) {
            return Err(invalid("Token"));
        }
        if !subscription.is_confirmed {
            subscription.is_confirmed = true;
            subscription.is_authenticated = is_signed;
            subscription.is_guarded = is_guarded;
        }
        Ok(())
    });
    if changed.await?.is_none() {
        restore(home, &arn, &name, &token).await?;
    }
    Ok(ConfirmSubscriptionResponse {
        subscription_arn: Some(full_arn(home, &name)),
    })
}

/// Restores a cancelled subscription.
async fn restore(home: &Context, arn: &TopicArn, name: &str, token: &str) -> Result<(), Error> {
    let oldest = home.platform.unix_ms().saturating_sub(RESTORABLE_MS);
    transact!(home, |plan| {
        let cancelled = home.get::<CancelledSubscription>(name).await?;
        let topic = home.get::<Topic>(&arn.name).await?;
        let (Some(cancelled), Some(topic)) = (cancelled, topic) else {
            return Err(invalid("Token"));
        };
        let CancelledSubscription {
            subscription,
            cancelled_ms,
        } = &cancelled.value;
        let is_token_valid =
            subscription.token.as_deref() == Some(token) && *cancelled_ms >= oldest;
        let is_current = id_of(&topic.value, &subscription.protocol, &subscription.endpoint);
        if !is_token_valid || !name.ends_with(&is_current) {
            return Err(invalid("Token"));
        }
        plan.unchanged(&topic);
        plan.delete(&cancelled);
        plan.create(NewDocument::new(name, subscription))?;
    })
}

pub(crate) async fn unsubscribe(cx: &Context, input: UnsubscribeInput) -> Result<(), Error> {
    cancel(cx, input, true).await
}

/// Deletes a subscription. An HTTP endpoint gets a final message with which it can restore the
/// subscription.
pub(crate) async fn cancel(
    cx: &Context,
    input: UnsubscribeInput,
    is_signed: bool,
) -> Result<(), Error> {
    let (arn, id) = arn::subscription(cx, &input.subscription_arn)?;
    let (home, name) = (&arn.owner_context(cx), format!("{}/{id}", arn.name));
    let (subscription, is_notified) = transact!(home, |plan| {
        let Some(found) = home.get::<Subscription>(&name).await? else {
            return Ok(());
        };
        if found.value.is_guarded && !is_signed {
            let text = "Deleting this subscription requires a signed request.";
            return Err(Error::new(codes::AUTHORIZATION_ERROR, text));
        }
        plan.delete(&found);
        if let Some(mut topic) = home.get::<Topic>(&arn.name).await? {
            topic.value.deleted += 1;
            plan.replace(&topic)?;
        }
        let mut subscription = found.value;
        let is_notified = endpoints::is_web(&subscription.protocol) && subscription.is_confirmed;
        if is_notified {
            subscription.token = Some(token(cx, &id));
            let now = home.platform.unix_ms();
            let prefix = format!("{}/", arn.name);
            let (old, _) = home
                .scan::<CancelledSubscription>(&prefix, None, FORGOTTEN)
                .await?;
            let is_old = |one: &&StoredDocument<CancelledSubscription>| {
                one.value.cancelled_ms + RESTORABLE_MS < now
            };
            for one in old.iter().filter(is_old).filter(|one| one.name != name) {
                plan.remove::<CancelledSubscription>(&one.name);
            }
            plan.write(NewDocument::new(
                &name,
                &CancelledSubscription {
                    subscription: subscription.clone(),
                    cancelled_ms: now,
                },
            ))?;
        }
        (subscription, is_notified)
    })?;
    if is_notified {
        deliver::request_confirmation(
            home,
            &arn,
            &name,
            &subscription,
            ConfirmationKind::Unsubscribed,
        )
        .await?;
    }
    Ok(())
}

pub(crate) async fn get_subscription_attributes(
    cx: &Context,
    input: GetSubscriptionAttributesInput,
) -> Result<GetSubscriptionAttributesResponse, Error> {
    let (arn, id) = arn::subscription(cx, &input.subscription_arn)?;
    let (home, name) = (&arn.owner_context(cx), format!("{}/{id}", arn.name));
    let found = home.get::<Subscription>(&name).await?;
    let subscription = found.ok_or_else(no_subscription)?.value;
    let mut shown = attributes::subscription_attributes(&subscription);
    let own = [
        ("SubscriptionArn", full_arn(home, &name)),
        ("TopicArn", arn_of(home, &arn.name)),
    ];
    shown.extend(own.map(|(name, value)| (name.to_owned(), value)));
    Ok(GetSubscriptionAttributesResponse {
        attributes: Some(shown),
    })
}

pub(crate) async fn set_subscription_attributes(
    cx: &Context,
    input: SetSubscriptionAttributesInput,
) -> Result<(), Error> {
    let (arn, id) = arn::subscription(cx, &input.subscription_arn)?;
    let attribute = input.attribute_name;
    let value = input.attribute_value.unwrap_or_default();
    let home = &arn.owner_context(cx);
    if attribute == ROLE {
        check_role(cx, &value, &topics::arn_of(home, &arn.name))?;
    }
    let change = |found: &mut StoredDocument<Subscription>| {
        let is_fifo = found.value.endpoint.ends_with(".fifo");
        let attributes = &mut found.value.attributes;
        attributes::set_on_subscription(attributes, &attribute, &value, is_fifo).map_err(invalid)
    };
    let changed = home.update(&format!("{}/{id}", arn.name), change).await?;
    changed.ok_or_else(no_subscription)
}

fn show(home: &Context, found: &StoredDocument<Subscription>) -> Shown {
    let subscription = &found.value;
    let topic = found.name.split('/').next().unwrap_or_default();
    Shown {
        subscription_arn: Some(if subscription.is_confirmed {
            full_arn(home, &found.name)
        } else {
            "PendingConfirmation".to_owned()
        }),
        owner: Some(subscription.owner.clone()),
        protocol: Some(subscription.protocol.clone()),
        endpoint: Some(subscription.endpoint.clone()),
        topic_arn: Some(arn_of(home, topic)),
    }
}

pub(crate) async fn list_subscriptions(
    cx: &Context,
    input: ListSubscriptionsInput,
) -> Result<ListSubscriptionsResponse, Error> {
    let after = after(input.next_token.as_deref())?;
    let shown = |found: StoredDocument<Subscription>| Some(show(cx, &found));
    let (subscriptions, next_token) = cx.list("", after, PAGE, shown).await?;
    Ok(ListSubscriptionsResponse {
        subscriptions: Some(subscriptions),
        next_token,
    })
}

pub(crate) async fn list_subscriptions_by_topic(
    cx: &Context,
    input: ListSubscriptionsByTopicInput,
) -> Result<ListSubscriptionsByTopicResponse, Error> {
    let (arn, _) = topics::find(cx, "TopicArn", &input.topic_arn).await?;
    let after = after(input.next_token.as_deref())?;
    let home = &arn.owner_context(cx);
    let shown = |found: StoredDocument<Subscription>| Some(show(home, &found));
    let prefix = format!("{}/", arn.name);
    let (subscriptions, next_token) = home.list(&prefix, after, PAGE, shown).await?;
    Ok(ListSubscriptionsByTopicResponse {
        subscriptions: Some(subscriptions),
        next_token,
    })
}
