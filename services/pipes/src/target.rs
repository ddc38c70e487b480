//! Calls of enrichments and targets, with the permissions of the pipe's role.
//! Source: <https://docs.aws.amazon.com/eventbridge/latest/userguide/eb-pipes-event-target.html>.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_core::Arn;
use hearth_events::model::HttpParameters;
use hearth_events::{call_api, call_destination};
use hearth_kit::{Context, Error, Failure, Question};
use serde_json::{Map, Value, json};

use crate::documents::Settings;
use crate::input::{Facts, decoded, setting, text};
use crate::invalid;

/// The most bytes of the entries in one request to a queue, a topic or a bus.
const BATCH_BYTES: usize = 256 * 1_024;

/// An event on its way to the target.
pub(crate) struct Sent {
    /// The event, for settings that name a part of it.
    pub(crate) event: Value,
    /// The input for the target.
    pub(crate) input: String,
}

/// The events that the target did not take.
pub(crate) enum Failed {
    /// The places of the events.
    Places(Vec<usize>),
    /// The ids that the target reported.
    Ids(Vec<String>),
}

/// Returns the service of an ARN, and the resource.
fn parts(arn: &str) -> (&str, &str) {
    let mut parts = arn.splitn(6, ':').skip(2);
    (
        parts.next().unwrap_or_default(),
        parts.nth(2).unwrap_or_default(),
    )
}

/// Whether an ARN is that of a web server: an API destination, or an API.
fn is_web(arn: &str) -> bool {
    let (service, resource) = parts(arn);
    service == "execute-api" || service == "events" && resource.starts_with("api-destination/")
}

/// Checks that Hearth can call an enrichment.
pub(crate) fn check_enrichment(arn: &str) -> Result<(), Error> {
    match parts(arn).0 == "lambda" || is_web(arn) {
        true => Ok(()),
        false => Err(invalid(format!(
            "{arn} cannot enrich events. Hearth has functions, API destinations and APIs as enrichments."
        ))),
    }
}

/// Checks that Hearth can call the target of a pipe.
pub(crate) fn check(settings: &Settings) -> Result<(), Error> {
    let arn = settings.target.as_str();
    let known = [
        "lambda",
        "sqs",
        "sns",
        "kinesis",
        "logs",
        "events",
        "execute-api",
    ];
    if !known.contains(&parts(arn).0) {
        return Err(invalid(format!(
            "{arn} cannot be the target of a pipe. Hearth has functions, queues, topics, buses, Kinesis \
             streams, log groups, API destinations and APIs as targets."
        )));
    }
    let parameters = settings.target_parameters.as_ref();
    let has_key = parameters.is_some_and(|all| all.kinesis_stream_parameters.is_some());
    match parts(arn).0 == "kinesis" && !has_key {
        true => Err(invalid("A Kinesis stream needs a PartitionKey.")),
        false => Ok(()),
    }
}

/// Returns inputs as a JSON array. An input that is no JSON is a text in it.
pub(crate) fn array<'a>(inputs: impl Iterator<Item = &'a str>) -> String {
    let is_json = |text: &str| serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok();
    let inputs = inputs.map(|text| match is_json(text) {
        true => text.to_owned(),
        false => Value::from(text).to_string(),
    });
    format!("[{}]", inputs.collect::<Vec<_>>().join(","))
}

/// Invokes a function and returns its answer, JSON.
pub(crate) async fn invoke(cx: &Context, arn: &str, payload: String) -> Result<Value, Failure> {
    let input = json!({ "FunctionName": arn, "Payload": payload });
    let answer = cx.call("lambda", "Invoke", input).await?;
    let payload = answer.get("Payload").map(text).unwrap_or_default();
    let payload = hearth_core::json::from_str(&payload).unwrap_or_default();
    match answer.get("FunctionError") {
        None => Ok(payload),
        Some(_) => Err(Failure::new("FunctionError", payload.to_string(), 400)),
    }
}

/// Sends one event to a web server and returns the answer: JSON or a text.
pub(crate) async fn request(
    cx: &Context,
    arn: &str,
    parameters: Option<HttpParameters>,
    sent: &Sent,
) -> Result<Value, Failure> {
    let (service, resource) = parts(arn);
    let parameters = parameters.map(|parameters| parameters.of(&decoded(&sent.event)));
    let answer = match service {
        "execute-api" => {
            cx.permissions
                .ask(&Question::new("execute-api:Invoke", arn))?;
            call_api(cx, parameters.as_ref(), resource, &sent.input).await
        }
        _ => call_destination(cx, parameters.as_ref(), arn, &sent.input).await,
    };
    // A server that answers with an error, or not at all, has had its attempt.
    let answer = answer.map_err(|failure| match failure.code.as_str() {
        "SDK_CLIENT_ERROR" | "BadGateway" => Failure::new(failure.code, failure.message, 400),
        _ => failure,
    })?;
    let body = answer.body();
    let plain = || Value::from(String::from_utf8_lossy(body));
    Ok(hearth_core::json::from_slice(body).unwrap_or_else(|_| plain()))
}

