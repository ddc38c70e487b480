//! The registered consumers of streams.

use hearth_kinesis::model::{
    DeregisterStreamConsumerInput, DescribeStreamConsumerInput, ListStreamConsumersInput,
    RegisterStreamConsumerInput, codes,
};
use serde_json::{Value, json};

use super::records::time;
use super::selector::{ConsumerSelector, StreamSelector};
use super::{
    KinesisError, OperationResult, Request, Stream, exceeded, invalid, missing, page_size, tags,
};

/// "You can register up to 20 consumers per data stream."
const CONSUMERS_MAX: usize = 20;
/// The start of a page token. It is not base64, so no consumer's name makes it a shard iterator.
const TOKEN_PREFIX: &str = "after:";

fn arn(stream: &Stream, name: &str, registered: i64) -> String {
    format!("{}/consumer/{name}:{}", stream.arn, registered / 1_000)
}

/// Returns a consumer as clients see it.
fn describe_consumer(stream: &Stream, name: &str, registered: i64) -> Value {
    json!({
        "ConsumerName": name,
        "ConsumerARN": arn(stream, name, registered),
        "ConsumerStatus": "ACTIVE",
        "ConsumerCreationTimestamp": time(registered),
    })
}

/// Returns the name and the registration time of the consumer that a request names. The ARN of a
/// deleted consumer does not match a new consumer with the same name.
pub(super) fn find(
    request: &Request<'_, '_>,
    stream: &Stream,
    selector: ConsumerSelector<'_>,
) -> Result<(String, i64), KinesisError> {
    let (requested, name) = (selector.arn, selector.name);
    let mut consumers = stream.consumers.iter();
    let found = consumers.find(|(known, registered)| match requested {
        Some(requested) => requested == arn(stream, known, **registered),
        None => name == Some(known.as_str()),
    });
    let (name, registered) = found.ok_or_else(|| {
        let (consumer, account) = (requested.or(name).unwrap_or_default(), request.account);
        missing(format!("Consumer {consumer}, account {account} not found."))
    })?;
    Ok((name.clone(), *registered))
}

pub(super) fn register(
    request: &Request<'_, '_>,
    input: &RegisterStreamConsumerInput,
) -> OperationResult {
    let (id, mut stream) = request.stream(StreamSelector::from_arn(&input.stream_arn))?;
    let name = &input.consumer_name;
    if stream.consumers.contains_key(name) {
        let (arn, account) = (&stream.arn, request.account);
        let text =
            format!("Consumer {name} under stream {arn} already exists for account {account}.");
        return Err(KinesisError::Rejected(codes::RESOURCE_IN_USE, text));
    }
    if stream.consumers.len() >= CONSUMERS_MAX {
        return Err(exceeded(format!(
            "A stream has at most {CONSUMERS_MAX} consumers."
        )));
    }

    stream.consumers.insert(name.clone(), request.now);
    let own_tags = stream.consumer_tags.entry(name.clone()).or_default();
    tags::extend(own_tags, input.tags.as_ref())?;
    request.save(id, &stream)?;
    Ok(json!({ "Consumer": describe_consumer(&stream, name, request.now) }))
}

pub(super) fn deregister(
    request: &Request<'_, '_>,
    input: &DeregisterStreamConsumerInput,
) -> OperationResult {
    let selector = ConsumerSelector::from(input);
    request.change(selector, |stream| {
        let (name, _) = find(request, stream, selector)?;
        stream.consumers.remove(&name);
        stream.consumer_tags.remove(&name);
        Ok(())
    })
}

pub(super) fn describe(
    request: &Request<'_, '_>,
    input: &DescribeStreamConsumerInput,
) -> OperationResult {
    let selector = ConsumerSelector::from(input);
    let (_, stream) = request.stream(selector)?;
    let (name, registered) = find(request, &stream, selector)?;
    let mut consumer = describe_consumer(&stream, &name, registered);
    consumer["StreamARN"] = stream.arn.into();
    Ok(json!({ "ConsumerDescription": consumer }))
}

/// Lists consumers by name. A page token has the name of the last one.
pub(super) fn list(request: &Request<'_, '_>, input: &ListStreamConsumersInput) -> OperationResult {
    let (_, stream) = request.stream(StreamSelector::from_arn(&input.stream_arn))?;
    let after = input.next_token.as_ref().map(|token| {
        let name = token.strip_prefix(TOKEN_PREFIX);
        name.ok_or_else(|| invalid("Invalid NextToken."))
    });
    let after = after.transpose()?;
    let consumers = stream.consumers.iter();
    let mut rest = consumers.filter(|(name, _)| Some(name.as_str()) > after);
    let size = page_size(input.max_results, CONSUMERS_MAX);
    let page: Vec<_> = rest.by_ref().take(size).collect();

    let described = page.iter();
    let described =
        described.map(|(name, registered)| describe_consumer(&stream, name, **registered));
    let mut response = json!({ "Consumers": described.collect::<Value>() });
    if let Some((last, _)) = page.last().filter(|_| rest.next().is_some()) {
        response["NextToken"] = format!("{TOKEN_PREFIX}{last}").into();
    }
    Ok(response)
}
