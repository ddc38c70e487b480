//! Converts records to X-Ray documents without nested subsegments.

use std::time::Duration;

use hearth_core::Arn;
use hearth_kit::ArnScope;
use hearth_records::{
    CallRecord, ErrorSummary, InvocationRecord, Outcome, Record, SpanFormat, SpanRecord,
    TraceContext,
};
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use serde_json::{Map, Value, json};

use crate::otlp;
use crate::segment::CONVENTIONS;

/// Converts microseconds to a document's unit.
pub fn seconds(micros: u64) -> f64 {
    Duration::from_micros(micros).as_secs_f64()
}

/// Returns a record's document, which is an object. Returns `None` if the record is not sampled.
pub fn to_document(record: &Record, scope: ArnScope<'_>) -> Option<Value> {
    match record {
        Record::Invocation(one) if one.trace.sampled => Some(invocation(one, scope)),
        Record::Call(one) if one.trace.sampled => Some(call(one)),
        Record::Span(one) => match one.format {
            // Harmless: The document was serialized from a value that this parser had accepted.
            SpanFormat::XRay => hearth_core::json::from_str(&one.document)
                .ok()
                .filter(Value::is_object),
            SpanFormat::Otlp => from_otlp(one),
        },
        Record::Invocation(_) | Record::Call(_) | Record::Payload(_) => None,
    }
}

/// Returns the members that identify a resource in a service graph. Without an ARN, they identify
/// the service.
pub fn resource_document(service: &str, arn: Option<&str>) -> Value {
    let resource = arn.and_then(Arn::parse).map(|arn| arn.resource);
    let part = |index| resource.and_then(|resource| resource.split(['/', ':']).nth(index));
    let (origin, name) = match service {
        "dynamodb" => ("DynamoDB::Table", part(1)),
        "events" => ("Events", part(1)),
        "kinesis" => ("Kinesis::Stream", part(1)),
        "lambda" => ("Lambda", part(1)),
        "s3" => ("S3::Bucket", part(0)),
        "sns" => ("SNS::Topic", part(0)),
        "sqs" => ("SQS::Queue", part(0)),
        other => (other, None),
    };
    let mut document =
        json!({ "name": name.unwrap_or(service), "origin": format!("AWS::{origin}") });
    if resource.is_some() {
        document["resource_arn"] = arn.into();
    }
    document
}

/// Sets the ids and the times.
pub(crate) fn set_position(
    document: &mut Value,
    trace: &TraceContext,
    start_us: u64,
    duration_us: u64,
) {
    document["trace_id"] = trace.trace_id.as_str().into();
    document["id"] = trace.span_id.as_str().into();
    if let Some(parent) = &trace.parent_span_id {
        document["parent_id"] = parent.as_str().into();
    }
    document["start_time"] = seconds(start_us).into();
    document["end_time"] = seconds(start_us.saturating_add(duration_us)).into();
}

/// Sets the flags of a failure from an HTTP status.
pub(crate) fn set_flags(document: &mut Value, status: u64) {
    let flags: &[&str] = match status {
        429 => &["error", "throttle"],
        400..500 => &["error"],
        500.. => &["fault"],
        _ => &[],
    };
    for flag in flags {
        document[flag] = true.into();
    }
}

fn set_cause(document: &mut Value, error: Option<&ErrorSummary>) {
    if let Some(error) = error {
        let exception = json!({ "type": error.kind, "message": error.message });
        document["cause"] = json!({ "exceptions": [exception] });
    }
}