/// Returns the parameters of a web server, which have the same names everywhere.
pub(crate) fn http(parameters: Option<&impl serde::Serialize>) -> Option<HttpParameters> {
    serde_json::from_value(serde_json::to_value(parameters?).ok()?).ok()
}

/// An operation that takes many entries.
struct Batch {
    service: &'static str,
    operation: &'static str,
    /// The members besides the entries.
    input: Value,
    /// The member with the entries.
    list: &'static str,
    most: usize,
}

/// Sends events to the target of a pipe. Returns those that the target did not take.
pub(crate) async fn send(
    cx: &Context,
    facts: &Facts<'_>,
    events: &[Sent],
) -> Result<Failed, Failure> {
    let arn = facts.settings.target.as_str();
    if parts(arn).0 == "lambda" {
        return to_function(cx, facts.settings, events).await;
    }
    let failed = match is_web(arn) {
        true => to_web(cx, facts.settings, events).await?,
        false => {
            let batch = batch(cx, facts).await?;
            let entries = events.iter().enumerate();
            let entries = entries.map(|(place, event)| entry(batch.service, facts, (place, event)));
            put(cx, &batch, &entries.collect::<Vec<_>>()).await?
        }
    };
    Ok(Failed::Places(failed))
}

/// Sends events to a web server one by one. Returns the places of those that it did not take.
async fn to_web(cx: &Context, settings: &Settings, events: &[Sent]) -> Result<Vec<usize>, Failure> {
    let parameters = settings.target_parameters.as_ref();
    let parameters = http(parameters.and_then(|all| all.http_parameters.as_ref()));
    let mut failed = Vec::new();
    for (place, event) in events.iter().enumerate() {
        match request(cx, &settings.target, parameters.clone(), event).await {
            Ok(_) => {}
            Err(failure) if failed.len() + 1 == events.len() => return Err(failure),
            Err(_) => failed.push(place),
        }
    }
    Ok(failed)
}

/// Invokes a function with all events: "the entire JSON array is sent in one request. The request
/// is sent as a JSON array even if the batch size is 1."
async fn to_function(
    cx: &Context,
    settings: &Settings,
    events: &[Sent],
) -> Result<Failed, Failure> {
    let arn = settings.target.as_str();
    let payload = array(events.iter().map(|event| event.input.as_str()));
    let all = settings.target_parameters.as_ref();
    let own = all.and_then(|all| all.lambda_function_parameters.as_ref());
    let kind = own.and_then(|own| own.invocation_type.as_deref());
    if kind == Some("FIRE_AND_FORGET") {
        let input = json!({"FunctionName": arn, "InvocationType": "Event", "Payload": payload});
        cx.call("lambda", "Invoke", input).await?;
        return Ok(Failed::Places(Vec::new()));
    }
    let answer = invoke(cx, arn, payload).await?;
    let items = answer["batchItemFailures"].as_array().into_iter().flatten();
    let ids = items.map(|item| text(&item["itemIdentifier"]));
    Ok(Failed::Ids(ids.collect()))
}

/// Returns the operation that takes entries for the target of a pipe.
async fn batch(cx: &Context, facts: &Facts<'_>) -> Result<Batch, Failure> {
    let arn = facts.settings.target.as_str();
    let (service, resource) = parts(arn);
    let (service, operation, input, list, most) = match service {
        "sqs" => {
            let account = Arn::parts(arn).account;
            let url = format!("{}/{account}/{resource}", cx.asked.origin);
            let input = json!({ "QueueUrl": url });
            ("sqs", "SendMessageBatch", input, "Entries", 10)
        }
        "sns" => {
            let input = json!({ "TopicArn": arn });
            let list = "PublishBatchRequestEntries";
            ("sns", "PublishBatch", input, list, 10)
        }
        "kinesis" => {
            let input = json!({ "StreamName": resource.trim_start_matches("stream/") });
            ("kinesis", "PutRecords", input, "Records", 500)
        }
        "logs" => {
            let input = log_stream(cx, facts, resource).await?;
            ("logs", "PutLogEvents", input, "logEvents", 10_000)
        }
        _ => ("events", "PutEvents", json!({}), "Entries", 10),
    };
    Ok(Batch {
        service,
        operation,
        input,
        list,
        most,
    })
}

/// Makes the log stream of a pipe, and returns the members that name it.
async fn log_stream(cx: &Context, facts: &Facts<'_>, resource: &str) -> Result<Value, Failure> {
    let group = resource.trim_start_matches("log-group:");
    let all = facts.settings.target_parameters.as_ref();
    let own = all.and_then(|all| all.cloud_watch_logs_parameters.as_ref());
    let named = own.and_then(|own| own.log_stream_name.as_deref());
    let stream = named.unwrap_or_else(|| facts.pipe.name());
    let place = json!({"logGroupName": group.trim_end_matches(":*"), "logStreamName": stream});
    match cx.call("logs", "CreateLogStream", place.clone()).await {
        Err(failure) if !failure.is_taken() => Err(failure),
        _ => Ok(place),
    }
}

