//! Checks whether a history of calls is linearizable. Each call takes effect at one moment between
//! its request and its response. The check searches for an order of these moments in which every
//! response is correct. The method is Wing and Gong's (1993), with Lowe's memoization of tried
//! orders (2017). Calls without a response may have taken effect at any later time, or never.

use std::collections::BTreeSet;

/// The sequential specification that a history is checked against: how each call changes the state.
pub trait Model {
    /// The state of the object that the calls operate on.
    type State: Clone + Ord;
    /// A call and its response.
    type Call;

    /// Returns the state before any call.
    fn initial(&self) -> Self::State;

    /// Returns the possible states after the call, given its response. The list is empty if the
    /// response is impossible in this state.
    fn step(&self, state: &Self::State, call: &Self::Call) -> Vec<Self::State>;

    /// Whether the call, given its response, changes no state.
    fn only_reads(&self, call: &Self::Call) -> bool;
}

/// A call with its times, on one clock.
#[derive(Clone, Debug)]
pub struct TimedCall<C> {
    /// The time of the request.
    pub began: u64,
    /// The time of the response. `None`: there was no response.
    pub completed: Option<u64>,
    /// The call and its response.
    pub call: C,
}

/// The number of search states (`Configuration`s) after which the check gives up.
const LIMIT: usize = 400_000;

/// The result of the check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinearizabilityResult {
    /// An order exists.
    Linearizable,
    /// No order exists. The longest order has `ordered` completed calls, and then the calls in
    /// `stuck` (by index) fit nowhere.
    Violated {
        /// The number of completed calls that were ordered.
        ordered: usize,
        /// The completed calls that could have come next, but all had wrong responses.
        stuck: Vec<usize>,
    },
    /// The search gave up.
    Undecided,
}

/// The calls ordered so far, as a bit set, and the state after them.
type Configuration<S> = (Vec<u64>, S);

fn contains(set: &[u64], index: usize) -> bool {
    set[index / 64] & (1 << (index % 64)) != 0
}