fn invocation(record: &InvocationRecord, scope: ArnScope<'_>) -> Value {
    let name = &record.function.function_name;
    let arn = scope.arn("lambda", &format!("function:{name}"));
    let mut document = json!({
        "name": name, "origin": "AWS::Lambda::Function", "resource_arn": arn,
        "aws": {
            "account_id": scope.account.as_str(), "function_arn": arn, "resource_names": [name],
            "function_version": record.function.version, "request_id": record.request_id,
            "cold_start": record.is_cold_start(),
        },
    });
    set_position(
        &mut document,
        &record.trace,
        record.start_time_us,
        record.duration_us,
    );
    let status = match record.outcome {
        Outcome::Success => 200,
        Outcome::Throttled => 429,
        Outcome::PlatformError => 500,
        _ => 400,
    };
    set_flags(&mut document, status);
    set_cause(&mut document, record.error.as_ref());
    let linked = &record.trace.linked_trace_ids;
    if !linked.is_empty() {
        document["links"] = linked.iter().map(|id| json!({ "trace_id": id })).collect();
    }
    document
}

fn call(record: &CallRecord) -> Value {
    let mut document = resource_document(&record.service, record.resource.as_deref());
    document["aws"] = json!({ "operation": record.operation, "request_id": record.request_id });
    document["http"] = json!({ "response": { "status": record.status } });
    set_position(
        &mut document,
        &record.trace,
        record.start_time_us,
        record.duration_us,
    );
    set_flags(&mut document, record.status.into());
    set_cause(&mut document, record.error.as_ref());
    document
}

/// Follows the X-Ray exporter of OpenTelemetry's collector: server spans and roots are segments, and
/// attributes are metadata unless `aws.xray.annotations` lists them.
fn from_otlp(record: &SpanRecord) -> Option<Value> {
    let stored = otlp::stored(record)?;
    let span = stored.scope_spans.first()?.spans.first()?;
    let mut attributes = otlp::to_map(&span.attributes);
    let mut document = json!({ "name": record.name });
    let trace = TraceContext {
        trace_id: record.trace_id.clone(),
        span_id: record.span_id.clone(),
        parent_span_id: record.parent_span_id.clone(),
        ..TraceContext::default()
    };
    set_position(
        &mut document,
        &trace,
        record.start_time_us,
        record.duration_us,
    );
    // The server span of a function's handler belongs to the function's own segment.
    let is_server = span.kind() == SpanKind::Server && record.function_name.is_none();
    if is_server || record.parent_span_id.is_none() {
        let resource = stored
            .resource
            .as_ref()
            .map(|one| otlp::to_map(&one.attributes));
        let service = resource.and_then(|mut all| all.remove("service.name"));
        if let Some(service) = service.filter(Value::is_string) {
            document["name"] = service;
            attributes.insert("otel.span.name".to_owned(), record.name.as_str().into());
        }
    } else {
        document["type"] = "subsegment".into();
        if attributes
            .get("rpc.system")
            .is_some_and(|one| one == "aws-api")
        {
            document["namespace"] = "aws".into();
        } else if span.kind() == SpanKind::Client {
            document["namespace"] = "remote".into();
        }
    }
    set_attributes(&mut document, attributes);
    let status = document["http"]["response"]["status"].as_u64();
    let fallback = if record.failed { 500 } else { 200 };
    set_flags(
        &mut document,
        status.filter(|status| *status >= 400).unwrap_or(fallback),
    );
    if let Some(all) = otlp::exception(span) {
        let (kind, message) = (all.get("exception.type"), all.get("exception.message"));
        document["cause"] = json!({ "exceptions": [{ "type": kind, "message": message }] });
    }
    Some(document)
}

fn set_attributes(document: &mut Value, mut attributes: Map<String, Value>) {
    let indexed = attributes
        .remove("aws.xray.annotations")
        .unwrap_or_default();
    for key in indexed
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
    {
        if let Some(value) = attributes.remove(key) {
            document["annotations"][key] = value;
        }
    }
    for (pointer, names) in CONVENTIONS {
        if let Some(value) = names.iter().find_map(|name| attributes.remove(*name)) {
            let path = pointer.split('/').skip(1);
            *path.fold(&mut *document, |member, name| &mut member[name]) = value;
        }
    }
    if !attributes.is_empty() {
        document["metadata"]["default"] = attributes.into();
    }
}
