//! The pool of sandboxes that a worker prepares before any request needs them. The rules here give
//! the number of each kind and the order in which they are created. They also give the order in
//! which they are terminated when memory is short. The worker itself keeps the sandboxes.

use std::collections::BTreeMap;

use hearth_core::ids::MonotonicMs;

/// The half-life with which a past sandbox start counts towards the demand, in milliseconds.
const HALF_LIFE_MS: u64 = 60_000;

/// The weight of one sandbox start. [`Demand`] counts in thousandths of a start.
const ONE: u64 = 1_000;

/// The recent demand for one kind of prepared sandbox: a count of starts that decays over time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Demand {
    /// The decayed count of starts as of `at`, in thousandths of a start.
    amount: u64,
    at: MonotonicMs,
}

impl Demand {
    /// Records one more start.
    pub(crate) fn on_start(&mut self, now: MonotonicMs) {
        self.amount = self.recent(now).saturating_add(ONE);
        self.at = now;
    }

    /// Returns the decayed count of starts, in thousandths of a start. A start counts half as much
    /// for each minute of its age, with linear interpolation in between.
    pub(crate) fn recent(&self, now: MonotonicMs) -> u64 {
        let age = now.since(self.at);
        let halvings = age / HALF_LIFE_MS;
        if halvings >= 64 {
            return 0;
        }
        let halved = self.amount >> halvings;
        halved - halved * (age % HALF_LIFE_MS) / (2 * HALF_LIFE_MS)
    }
}

/// The state of one kind of sandbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KindState {
    /// The recent demand for this kind, in thousandths of a start. See [`Demand::recent`].
    pub(crate) recent: u64,
    /// Whether one sandbox is kept even without recent requests.
    pub(crate) is_always_retained: bool,
    /// Whether a function has needed this kind. An installed runtime alone does not count.
    pub(crate) is_used: bool,
    /// Memory of one sandbox, MB.
    pub(crate) memory_mib: u64,
    /// The number of sandboxes that exist or are being created.
    pub(crate) held: u32,
}

/// The limits of the whole prepared pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PreparedLimits {
    /// The maximum number of sandboxes of one kind.
    pub(crate) each: u32,
    /// The memory that all sandboxes together may take, MB.
    pub(crate) memory_mib: u64,
    /// The driver's slots that no function's sandbox has. At most half of them are taken.
    pub(crate) free_slots: u32,
}

/// The prepared sandboxes to create and to terminate next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PreparedPoolPlan<Id> {
    /// The kind to create one sandbox of.
    pub(crate) create: Option<Id>,
    /// The kinds of which one sandbox each must be terminated.
    pub(crate) end: Vec<Id>,
}

/// Returns the prepared sandboxes to create or terminate. Memory is handed out in rounds: each kind
/// gets one sandbox in order of demand, then each gets a second one, and so on while memory
/// and slots last. No sandbox is terminated only to make room for another of its own kind.
pub(crate) fn plan<Id: Clone + Ord>(
    kinds: &BTreeMap<Id, KindState>,
    bounds: PreparedLimits,
) -> PreparedPoolPlan<Id> {
    let mut order: Vec<(&Id, &KindState)> = kinds.iter().collect();
    // With equal demand, the runtimes that no function uses come last, and small kinds first.
    order.sort_by_key(|(_, kind)| {
        (
            std::cmp::Reverse(kind.recent),
            !kind.is_used,
            kind.memory_mib,
        )
    });
    let mut desired: BTreeMap<&Id, u32> = BTreeMap::new();
    let (mut left, mut slots) = (bounds.memory_mib, bounds.free_slots / 2);
    for round in 0..bounds.each {
        for (id, kind) in &order {
            if round < target_count(kind) && kind.memory_mib <= left && slots > 0 {
                left -= kind.memory_mib;
                slots -= 1;
                *desired.entry(id).or_default() += 1;
            }
        }
    }
    let of = |id: &Id| desired.get(id).copied().unwrap_or(0);
    let lacking = order.iter().filter(|(id, kind)| kind.held < of(id));
    // Create a sandbox of the kind that is furthest below its target count, in relative terms.
    let create = lacking.min_by_key(|(id, kind)| kind.held * 1_000 / of(id));
    let surplus = order.iter().filter(|(id, kind)| kind.held > of(id));
    PreparedPoolPlan {
        create: create.map(|(id, _)| (*id).clone()),
        end: surplus.map(|(id, _)| (*id).clone()).collect(),
    }
}

