//! A gateway's bounded FIFO queue of requests for one function version. A request is not assigned
//! to a sandbox in advance, but gets the first one that becomes free, whether warm or new. The
//! queue holds only tickets, and the caller keeps the requests. Synchronous requests come before
//! events, which can wait at their source.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use hearth_core::ids::MonotonicMs;

/// A position in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Ticket {
    number: u64,
    class: WaitClass,
}

/// How a request waits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct WaitClass {
    /// Whether the request is an event, which is served after all synchronous requests.
    pub(crate) is_async: bool,
    /// Whether the request stays when the queue is shortened for lack of capacity.
    pub(crate) keeps_position: bool,
}

/// The error for a full queue; nothing was queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{capacity} invocations wait already")]
pub(crate) struct QueueFull {
    /// The maximum number of tickets that the queue holds.
    pub(crate) capacity: usize,
}

/// The queue of one function version.
#[derive(Clone, Debug)]
pub(crate) struct WaitQueue {
    capacity: usize,
    next: u64,
    /// The tickets in order of arrival: the synchronous ones, and the others. Removal is lazy, so
    /// these may still hold tickets that are no longer in `waiting`.
    order: [VecDeque<Ticket>; 2],
    synchronous: usize,
    /// Waiting tickets with their deadlines.
    waiting: BTreeMap<Ticket, MonotonicMs>,
    /// Waiting tickets in the order of their deadlines.
    deadlines: BTreeSet<(MonotonicMs, Ticket)>,
}

impl WaitQueue {
    /// Creates an empty queue in which a new ticket waits behind fewer than `capacity` others.
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            capacity,
            next: 0,
            order: Default::default(),
            synchronous: 0,
            waiting: BTreeMap::new(),
            deadlines: BTreeSet::new(),
        }
    }

    /// Adds a ticket at the end. It waits until `deadline`.
    pub(crate) fn enqueue(
        &mut self,
        deadline: MonotonicMs,
        class: WaitClass,
    ) -> Result<Ticket, QueueFull> {
        if self.ahead(class.is_async) >= self.capacity {
            let capacity = self.capacity;
            return Err(QueueFull { capacity });
        }
        let ticket = self.issue(deadline, class);
        self.order[usize::from(class.is_async)].push_back(ticket);
        Ok(ticket)
    }

    fn issue(&mut self, deadline: MonotonicMs, class: WaitClass) -> Ticket {
        let ticket = Ticket {
            number: self.next,
            class,
        };
        self.next += 1;
        self.synchronous += usize::from(!class.is_async);
        self.waiting.insert(ticket, deadline);
        self.deadlines.insert((deadline, ticket));
        ticket
    }

    /// Returns the number of tickets that would be served before a new one.
    pub(crate) fn ahead(&self, is_async: bool) -> usize {
        if is_async {
            self.len()
        } else {
            self.synchronous
        }
    }

    /// Adds a ticket at the head, beyond capacity if necessary. This is for a request that has
    /// waited before, and whose assigned sandbox turned out not to exist.
    pub(crate) fn enqueue_first(&mut self, deadline: MonotonicMs, class: WaitClass) -> Ticket {
        let ticket = self.issue(deadline, class);
        self.order[usize::from(class.is_async)].push_front(ticket);
        ticket
    }

    /// Removes and returns the next ticket, for a sandbox that has become free. Tickets past their
    /// deadline are skipped, and left for [`Self::expire`] to return.
    pub(crate) fn bind(&mut self, now: MonotonicMs) -> Option<Ticket> {
        let ticket = *self
            .order
            .iter()
            .flatten()
            .find(|t| self.waiting.get(t).is_some_and(|deadline| now < *deadline))?;
        self.leave(ticket);
        Some(ticket)
    }

    /// Removes the ticket of a client that disconnected. Returns whether it was waiting.
    pub(crate) fn cancel(&mut self, ticket: Ticket) -> bool {
        self.leave(ticket)
    }

    /// Removes the ticket at the back of the queue. It may not have the highest number, because a
    /// request that waits again gets a new ticket at the head.
    pub(crate) fn drop_last(&mut self) -> Option<Ticket> {
        while let Some(ticket) = self.order.iter_mut().rev().find_map(VecDeque::pop_back) {
            if self.leave(ticket) {
                return Some(ticket);
            }
        }
        None
    }

    /// Removes and returns the tickets behind the first `retained`, except those that keep their
    /// position.
    pub(crate) fn shed_beyond(&mut self, retained: usize) -> Vec<Ticket> {
        let order = self.order.iter().flatten().copied();
        let beyond = order
            .filter(|t| self.waiting.contains_key(t))
            .skip(retained);
        let shed: Vec<Ticket> = beyond.filter(|t| !t.class.keeps_position).collect();
        for ticket in &shed {
            self.leave(*ticket);
        }
        shed
    }

    /// Removes and returns the tickets past their deadlines, earliest deadline first.
    pub(crate) fn expire(&mut self, now: MonotonicMs) -> Vec<Ticket> {
        let mut expired = Vec::new();
        while let Some((deadline, ticket)) = self.deadlines.first().copied()
            && deadline <= now
        {
            self.leave(ticket);
            expired.push(ticket);
        }
        expired
    }

    fn leave(&mut self, ticket: Ticket) -> bool {
        let Some(deadline) = self.waiting.remove(&ticket) else {
            return false;
        };
        self.deadlines.remove(&(deadline, ticket));
        self.synchronous -= usize::from(!ticket.class.is_async);
        // Tickets that left from the middle of the queue are removed when they reach its head, or
        // when they outnumber the rest.
        let (order, waiting) = (
            &mut self.order[usize::from(ticket.class.is_async)],
            &self.waiting,
        );
        while order.pop_front_if(|t| !waiting.contains_key(t)).is_some() {}
        if order.len() > 2 * waiting.len() {
            order.retain(|t| waiting.contains_key(t));
        }
        true
    }

    /// Returns the number of waiting tickets.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Whether no ticket waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

