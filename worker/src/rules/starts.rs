//! The pace and the order of a worker's cold starts (ADR 61). An init phase holds a slot while it
//! needs a CPU. More concurrent init phases than CPUs would only complete later.

use std::collections::BTreeMap;

use hearth_core::ids::AccountId;
use hearth_core::name::FunctionName;

/// The time between two checks of an init phase, in microseconds.
pub(crate) const INIT_CHECK_US: u64 = 200_000;
/// The time for which an additional sandbox's init phase yields to running invocations. Without a
/// limit, a busy worker would make it time out.
pub(crate) const YIELD_US: u64 = 1_000_000;
/// The longest time for which an init phase holds its slot.
const SLOT_MAX_US: u64 = 5_000_000;

/// Whether an init phase keeps its slot. `runnable_us` is the time since the last check in which it
/// used a CPU or waited for one, if the kernel reports that.
pub(crate) fn needs_slot(age_us: u64, runnable_us: Option<u64>) -> bool {
    match runnable_us {
        Some(us) => us >= INIT_CHECK_US / 10 && age_us < SLOT_MAX_US,
        None => age_us < YIELD_US,
    }
}

/// Whether more sandboxes would not raise a version's throughput, because one of them spent
/// `starved_us` of `elapsed_us` waiting for a CPU.
pub(crate) fn is_cpu_bound(starved_us: i64, elapsed_us: u64) -> bool {
    u64::try_from(starved_us).is_ok_and(|us| us > elapsed_us / 2)
}

/// The owner of a start.
#[derive(Clone, Debug)]
pub(crate) struct StartOwner {
    pub(crate) account: AccountId,
    pub(crate) function: FunctionName,
    pub(crate) is_provisioned: bool,
}

/// The starts that hold a slot or wait for one. `T` wakes a waiting one. Each start has been
/// admitted with its memory, which bounds their number.
#[derive(Debug)]
pub(crate) struct StartQueue<T> {
    slots: usize,
    /// Saturated CPUs have half of the slots.
    pub(crate) is_saturated: bool,
    next_id: u64,
    running: BTreeMap<u64, StartOwner>,
    waiting: BTreeMap<u64, (StartOwner, T)>,
}

impl<T> StartQueue<T> {
    pub(crate) fn new(slots: usize) -> Self {
        Self {
            slots,
            is_saturated: false,
            next_id: 0,
            running: BTreeMap::new(),
            waiting: BTreeMap::new(),
        }
    }

    /// Adds a waiting start, and returns its id.
    pub(crate) fn push(&mut self, owner: StartOwner, waker: T) -> u64 {
        self.next_id += 1;
        self.waiting.insert(self.next_id, (owner, waker));
        self.next_id
    }

    pub(crate) fn remove(&mut self, id: u64) {
        self.running.remove(&id);
        self.waiting.remove(&id);
    }

    /// Gives a slot to the account, and then the function, with the fewest. An owner without any may
    /// exceed the usual number, so that a neighbour's burst does not delay it.
    pub(crate) fn pop(&mut self) -> Option<T> {
        let half = self.slots.div_ceil(2);
        let running = || self.running.values();
        let provisioned = running().filter(|one| one.is_provisioned).count();
        let eligible = self.waiting.iter().filter_map(|(id, (owner, _))| {
            let of_account = || running().filter(|one| one.account == owner.account);
            let of_function = of_account().filter(|one| one.function == owner.function);
            let held = (of_account().count(), of_function.count());
            let slots = match held {
                _ if owner.is_provisioned && provisioned >= half => 0,
                (0, _) => self.slots * 3,
                (_, 0) => self.slots * 2,
                _ if self.is_saturated => half,
                _ => self.slots,
            };
            (self.running.len() < slots).then_some((held, owner.is_provisioned, *id))
        });
        let (_, _, id) = eligible.min()?;
        let (owner, waker) = self.waiting.remove(&id)?;
        self.running.insert(id, owner);
        Some(waker)
    }

    pub(crate) fn running(&self) -> usize {
        self.running.len()
    }

    /// Returns the number of further starts that gateways should request.
    pub(crate) fn budget(&self) -> usize {
        let waiting = self.waiting.values().filter(|(one, _)| !one.is_provisioned);
        self.slots
            .saturating_sub(self.running.len() + waiting.count())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(queue: &mut StartQueue<String>, account: u8, function: &str) -> u64 {
        let owner = StartOwner {
            account: format!("{account:012}").parse().unwrap(),
            function: function.parse().unwrap(),
            is_provisioned: false,
        };
        queue.push(owner, function.to_owned())
    }

    fn started(queue: &mut StartQueue<String>) -> Vec<String> {
        std::iter::from_fn(|| queue.pop()).collect()
    }

    #[test]
    fn a_burst_gets_fewer_slots_on_saturated_cpus() {
        let mut queue = StartQueue::new(4);
        queue.is_saturated = true;
        let ids: Vec<_> = (0..9).map(|_| push(&mut queue, 1, "burst")).collect();
        assert_eq!((started(&mut queue).len(), queue.budget()), (2, 0));
        queue.remove(ids[0]);
        assert_eq!(started(&mut queue).len(), 1);
        queue.is_saturated = false;
        assert_eq!(started(&mut queue).len(), 2);
    }

    #[test]
    fn neither_a_function_nor_an_account_can_take_all_slots() {
        let mut queue = StartQueue::new(2);
        (0..9).for_each(|_| _ = push(&mut queue, 1, "burst"));
        assert_eq!(started(&mut queue).len(), 2);
        (0..9).for_each(|n| _ = push(&mut queue, 1, &format!("f{n}")));
        assert_eq!(started(&mut queue), ["f0", "f1"]);
        push(&mut queue, 2, "neighbour");
        assert_eq!(started(&mut queue), ["neighbour"]);
    }

    #[test]
    fn an_init_phase_that_waits_or_never_ends_releases_its_slot() {
        assert!(needs_slot(2_000_000, Some(150_000)));
        assert!(!needs_slot(400_000, Some(1_000)));
        assert!(!needs_slot(SLOT_MAX_US, Some(INIT_CHECK_US)));
    }
}