/// Searches for an order.
pub fn check<M: Model>(model: &M, history: &[TimedCall<M::Call>]) -> LinearizabilityResult {
    let words = history.len().div_ceil(64);
    let responded = history.iter().filter(|c| c.completed.is_some()).count();
    let mut tried: BTreeSet<Configuration<M::State>> = BTreeSet::new();
    let mut stack = vec![(vec![0_u64; words], model.initial(), 0_usize)];
    let (mut furthest, mut stuck) = (0, Vec::new());
    while let Some((set, state, done)) = stack.pop() {
        if done == responded {
            return LinearizabilityResult::Linearizable;
        }
        if tried.len() >= LIMIT {
            return LinearizabilityResult::Undecided;
        }
        let left = |i: &usize| !contains(&set, *i);
        // A call can be ordered next only if it was sent before the earliest response among the
        // remaining calls. Otherwise that completed call must come first.
        let first_response = (0..history.len())
            .filter(left)
            .filter_map(|i| history[i].completed)
            .min()
            .unwrap_or(u64::MAX);
        let candidates: Vec<usize> = (0..history.len())
            .filter(left)
            .filter(|i| history[*i].began <= first_response)
            .collect();
        if done > furthest || stuck.is_empty() {
            furthest = done;
            let known = candidates
                .iter()
                .filter(|i| history[**i].completed.is_some());
            stuck = known.copied().collect();
        }
        // A read that is correct here can be placed now: any order that has the read later also
        // works with the read here.
        let is_free = |i: &&usize| {
            let call = &history[**i].call;
            model.only_reads(call) && model.step(&state, call) == [state.clone()]
        };
        let free = candidates.iter().find(is_free).map(std::slice::from_ref);
        // The candidates are pushed in reverse, so that the calls that completed earliest, which
        // are the likeliest to come next, are popped first.
        for index in free.unwrap_or(&candidates).iter().rev() {
            let has_response = history[*index].completed.is_some();
            for next in model.step(&state, &history[*index].call) {
                if !has_response && next == state {
                    // Skip a call without a response that changes nothing, because that is
                    // equivalent to never applying it.
                    continue;
                }
                let mut with = set.clone();
                with[index / 64] |= 1 << (index % 64);
                let done = done + usize::from(has_response);
                if tried.insert((with.clone(), next.clone())) {
                    stack.push((with, next, done));
                }
            }
        }
    }
    LinearizabilityResult::Violated {
        ordered: furthest,
        stuck,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A register: reads and writes of numbers.
    struct Register;

    #[derive(Clone, Copy, Debug)]
    enum Call {
        Write(u8),
        Read(u8),
    }

    impl Model for Register {
        type State = u8;
        type Call = Call;

        fn initial(&self) -> u8 {
            0
        }

        fn step(&self, state: &u8, call: &Call) -> Vec<u8> {
            match call {
                Call::Write(value) => vec![*value],
                Call::Read(value) if value == state => vec![*state],
                Call::Read(_) => Vec::new(),
            }
        }

        fn only_reads(&self, call: &Call) -> bool {
            matches!(call, Call::Read(_))
        }
    }

    fn verdict(calls: &[(u64, Option<u64>, Call)]) -> LinearizabilityResult {
        let history: Vec<_> = calls
            .iter()
            .map(|(began, completed, call)| TimedCall {
                began: *began,
                completed: *completed,
                call: *call,
            })
            .collect();
        check(&Register, &history)
    }

    #[test]
    fn one_call_after_the_other_must_agree() {
        use Call::{Read, Write};
        let good = [(0, Some(1), Write(1)), (2, Some(3), Read(1))];
        assert_eq!(verdict(&good), LinearizabilityResult::Linearizable);
        let stale = [(0, Some(1), Write(1)), (2, Some(3), Read(0))];
        let stuck = LinearizabilityResult::Violated {
            ordered: 1,
            stuck: vec![1],
        };
        assert_eq!(verdict(&stale), stuck);
    }

    #[test]
    fn a_call_takes_effect_at_any_moment_of_its_time() {
        use Call::{Read, Write};
        for seen in [0, 1] {
            let calls = [(0, Some(10), Write(1)), (2, Some(3), Read(seen))];
            assert_eq!(verdict(&calls), LinearizabilityResult::Linearizable);
        }
    }

    #[test]
    fn reads_never_go_back() {
        use Call::{Read, Write};
        let calls = [
            (0, Some(10), Write(1)),
            (2, Some(3), Read(1)),
            (4, Some(5), Read(0)),
        ];
        assert!(matches!(
            verdict(&calls),
            LinearizabilityResult::Violated { .. }
        ));
    }

    #[test]
    fn a_call_without_response_may_take_effect_late_or_never_but_once() {
        use Call::{Read, Write};
        let never = [(0, None, Write(1)), (9, Some(10), Read(0))];
        assert_eq!(verdict(&never), LinearizabilityResult::Linearizable);
        let late = [
            (0, None, Write(1)),
            (9, Some(10), Read(0)),
            (11, Some(12), Read(1)),
        ];
        assert_eq!(verdict(&late), LinearizabilityResult::Linearizable);
        let twice = [
            (0, None, Write(1)),
            (1, Some(2), Read(1)),
            (3, Some(4), Write(2)),
            (5, Some(6), Read(2)),
            (7, Some(8), Read(1)),
        ];
        assert!(matches!(
            verdict(&twice),
            LinearizabilityResult::Violated { .. }
        ));
    }

    /// A write of the value that the register already has must not be treated as a read. It changes
    /// nothing at that position, but a valid order may need it later.
    #[test]
    fn a_write_of_what_is_there_is_no_read() {
        use Call::{Read, Write};
        let calls = [
            (0, Some(1), Write(3)),
            (2, Some(9), Write(3)),
            (2, Some(9), Write(1)),
            (10, Some(11), Read(3)),
        ];
        assert_eq!(verdict(&calls), LinearizabilityResult::Linearizable);
    }

    /// All responses are correct except the last one. The check must rule out every other order.
    #[test]
    fn reads_beside_writes_of_unknown_outcome_are_decided() {
        use Call::{Read, Write};
        let mut calls: Vec<_> = (1..9).map(|i| (0, None, Write(i))).collect();
        for i in 0..200 {
            let value = u8::try_from(i / 25).unwrap();
            calls.push((10 * i + 1, Some(10 * i + 30), Read(value)));
        }
        assert_eq!(verdict(&calls), LinearizabilityResult::Linearizable);
        calls.push((9_000, Some(9_001), Read(77)));
        assert!(matches!(
            verdict(&calls),
            LinearizabilityResult::Violated { .. }
        ));
    }

    #[test]
    fn many_concurrent_calls_are_decided() {
        use Call::{Read, Write};
        let mut calls: Vec<_> = (0..12)
            .map(|i| (0, if i % 2 == 0 { None } else { Some(100) }, Write(i)))
            .collect();
        calls.extend([(101, Some(102), Read(3)), (103, Some(104), Read(3))]);
        assert_eq!(verdict(&calls), LinearizabilityResult::Linearizable);
        calls.push((105, Some(106), Read(77)));
        assert!(matches!(
            verdict(&calls),
            LinearizabilityResult::Violated { .. }
        ));
    }
}
