//! Routes an event from a bus to the targets of the matching rules.

use std::sync::Arc;

use futures::future::join_all;
use hearth_kit::deliveries::DeliveryOutcome;
use hearth_kit::{Context, Error, pattern};
use hearth_traces::ServiceSegment;
use serde_json::Value;

use crate::deliver::{TRANSFORM_FAILED, TargetInput};
use crate::documents::{Bus, RuleView};
use crate::event::{self, Event};
use crate::http::SELECTED_MAX_BYTES;
use crate::input::{MatchedRule, input, input_max_bytes};
use crate::model::{KinesisParameters, Target};
use crate::names::{DEFAULT, bus_arn, rule_arn};
use crate::routes::RuleCache;
use crate::{MODEL, archives, deliver, keys, metrics, paths};

/// The number of rules whose targets receive an event concurrently.
const AT_ONCE: usize = 64;
/// The size of their inputs. A rule with more runs alone.
const AT_ONCE_BYTES: usize = 1 << 20;

/// How an event arrived at the bus.
#[derive(Clone, Debug, Default)]
pub(crate) struct EventProvenance {
    /// The number of buses that the event passed through before this one.
    pub(crate) buses: u8,
    /// For a replayed event, the rules that may receive it. An empty list means all rules.
    pub(crate) rules: Vec<String>,
}

/// Delivers an event to the targets of all matching rules of a bus, and into the archives. An event
/// for a bus that does not exist is dropped, as on AWS.
///
/// # Errors
/// The bus's key cannot be used, rules cannot read the event, the account has no memory for their
/// targets' inputs, or the message log does not accept a pending delivery to a target.
pub(crate) async fn publish(
    home: &Context,
    bus: &str,
    event: &Event,
    way: &EventProvenance,
) -> Result<(), Error> {
    let key = match home.watched::<Bus>(bus) {
        Some(view) => view.key_id.clone(),
        None if bus == DEFAULT => None,
        None => {
            let Some(found) = home.get::<Bus>(bus).await? else {
                let outcome = DeliveryOutcome::dropped("The event bus does not exist.");
                home.reporter(MODEL.client, bus).outcome(&outcome);
                return Ok(());
            };
            found.value.key_id
        }
    };
    // "Events from AWS service are encrypted using an AWS owned key." A replay checks at its start.
    if !event.source.starts_with("aws.") && event.replay_name.is_none() {
        keys::check_bus(home, bus, key.as_deref()).await?;
    }

    let segment = ServiceSegment::if_sampled(home);
    let home = segment.as_ref().map_or(home, |segment| &segment.cx);
    let routed = route(home, bus, event, way).await;
    if let Some(segment) = &segment {
        segment.finish_for_resource(&bus_arn(home, bus), &routed);
    }
    routed
}

async fn route(
    home: &Context,
    bus: &str,
    event: &Event,
    way: &EventProvenance,
) -> Result<(), Error> {
    let (text, value) = event.json()?;
    let form = pattern::NormalizedEvent::from(&value);
    // "All events are sent to the archive except replayed events."
    if event.replay_name.is_none() {
        archives::archive_event(home, bus, &form, &text).await?;
    }
    let mut rules = home.part::<RuleCache>().matching(home, bus, &form);
    let is_selected = |arn: &String| way.rules.is_empty() || way.rules.contains(arn);
    rules.retain(|rule| is_selected(&rule_arn(home, &rule.name)));
    if rules.is_empty() {
        home.reporter(MODEL.client, bus)
            .outcome(&DeliveryOutcome::Filtered);
    }
    let found = PublishedEvent {
        event: &value,
        text: &text,
        way,
    };
    let sizes: Vec<usize> = rules
        .iter()
        .map(|rule| inputs_max_bytes(rule, text.len()))
        .collect();
    // The largest group is reserved first, so that a throttled event has reached no target.
    let mut memory = home.reservation();
    memory.grow_for_expansion(sizes.iter().copied().max().unwrap_or(0))?;

    let mut start = 0;
    while start < rules.len() {
        let some = &rules[start..][..group_length(&sizes[start..])];
        let matched = join_all(some.iter().map(|rule| found.deliver_to_targets(home, rule))).await;
        matched.into_iter().collect::<Result<(), Error>>()?;
        start += some.len();
    }
    Ok(())
}