/// Returns the useful number of sandboxes of a kind: the number started in about a minute, plus
/// one.
fn target_count(kind: &KindState) -> u32 {
    let starts = u32::try_from(kind.recent.div_ceil(ONE)).unwrap_or(u32::MAX);
    match (starts, kind.is_always_retained) {
        (0, false) => 0,
        (starts, _) => starts.saturating_add(1),
    }
}

/// Returns the sandboxes to terminate so that `needed_mib` more are free, those with the least
/// demand first. Returns `None` if all of them together are not enough.
pub(crate) fn plan_shrink<Id: Clone + Ord>(
    kinds: &BTreeMap<Id, KindState>,
    needed_mib: u64,
) -> Option<Vec<Id>> {
    let mut order: Vec<(&Id, &KindState)> =
        kinds.iter().filter(|(_, kind)| kind.held > 0).collect();
    order.sort_by_key(|(_, kind)| (kind.recent, std::cmp::Reverse(kind.memory_mib)));
    let mut freed = 0;
    let mut ended = Vec::new();
    for (id, kind) in order {
        for _ in 0..kind.held {
            if freed >= needed_mib {
                return Some(ended);
            }
            freed += kind.memory_mib;
            ended.push(id.clone());
        }
    }
    (freed >= needed_mib).then_some(ended)
}

