//! The service graph: a node for each service, and an edge for each caller of it.

use std::collections::BTreeMap;

use hearth_aws_protocol::types::Timestamp;

use crate::model::{
    Edge, EdgeStatistics, ErrorStatistics, FaultStatistics, HistogramEntry, Service,
    ServiceStatistics,
};
use crate::trace::{ServiceKey, Span, Trace, round};

/// The type of the node that stands for the callers of an entry point.
const CLIENT: Option<&str> = Some("client");

/// The segments of the requests to a node, or along an edge.
#[derive(Default)]
struct Requests<'a>(Vec<&'a Span>);

impl Requests<'_> {
    fn start(&self) -> Option<Timestamp> {
        Timestamp::from_seconds(self.0.iter().map(|span| span.start()).reduce(f64::min)?)
    }

    fn end(&self) -> Option<Timestamp> {
        Timestamp::from_seconds(self.0.iter().map(|span| span.end()).reduce(f64::max)?)
    }

    fn statistics(&self) -> EdgeStatistics {
        let mut counts = [0; 4];
        for span in &self.0 {
            let class = ["fault", "throttle", "error"]
                .iter()
                .position(|flag| span.has(flag));
            counts[class.unwrap_or(3)] += 1;
        }
        let [faults, throttles, errors, ok] = counts;
        EdgeStatistics {
            ok_count: Some(ok),
            error_statistics: Some(ErrorStatistics {
                throttle_count: Some(throttles),
                other_count: Some(errors),
                total_count: Some(throttles + errors),
            }),
            fault_statistics: Some(FaultStatistics {
                other_count: Some(faults),
                total_count: Some(faults),
            }),
            total_count: Some(counts.iter().sum()),
            total_response_time: Some(round(self.0.iter().map(|span| span.duration()).sum())),
        }
    }

    fn histogram(&self) -> Vec<HistogramEntry> {
        let mut durations: Vec<_> = self.0.iter().map(|span| span.duration()).collect();
        durations.sort_by(f64::total_cmp);
        let entry = |equal: &[f64]| HistogramEntry {
            value: equal.first().copied(),
            count: equal.len().try_into().ok(),
        };
        durations.chunk_by(PartialEq::eq).map(entry).collect()
    }
}

#[derive(Default)]
struct Node<'a> {
    is_root: bool,
    requests: Requests<'a>,
    edges: BTreeMap<ServiceKey<'a>, Requests<'a>>,
}

/// Returns the graph of some traces.
pub(crate) fn services(traces: &[Trace]) -> Vec<Service> {
    let mut nodes: BTreeMap<ServiceKey<'_>, Node<'_>> = BTreeMap::new();
    for segment in traces
        .iter()
        .flat_map(Trace::segments)
        .filter(|one| !one.is_orphan())
    {
        let key = segment.span.service();
        let node = nodes.entry(key).or_default();
        node.is_root |= segment.caller.is_none();
        node.requests.0.push(segment.span);
        if segment.caller.is_none_or(Span::is_segment) {
            let caller = segment.caller.map_or(
                ServiceKey {
                    kind: CLIENT,
                    ..key
                },
                Span::service,
            );
            nodes
                .entry(caller)
                .or_default()
                .edges
                .entry(key)
                .or_default()
                .0
                .push(segment.span);
        }
    }
    let ids: BTreeMap<_, i32> = nodes.keys().copied().zip(0..).collect();
    nodes
        .iter()
        .map(|(key, node)| service(*key, node, &ids))
        .collect()
}

fn service<'a>(
    key: ServiceKey<'a>,
    node: &Node<'a>,
    ids: &BTreeMap<ServiceKey<'a>, i32>,
) -> Service {
    let edges = node.edges.iter().map(|(target, requests)| Edge {
        reference_id: ids.get(target).copied(),
        start_time: requests.start(),
        end_time: requests.end(),
        summary_statistics: Some(requests.statistics()),
        response_time_histogram: Some(requests.histogram()),
        aliases: Some(Vec::new()),
        ..Edge::default()
    });
    let served = Some(&node.requests).filter(|requests| !requests.0.is_empty());
    let seen = served.or_else(|| node.edges.values().next());
    let is_active = node.requests.0.iter().any(|span| !span.has("inferred"));
    Service {
        reference_id: ids.get(&key).copied(),
        name: Some(key.name.to_owned()),
        names: Some(vec![key.name.to_owned()]),
        root: Some(node.is_root),
        account_id: None,
        type_: key.kind.map(str::to_owned),
        state: Some(if is_active { "active" } else { "unknown" }.to_owned()),
        start_time: seen.and_then(Requests::start),
        end_time: seen.and_then(Requests::end),
        edges: Some(edges.collect()),
        summary_statistics: served
            .map(Requests::statistics)
            .map(|all| ServiceStatistics {
                ok_count: all.ok_count,
                error_statistics: all.error_statistics,
                fault_statistics: all.fault_statistics,
                total_count: all.total_count,
                total_response_time: all.total_response_time,
            }),
        duration_histogram: served.map(Requests::histogram),
        response_time_histogram: served.map(Requests::histogram),
    }
}