/// Returns an upper bound of the bytes that all targets of a rule get from an event.
fn inputs_max_bytes(rule: &RuleView, event_bytes: usize) -> usize {
    let of_target = |target: &Target| {
        let parameters = target.http_parameters.as_ref();
        input_max_bytes(target, event_bytes) + parameters.map_or(0, |_| SELECTED_MAX_BYTES)
    };
    rule.rule.targets.iter().map(of_target).sum()
}

/// Returns how many of the first rules run together, given the sizes of their inputs.
fn group_length(sizes: &[usize]) -> usize {
    let mut total = 0;
    let fitting = sizes.iter().take(AT_ONCE).take_while(|bytes| {
        total += **bytes;
        total <= AT_ONCE_BYTES
    });
    fitting.count().max(1)
}

/// An event that is being published, together with its serialized JSON.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PublishedEvent<'a> {
    pub(crate) event: &'a Value,
    pub(crate) text: &'a str,
    pub(crate) way: &'a EventProvenance,
}

impl PublishedEvent<'_> {
    /// Delivers the event to the targets of a rule.
    ///
    /// # Errors
    /// The message log does not accept a pending delivery to a target.
    pub(crate) async fn deliver_to_targets(
        self,
        home: &Context,
        rule: &Arc<RuleView>,
    ) -> Result<(), Error> {
        metrics::count(home, &rule.name, &["TriggeredRules"]);
        let arn = rule_arn(home, &rule.name);
        let name = rule.name.rsplit('/').next().unwrap_or_default();
        let at = event::time(home.platform.unix_ms());
        let matched = MatchedRule {
            rule_arn: &arn,
            rule_name: name,
            at: &at,
        };
        let sending = rule.rule.targets.iter().map(|target| async {
            let dead_letters = target.dead_letter_config.as_ref();
            let parameters = target.http_parameters.as_ref();
            let http_parameters = parameters.and_then(|some| some.resolve_paths(self.text));
            let is_resolved = http_parameters.is_some() == parameters.is_some();
            let input = input(target, self.event, self.text, matched).filter(|_| is_resolved);
            let input = match input {
                Some(input) => TargetInput::Ready(input),
                None if dead_letters.is_some_and(|config| config.arn.is_some()) => {
                    TargetInput::Untransformed(self.text.to_owned())
                }
                None => {
                    let outcome = DeliveryOutcome::dropped(TRANSFORM_FAILED);
                    home.reporter(MODEL.client, &rule.name).outcome(&outcome);
                    metrics::count(home, &rule.name, &["FailedInvocations"]);
                    return Ok(());
                }
            };
            let target = Target {
                http_parameters,
                kinesis_parameters: deliver::is_stream(target)
                    .then(|| partition(target, self.text)),
                input: None,
                input_path: None,
                input_transformer: None,
                ..target.clone()
            };
            let id = self.event["id"].as_str().unwrap_or_default();
            deliver::deliver_event(home, &rule.name, id, target, input, self.way).await
        });
        join_all(sending).await.into_iter().collect()
    }
}

/// Returns a Kinesis target's parameters, with the JSON path of the partition key replaced by the
/// value that it selects in the event.
fn partition(target: &Target, event: &str) -> KinesisParameters {
    let path = target.kinesis_parameters.as_ref();
    let key = path.and_then(|path| paths::text(event, &path.partition_key_path));
    let id = || paths::text(event, "$.id");
    KinesisParameters {
        partition_key_path: key.or_else(id).unwrap_or_default(),
    }
}