/// The counts that determine how many new sandboxes a function version needs. A sandbox with
/// several slots counts as that many.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SandboxDemand {
    /// Waiting invocations.
    pub(crate) queued: u32,
    /// Sandboxes that are being created.
    pub(crate) starting: u32,
    /// Sandboxes with an invocation.
    pub(crate) busy: u32,
    /// Sandboxes that the function may have busy at once, as far as known.
    pub(crate) limit: u32,
}

impl SandboxDemand {
    /// Returns the number of sandboxes to start now: one for each waiting invocation without a
    /// starting sandbox, as AWS does. Busy and starting sandboxes together stay within the limit.
    /// The limit comes from `demand`.
    pub(crate) fn starts_needed(&self) -> u32 {
        let under_way = self.busy.saturating_add(self.starting);
        let capacity = self.limit.saturating_sub(under_way);
        self.queued.saturating_sub(self.starting).min(capacity)
    }
}

/// The time within which busy sandboxes must serve all waiting invocations for that to count as
/// "soon", in milliseconds. It is shorter than a cold start.
pub(crate) const SOON_MS: u64 = 50;
/// The minimum number of sandboxes that must become free per second for waiting invocations to
/// count as served soon. At a lower rate, this gateway cannot rely on getting one of them.
const OFTEN_PER_S: u64 = 200;

/// Whether the busy sandboxes will serve all waiting invocations soon, at the expected throughput.
/// If so, and the CPUs are saturated, starting new sandboxes would only delay the invocations.
pub(crate) fn is_served_soon(waiting: usize, served_per_second: u64) -> bool {
    let in_time = served_per_second.saturating_mul(SOON_MS) / 1_000;
    served_per_second >= OFTEN_PER_S && u64::try_from(waiting).is_ok_and(|n| n <= in_time)
}

/// The time that a worker needs to detect and report that a burst saturates its CPUs, milliseconds.
pub(super) const SATURATION_KNOWN_MS: u64 = 150;

/// Whether a worker's CPUs must be assumed to be saturated. That is so if the worker reports it, or
/// if the burst began only `busy_ms` ago, too recently for a report. Without the second case, each
/// burst would start sandboxes that it cannot use.
pub(crate) fn may_be_saturated(saturated_cpus: u32, busy_ms: u64) -> bool {
    saturated_cpus > 0 || busy_ms < SATURATION_KNOWN_MS
}

