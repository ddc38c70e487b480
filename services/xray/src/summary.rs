//! The summary of a trace.

use std::collections::{BTreeMap, BTreeSet};

use hearth_aws_protocol::types::Timestamp;
use serde_json::Value;

use crate::model::{
    AnnotationValue, Http, ResourceARNDetail, ServiceId, TraceSummary, TraceUser,
    ValueWithServiceIds,
};
use crate::trace::{Segment, ServiceKey, total_duration};

/// X-Ray indexes this many annotations of a trace.
const ANNOTATIONS_MAX: usize = 50;
/// The number of services that are listed for one value of an annotation.
const ANNOTATED_SERVICES_MAX: usize = 4;

fn service_id(key: ServiceKey<'_>) -> ServiceId {
    ServiceId {
        name: Some(key.name.to_owned()),
        names: Some(vec![key.name.to_owned()]),
        account_id: None,
        type_: key.kind.map(str::to_owned),
    }
}

/// Returns `None` for a trace without segments.
pub(crate) fn summarize(id: &str, segments: &[Segment<'_>]) -> Option<TraceSummary> {
    let root = segments.first()?.span;
    let heads = || {
        segments
            .iter()
            .filter(|one| !one.is_orphan())
            .map(|one| one.span)
    };
    let texts = |name: &str| -> BTreeSet<_> {
        heads()
            .filter_map(|span| span.0[name].as_str().map(str::to_owned))
            .collect()
    };
    let services: BTreeSet<_> = heads().map(|span| span.service()).collect();
    let request = |name: &str| root.0["http"]["request"][name].as_str().map(str::to_owned);
    let status = root.0["http"]["response"]["status"].as_i64();
    let user = |name| TraceUser {
        user_name: Some(name),
        service_ids: None,
    };
    let resource = |arn| ResourceARNDetail { arn: Some(arn) };
    Some(TraceSummary {
        id: Some(id.to_owned()),
        start_time: Timestamp::from_seconds(root.start()),
        duration: Some(total_duration(segments)),
        response_time: Some(root.duration()),
        has_fault: Some(root.has("fault")),
        has_error: Some(root.has("error")),
        has_throttle: Some(heads().any(|span| span.has("throttle"))),
        is_partial: Some(segments.iter().any(Segment::is_partial)),
        http: Some(Http {
            http_url: request("url"),
            http_status: status.and_then(|status| status.try_into().ok()),
            http_method: request("method"),
            user_agent: request("user_agent"),
            client_ip: request("client_ip"),
        }),
        annotations: Some(annotations(segments)),
        users: Some(texts("user").into_iter().map(user).collect()),
        service_ids: Some(services.into_iter().map(service_id).collect()),
        resource_ar_ns: Some(texts("resource_arn").into_iter().map(resource).collect()),
        entry_point: Some(service_id(root.service())),
        // Clients such as `sam traces --tail` fetch a trace again when this number grows.
        revision: segments
            .iter()
            .flat_map(Segment::spans)
            .count()
            .try_into()
            .ok(),
        ..TraceSummary::default()
    })
}

fn annotations(segments: &[Segment<'_>]) -> BTreeMap<String, Vec<ValueWithServiceIds>> {
    let mut distinct: BTreeMap<_, (&Value, BTreeSet<_>)> = BTreeMap::new();
    for segment in segments {
        let all = segment
            .spans()
            .filter_map(|span| span.0["annotations"].as_object());
        for (key, value) in all.flatten() {
            let entry = distinct.entry((key, value.to_string()));
            entry
                .or_insert_with(|| (value, BTreeSet::new()))
                .1
                .insert(segment.span.service());
        }
    }
    let mut annotations: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for ((key, _), (value, services)) in distinct.into_iter().take(ANNOTATIONS_MAX) {
        annotations
            .entry(key.clone())
            .or_default()
            .push(ValueWithServiceIds {
                annotation_value: Some(AnnotationValue {
                    number_value: value.as_f64(),
                    boolean_value: value.as_bool(),
                    string_value: value.as_str().map(str::to_owned),
                }),
                service_ids: Some(
                    services
                        .into_iter()
                        .take(ANNOTATED_SERVICES_MAX)
                        .map(service_id)
                        .collect(),
                ),
            });
    }
    annotations
}
