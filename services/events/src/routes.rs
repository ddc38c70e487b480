//! An index of each bus's rules. It is rebuilt after the account's rules change.

use std::collections::BTreeMap;
use std::sync::Arc;

use hearth_core::bounded::cache::Cache;
use hearth_core::ids::AccountId;
use hearth_kit::deliveries::DeliveryOutcome;
use hearth_kit::pattern::{NormalizedEvent, PatternIndex};
use hearth_kit::{Context, VersionMarker};

use crate::documents::{Rule, RuleView};
use crate::{MODEL, metrics};

/// The maximum number of accounts whose rules a gateway caches.
const ACCOUNTS_MAX: usize = 1_000;

/// The rules of one bus that are enabled and have an event pattern.
#[derive(Debug, Default)]
struct BusRules {
    rules: Vec<Arc<RuleView>>,
    index: PatternIndex,
}

impl BusRules {
    fn new(rules: Vec<Arc<RuleView>>) -> Self {
        let index = PatternIndex::new(rules.iter().filter_map(|rule| rule.pattern.as_ref()));
        Self { rules, index }
    }
}

type RulesByBus = Arc<BTreeMap<String, BusRules>>;

/// A gateway's cache of rules, for each account that has received events.
#[derive(Debug, Default)]
pub(crate) struct RuleCache(Cache<AccountId, (VersionMarker, RulesByBus), ACCOUNTS_MAX>);

impl RuleCache {
    /// Returns the rules of a bus that match an event. A rule that cannot be evaluated counts as a
    /// failed invocation.
    pub(crate) fn matching(
        &self,
        cx: &Context,
        bus: &str,
        event: &NormalizedEvent<'_>,
    ) -> Vec<Arc<RuleView>> {
        let buses = self.buses(cx);
        let Some(bus) = buses.get(bus) else {
            return Vec::new();
        };
        let candidates = bus.index.candidates(event).into_iter();
        let rules = candidates.map(|number| &bus.rules[number]);
        let matches = |rule: &&Arc<RuleView>| {
            let pattern = rule.pattern.as_ref();
            let matched = pattern.map_or(Ok(false), |pattern| pattern.matches(event));
            // Harmless: the only error is an exceeded limit, which is logged and counted here.
            matched.unwrap_or_else(|_| {
                let outcome = DeliveryOutcome::dropped("The event is too large for the pattern.");
                cx.reporter(MODEL.client, &rule.name).outcome(&outcome);
                metrics::count(cx, &rule.name, &["FailedInvocations"]);
                false
            })
        };
        rules.filter(matches).cloned().collect()
    }

    fn buses(&self, cx: &Context) -> RulesByBus {
        let mirror = cx.platform.mirror();
        let mark = mirror.mark::<Rule>(cx.account());
        if let Some((_, buses)) = self.0.get(cx.account()).filter(|(of, _)| *of == mark) {
            return buses;
        }
        let mut rules: BTreeMap<String, Vec<Arc<RuleView>>> = BTreeMap::new();
        for (name, rule) in mirror.all::<Rule>(cx.account(), "") {
            if let Some((bus, _)) = name.rsplit_once('/').filter(|_| rule.pattern.is_some()) {
                let rules = rules.entry(bus.to_owned()).or_default();
                rules.push(rule);
            }
        }
        let buses = rules
            .into_iter()
            .map(|(name, rules)| (name, BusRules::new(rules)));
        let buses = Arc::new(buses.collect::<BTreeMap<_, _>>());
        self.0
            .insert(cx.account().clone(), (mark, Arc::clone(&buses)));
        buses
    }
}