/// Whether a pre-started runtime (stem cell) with the environment `stem` can serve a function with
/// the environment `desired`. The runtime has already read some variables at startup, so these must
/// be the same in both. `early` names them (`NAME`, or `PREFIX*`), and `late` has the exceptions.
pub(crate) fn may_become(
    early: &[String],
    late: &[String],
    stem: &[(String, String)],
    desired: &[(String, String)],
) -> bool {
    let is_early = |name: &str| {
        early.iter().any(|pattern| match pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == pattern,
        })
    };
    let early_of = |env: &[(String, String)]| -> BTreeMap<String, String> {
        env.iter()
            .filter(|(name, _)| is_early(name) && !late.contains(name))
            .cloned()
            .collect()
    };
    early_of(stem) == early_of(desired)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn kind(recent: u64, is_always_retained: bool, memory_mib: u64, held: u32) -> KindState {
        KindState {
            recent,
            is_always_retained,
            is_used: false,
            memory_mib,
            held,
        }
    }

    const BOUNDS: PreparedLimits = PreparedLimits {
        each: 4,
        memory_mib: 100,
        free_slots: 100,
    };

    #[test]
    fn a_start_is_forgotten_by_halves() {
        let mut demand = Demand::default();
        assert_eq!(demand.recent(MonotonicMs(5)), 0);
        demand.on_start(MonotonicMs(0));
        demand.on_start(MonotonicMs(0));
        let recent = |ms| demand.recent(MonotonicMs(ms));
        assert_eq!(
            (recent(0), recent(30_000), recent(60_000)),
            (2_000, 1_500, 1_000)
        );
        assert_eq!((recent(120_000), recent(u64::MAX)), (500, 0));
    }

    #[test]
    fn the_stem_cells_of_unused_runtimes_make_room_for_a_functions() {
        let mut kinds: BTreeMap<_, _> = (0..5).map(|id| (id, kind(0, true, 20, 1))).collect();
        let mut with_sdk = kind(0, true, 40, 0);
        with_sdk.is_used = true;
        kinds.insert(5, with_sdk);
        let plan = plan(&kinds, BOUNDS);
        assert_eq!((plan.create, plan.end), (Some(5), vec![3, 4]));
    }

    #[test]
    fn wanted_kinds_are_made_and_unwanted_kinds_are_ended() {
        let cases = [
            // Each kind that is always kept gets one sandbox, in the order of the names.
            (
                [kind(0, true, 10, 0), kind(0, true, 10, 0)],
                Some(0),
                vec![],
            ),
            (
                [kind(0, true, 10, 1), kind(0, true, 10, 0)],
                Some(1),
                vec![],
            ),
            ([kind(0, true, 10, 1), kind(0, false, 10, 0)], None, vec![]),
            ([kind(0, true, 10, 1), kind(0, false, 10, 2)], None, vec![1]),
            // Demand increases the count of a kind, up to the limit.
            (
                [kind(2_000, true, 10, 2), kind(0, true, 10, 1)],
                Some(0),
                vec![],
            ),
            (
                [kind(9_000, true, 10, 4), kind(0, true, 10, 1)],
                None,
                vec![],
            ),
            // When memory is short, each kind gets one sandbox before any gets two.
            (
                [kind(9_000, true, 50, 1), kind(1, true, 50, 0)],
                Some(1),
                vec![],
            ),
            (
                [kind(9_000, true, 50, 2), kind(1, true, 50, 0)],
                Some(1),
                vec![0],
            ),
            (
                [kind(9_000, true, 101, 0), kind(0, true, 101, 0)],
                None,
                vec![],
            ),
        ];
        for (kinds, create, end) in cases {
            let kinds = BTreeMap::from_iter(kinds.into_iter().enumerate());
            assert_eq!(
                plan(&kinds, BOUNDS),
                PreparedPoolPlan { create, end },
                "{kinds:?}"
            );
        }
    }

    #[test]
    fn the_least_wanted_gives_way_first() {
        let kinds = BTreeMap::from([
            (1, kind(3_000, true, 10, 2)),
            (2, kind(0, true, 5, 1)),
            (3, kind(0, true, 20, 1)),
            (4, kind(0, true, 90, 0)),
        ]);
        assert_eq!(plan_shrink(&kinds, 0), Some(vec![]));
        assert_eq!(plan_shrink(&kinds, 20), Some(vec![3]));
        assert_eq!(plan_shrink(&kinds, 26), Some(vec![3, 2, 1]));
        assert_eq!(plan_shrink(&kinds, 45), Some(vec![3, 2, 1, 1]));
        assert_eq!(plan_shrink(&kinds, 46), None);
    }

    #[test]
    fn only_what_is_read_late_may_differ() {
        let early: Vec<String> = ["PYTHON*", "TZ"].map(str::to_owned).into();
        let env = |pairs: &[(&str, &str)]| -> Vec<(String, String)> {
            let owned = pairs
                .iter()
                .map(|(n, v)| ((*n).to_owned(), (*v).to_owned()));
            owned.collect()
        };
        let stem = env(&[("TZ", ":UTC"), ("PYTHONPATH", "/x"), ("A", "1")]);
        for (desired, expected) in [
            (
                env(&[("TZ", ":UTC"), ("PYTHONPATH", "/x"), ("B", "2")]),
                true,
            ),
            (env(&[("PYTHONPATH", "/x"), ("TZ", ":UTC")]), true),
            (env(&[("TZ", "Asia/Tokyo"), ("PYTHONPATH", "/x")]), false),
            (env(&[("PYTHONPATH", "/x")]), false),
            (
                env(&[
                    ("TZ", ":UTC"),
                    ("PYTHONPATH", "/x"),
                    ("PYTHONHASHSEED", "0"),
                ]),
                false,
            ),
        ] {
            assert_eq!(
                may_become(&early, &[], &stem, &desired),
                expected,
                "{desired:?}"
            );
        }
        assert!(may_become(&early, &["TZ".to_owned()], &stem, &stem[1..]));
    }

    proptest! {
        /// The plan converges after a few steps, stays within the limits, and then has nothing more
        /// to do.
        #[test]
        fn a_plan_that_is_followed_comes_to_rest(
            kinds in prop::collection::vec((0_u64..9_000, any::<bool>(), 1_u64..60, 0_u32..8), 0..6),
            memory_mib in 0_u64..300, each in 0_u32..5, free_slots in 0_u32..40,
        ) {
            let bounds = PreparedLimits { each, memory_mib, free_slots };
            let kinds = kinds.into_iter().map(|(r, s, m, h)| kind(r, s, m, h));
            let mut kinds = BTreeMap::from_iter(kinds.enumerate());
            for _ in 0..200 {
                let plan = plan(&kinds, bounds);
                for id in &plan.end {
                    kinds.get_mut(id).unwrap().held -= 1;
                }
                if let Some(id) = plan.create {
                    kinds.get_mut(&id).unwrap().held += 1;
                }
            }
            let rest = plan(&kinds, bounds);
            prop_assert_eq!(rest, PreparedPoolPlan { create: None, end: vec![] });
            let used: u64 = kinds.values().map(|k| k.memory_mib * u64::from(k.held)).sum();
            prop_assert!(used <= memory_mib);
            prop_assert!(kinds.values().map(|k| k.held).sum::<u32>() <= free_slots / 2);
            prop_assert!(kinds.values().all(|k| k.held <= each));
        }
    }
}
