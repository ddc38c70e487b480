//! Converts records to OTLP spans.

use hearth_kit::ArnScope;
use hearth_records::{InvocationRecord, Record, SpanFormat};
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue, any_value};
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span, Status};
use serde_json::Value;

use crate::{otlp, segment, to_document};

/// Returns a record's span with its resource, or `None` if the record is not sampled.
pub fn to_otlp(record: &Record, scope: ArnScope<'_>) -> Option<ResourceSpans> {
    let function = match record {
        Record::Invocation(one) => Some(one.function.function_name.as_str()),
        Record::Call(one) => Some(one.function_name.as_str()),
        Record::Span(one) => one.function_name.as_deref(),
        Record::Payload(_) => None,
    };
    let mut spans = match record {
        Record::Span(one) if one.format == SpanFormat::Otlp => otlp::stored(one)?,
        _ => convert(record, &to_document(record, scope)?, function)?,
    };
    // A sender must not pass its spans off as those of another account or function.
    let resource = &mut spans.resource.get_or_insert_default().attributes;
    for (key, value) in [
        ("cloud.account.id", Some(scope.account.as_str())),
        ("cloud.region", Some(scope.region)),
        ("faas.name", function),
    ] {
        resource.retain(|one| one.key != key);
        resource.extend(value.map(|value| attribute(key, value)));
    }
    Some(spans)
}

fn convert(record: &Record, document: &Value, function: Option<&str>) -> Option<ResourceSpans> {
    let mut span = from_document(document)?;
    let service = attribute("service.name", function.unwrap_or(&span.name));
    match record {
        Record::Invocation(one) => describe_invocation(&mut span, one),
        Record::Call(one) => {
            span.name = format!("{}.{}", one.service, one.operation);
            span.set_kind(SpanKind::Client);
            span.attributes.push(attribute("rpc.system", "aws-api"));
            span.attributes
                .push(attribute("rpc.service", &*one.service));
        }
        Record::Span(_) | Record::Payload(_) => {}
    }
    let mut spans = ResourceSpans::default();
    spans.resource.get_or_insert_default().attributes = vec![service];
    spans.scope_spans.push(ScopeSpans {
        spans: vec![span],
        ..ScopeSpans::default()
    });
    Some(spans)
}

/// Returns `None` for a segment in progress, which OTLP cannot express.
fn from_document(document: &Value) -> Option<Span> {
    let id = |name: &str| {
        let text = document[name].as_str()?;
        hex::decode(text.trim_start_matches("1-").replace('-', "")).ok()
    };
    let nanos = |name: &str| segment::micros(&document[name])?.checked_mul(1_000);
    let kind = match (document["type"].as_str(), document["namespace"].as_str()) {
        (Some("subsegment"), Some("aws" | "remote")) => SpanKind::Client,
        (Some("subsegment"), _) => SpanKind::Internal,
        _ => SpanKind::Server,
    };
    let metadata = document["metadata"].as_object().into_iter().flatten();
    let metadata = metadata.map(|(key, value)| (format!("aws.xray.metadata.{key}"), value.clone()));
    let attributes = segment::attributes(document).chain(metadata);
    let message = document["cause"]["exceptions"][0]["message"].as_str();
    Some(Span {
        trace_id: id("trace_id").filter(|id| id.len() == 16)?,
        span_id: id("id")?,
        parent_span_id: id("parent_id").unwrap_or_default(),
        name: document["name"].as_str()?.to_owned(),
        kind: kind.into(),
        start_time_unix_nano: nanos("start_time")?,
        end_time_unix_nano: nanos("end_time")?,
        attributes: attributes
            .map(|(key, value)| attribute(&key, value))
            .collect(),
        status: segment::has_failed(document).then(|| Status {
            message: message.unwrap_or_default().to_owned(),
            code: StatusCode::Error.into(),
        }),
        ..Span::default()
    })
}

fn describe_invocation(span: &mut Span, record: &InvocationRecord) {
    if record.trigger.is_async {
        span.set_kind(SpanKind::Consumer);
    }
    let phases = &record.phases;
    span.attributes.extend([
        attribute("faas.invocation_id", &*record.request_id),
        attribute("hearth.trigger", &*record.trigger.kind),
        attribute("hearth.queue_us", phases.queue_us),
        attribute("hearth.admission_us", phases.admission_us),
        attribute("hearth.code_us", phases.code_us),
        attribute("hearth.init_us", phases.init_us),
        attribute("hearth.run_us", phases.run_us),
        attribute("hearth.cpu_throttle_us", phases.cpu_throttle_us),
        attribute("hearth.response_us", phases.response_us),
    ]);
    let paused_us = Some(phases.memory_pause_us).filter(|us| *us > 0);
    span.attributes
        .extend(paused_us.map(|us| attribute("hearth.memory_pause_us", us)));
    let source = record.trigger.source.as_deref();
    span.attributes
        .extend(source.map(|arn| attribute("hearth.trigger_source", arn)));
}

fn attribute(key: &str, value: impl Into<Value>) -> KeyValue {
    let value = match value.into() {
        Value::String(text) => any_value::Value::StringValue(text),
        Value::Bool(flag) => any_value::Value::BoolValue(flag),
        Value::Number(number) => match number.as_i64() {
            Some(integer) => any_value::Value::IntValue(integer),
            None => any_value::Value::DoubleValue(number.as_f64().unwrap_or_default()),
        },
        other => any_value::Value::StringValue(other.to_string()),
    };
    KeyValue {
        key: key.to_owned(),
        value: Some(AnyValue { value: Some(value) }),
        ..KeyValue::default()
    }
}