/// Returns the entry of one event for a service.
fn entry(service: &str, facts: &Facts<'_>, (place, sent): (usize, &Sent)) -> Value {
    let event = decoded(&sent.event);
    let all = facts.settings.target_parameters.clone().unwrap_or_default();
    let input = &sent.input;
    let mut entry = Map::new();
    let mut put = |name: &str, value: Option<String>| {
        if let Some(value) = value {
            entry.insert(name.to_owned(), value.into());
        }
    };
    match service {
        "sqs" => {
            let own = all.sqs_queue_parameters.unwrap_or_default();
            put("Id", Some(place.to_string()));
            put("MessageBody", Some(input.clone()));
            let (group, id) = (own.message_group_id, own.message_deduplication_id);
            put("MessageGroupId", setting(group.as_ref(), &event));
            put("MessageDeduplicationId", setting(id.as_ref(), &event));
        }
        "sns" => {
            put("Id", Some(place.to_string()));
            put("Message", Some(input.clone()));
        }
        "kinesis" => {
            let own = all.kinesis_stream_parameters.unwrap_or_default();
            put("Data", Some(STANDARD.encode(input)));
            put("PartitionKey", setting(own.partition_key.as_ref(), &event));
        }
        "logs" => {
            let own = all.cloud_watch_logs_parameters.unwrap_or_default();
            let at = setting(own.timestamp.as_ref(), &event).and_then(|at| at.parse().ok());
            let at: u64 = at.unwrap_or(facts.unix_ms);
            return json!({"timestamp": at, "message": input});
        }
        _ => {
            let own = all.event_bridge_event_bus_parameters.unwrap_or_default();
            let from = format!("Event from aws:{}", parts(&facts.settings.source).0);
            let pipe = format!("Pipe {}", facts.pipe.name());
            let kind = setting(own.detail_type.as_ref(), &event);
            let source = setting(own.source.as_ref(), &event);
            put("EventBusName", Some(facts.settings.target.clone()));
            put("DetailType", kind.or(Some(from)));
            put("Source", source.or(Some(pipe)));
            put("Detail", Some(input.clone()));
            put("Time", setting(own.time.as_ref(), &event));
            let resources = own.resources.unwrap_or_default();
            let resources = resources
                .iter()
                .filter_map(|one| setting(Some(one), &event));
            entry.insert("Resources".to_owned(), resources.collect());
        }
    }
    entry.into()
}

/// Sends entries in as many requests as needed. Returns the places of those that were not taken.
/// After a failed request no more are sent, so that events keep their order.
async fn put(cx: &Context, batch: &Batch, entries: &[Value]) -> Result<Vec<usize>, Failure> {
    let (mut begin, mut failed) = (0, Vec::new());
    while begin < entries.len() {
        let mut bytes = 0;
        let fitting = entries[begin..]
            .iter()
            .take(batch.most)
            .take_while(|entry| {
                bytes += entry.to_string().len();
                bytes <= BATCH_BYTES
            });
        let end = begin + fitting.count().max(1);
        let mut input = batch.input.clone();
        input[batch.list] = entries[begin..end].into();
        match cx.call(batch.service, batch.operation, input).await {
            Ok(answer) => failed.extend(not_taken(&answer, begin)),
            Err(failure) if begin == 0 => return Err(failure),
            Err(_) => {
                failed.extend(begin..entries.len());
                break;
            }
        }
        begin = end;
    }
    Ok(failed)
}

/// Returns the places of the entries that an answer reports as failed. Queues and topics name their
/// ids, buses and streams answer for each entry.
fn not_taken(answer: &Map<String, Value>, begin: usize) -> Vec<usize> {
    let list = |name: &str| {
        answer
            .get(name)
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
    };
    let ids = list("Failed").filter_map(|one| one["Id"].as_str()?.parse().ok());
    let each = list("Entries").chain(list("Records")).enumerate();
    let places = each.filter(|(_, one)| one["ErrorCode"].is_string());
    ids.chain(places.map(|(place, _)| begin + place)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_that_failed_are_found_in_all_answers() {
        for (answer, wanted) in [
            (
                json!({"Failed": [{"Id": "12"}], "Successful": []}),
                vec![12],
            ),
            (
                json!({"Entries": [{"EventId": "e"}, {"ErrorCode": "InternalFailure"}]}),
                vec![11],
            ),
            (
                json!({"Records": [{"ErrorCode": "X"}, {"ErrorCode": null}]}),
                vec![10],
            ),
            (json!({}), vec![]),
        ] {
            assert_eq!(
                not_taken(answer.as_object().unwrap(), 10),
                wanted,
                "{answer}"
            );
        }
    }
}