/// The maximum number of concurrent invocations of a version per CPU on a saturated worker, as long
/// as the waiting ones are served soon. More would only compete for the CPU caches.
pub(crate) const PER_SATURATED_CPU: u32 = 4;

/// The least CPU time of an invocation that waits for I/O, with its routing, in microseconds.
const INVOCATION_CPU_US: u64 = 250;

/// Whether a worker that runs `busy` invocations of a version may get one more. `saturated_cpus` is
/// the worker's CPU count if its CPUs are saturated, or 0 if they have idle time. Invocations that
/// take `base_run_us` even without competition may wait for I/O, so a CPU can serve more of them.
pub(crate) fn may_run_more(busy: u32, saturated_cpus: u32, base_run_us: u64) -> bool {
    let per_cpu = (base_run_us / INVOCATION_CPU_US).max(PER_SATURATED_CPU.into());
    saturated_cpus == 0 || u64::from(busy) < per_cpu.saturating_mul(saturated_cpus.into())
}

/// Minimum time between two checks of a queue with waiting requests, milliseconds. It applies while
/// there are few such queues.
const CHECK_INTERVAL_MIN_MS: u64 = 20;
/// Maximum time between two checks, milliseconds.
const CHECK_INTERVAL_MAX_MS: u64 = 200;
/// The target number of periodic checks per second, across all queues. A check costs about 30 us if
/// there are many workers. Infrequent checks are acceptable, because an event usually wakes a queue
/// first.
const CHECKS_PER_S: u64 = 2_000;

/// Returns the time until a queue is checked without an event, milliseconds. `queues` is the number
/// of queues with waiting requests.
pub(crate) fn poll_interval_ms(queues: usize) -> u64 {
    let queues = u64::try_from(queues).unwrap_or(u64::MAX);
    let expected = queues.saturating_mul(1_000) / CHECKS_PER_S;
    expected.clamp(CHECK_INTERVAL_MIN_MS, CHECK_INTERVAL_MAX_MS)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CLIENT: WaitClass = WaitClass {
        is_async: false,
        keeps_position: false,
    };

    #[test]
    fn many_lines_are_looked_at_more_seldom() {
        for (queues, expected) in [(0, 20), (40, 20), (100, 50), (400, 200), (9_000, 200)] {
            assert_eq!(poll_interval_ms(queues), expected, "{queues}");
        }
    }

    #[test]
    fn waiting_invocations_are_served_soon_if_sandboxes_come_free_all_the_time() {
        let table = [
            (
                "56 wait for 8 sandboxes of a fast function",
                56,
                3_000,
                true,
            ),
            ("200 of them would wait for 67 ms", 200, 3_000, false),
            ("a function of 100 ms", 1, 80, false),
            ("nothing was served lately: a cold burst", 1, 0, false),
        ];
        for (name, waiting, per_second, expected) in table {
            assert_eq!(is_served_soon(waiting, per_second), expected, "{name}");
        }
    }

    #[test]
    fn saturated_cpus_run_few_invocations_at_a_time() {
        let table = [(500, 0, true), (7, 2, true), (8, 2, false), (8, 3, true)];
        for (busy, saturated_cpus, expected) in table {
            assert_eq!(may_run_more(busy, saturated_cpus, 900), expected, "{busy}");
        }
    }

    #[test]
    fn invocations_that_wait_for_io_are_not_held_back() {
        for (per_second, run_ms) in [(4_000, 3), (2_000, 10), (500, 100)] {
            let busy = per_second * run_ms / 1_000;
            assert!(may_run_more(busy, 2, u64::from(run_ms) * 1_000), "{busy}");
        }
    }

    #[test]
    fn starts_needed_table() {
        let demand = |queued, starting, busy, limit| SandboxDemand {
            queued,
            starting,
            busy,
            limit,
        };
        let table = [
            (demand(0, 0, 0, 10), 0),
            (demand(1, 0, 0, 10), 1),
            (demand(1, 1, 0, 10), 0),
            (demand(5, 2, 3, 10), 3),
            (demand(5, 2, 7, 10), 1),
            (demand(5, 0, 10, 10), 0),
            (demand(5, 0, 12, 10), 0),
            (demand(2, 9, 0, 10), 0),
            (demand(5, 0, u32::MAX, u32::MAX), 0),
        ];
        for (demand, expected) in table {
            assert_eq!(demand.starts_needed(), expected, "{demand:?}");
        }
    }

    #[test]
    fn first_come_first_served_within_the_deadline() {
        let mut queue = WaitQueue::new(3);
        let early = queue.enqueue(MonotonicMs(10), CLIENT).unwrap();
        let a = queue.enqueue(MonotonicMs(100), CLIENT).unwrap();
        let b = queue.enqueue(MonotonicMs(50), CLIENT).unwrap();
        assert_eq!(
            queue.enqueue(MonotonicMs(50), CLIENT),
            Err(QueueFull { capacity: 3 })
        );
        assert_eq!(
            queue.bind(MonotonicMs(10)),
            Some(a),
            "{early:?} is too late"
        );
        assert_eq!(queue.expire(MonotonicMs(10)), [early]);
        let a = queue.enqueue_first(MonotonicMs(100), CLIENT);
        assert_eq!(queue.bind(MonotonicMs(20)), Some(a));
        assert!(queue.cancel(b) && !queue.cancel(b));
        assert_eq!(queue.bind(MonotonicMs(20)), None);
        assert!(queue.is_empty());
    }

    #[test]
    fn one_that_is_in_line_again_is_not_the_last() {
        let mut queue = WaitQueue::new(3);
        let first = queue.enqueue(MonotonicMs(9), CLIENT).unwrap();
        let second = queue.enqueue(MonotonicMs(9), CLIENT).unwrap();
        let again = queue.enqueue_first(MonotonicMs(9), CLIENT);
        assert_eq!(queue.drop_last(), Some(second));
        assert_eq!(queue.drop_last(), Some(first));
        assert_eq!(queue.drop_last(), Some(again));
        assert_eq!(queue.drop_last(), None);
    }

    #[derive(Clone, Debug)]
    enum QueueOp {
        Enqueue(u64),
        Bind,
        DropLast,
        Cancel(usize),
        Expire,
    }

    fn op() -> impl Strategy<Value = QueueOp> {
        prop_oneof![
            3 => (1_u64..30).prop_map(QueueOp::Enqueue),
            2 => Just(QueueOp::Bind),
            1 => Just(QueueOp::DropLast),
            1 => (0_usize..10).prop_map(QueueOp::Cancel),
            1 => Just(QueueOp::Expire),
        ]
    }

    proptest! {
        /// The queue gives the same results as a plain list, and every ticket leaves exactly once.
        #[test]
        fn behaves_like_a_plain_list(ops in prop::collection::vec(op(), 0..120)) {
            let mut queue = WaitQueue::new(8);
            let mut model: Vec<(Ticket, u64)> = Vec::new();
            for (now, op) in (0_u64..).zip(ops) {
                let at = MonotonicMs(now);
                match op {
                    QueueOp::Enqueue(wait) => {
                        let result = queue.enqueue(MonotonicMs(now + wait), CLIENT);
                        prop_assert_eq!(result.is_ok(), model.len() < 8);
                        model.extend(result.map(|t| (t, now + wait)));
                    }
                    QueueOp::Bind => {
                        let position = model.iter().position(|(_, d)| *d > now);
                        let expected = position.map(|p| model.remove(p).0);
                        prop_assert_eq!(queue.bind(at), expected);
                    }
                    QueueOp::DropLast => {
                        prop_assert_eq!(queue.drop_last(), model.pop().map(|(t, _)| t));
                    }
                    QueueOp::Cancel(n) => {
                        if n < model.len() {
                            prop_assert!(queue.cancel(model.remove(n).0));
                        }
                    }
                    QueueOp::Expire => {
                        let mut expired: Vec<_> = model.iter().filter(|(_, d)| *d <= now).copied().collect();
                        expired.sort_by_key(|(t, d)| (*d, *t));
                        let expired: Vec<Ticket> = expired.into_iter().map(|(t, _)| t).collect();
                        model.retain(|(_, d)| *d > now);
                        prop_assert_eq!(queue.expire(at), expired);
                    }
                }
                prop_assert_eq!(queue.len(), model.len());
                prop_assert!(queue.order[0].len() <= 2 * queue.waiting.len());
            }
        }
    }
}
