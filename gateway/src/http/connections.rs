//! The open connections and their holders (ADR 69). A full gateway still accepts a connection, and
//! closes one of the heaviest holder instead. Holders are counted only then, so a request takes no
//! lock that connections share.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use hearth_core::ids::{AccountId, MonotonicMs};
use hearth_routing::client_address;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio_util::sync::CancellationToken;

use super::exchanges::{Activity, ActivityProbe, ExchangeTracker};

/// The time after which a client that neither sends a request nor reads counts as inactive.
const INACTIVE_AFTER_MS: u64 = 1_000;
/// Holders of less than this fraction of the connections count as equally light. Otherwise many
/// addresses with one connection each would displace a client that has a few.
const LIGHT_DIVISOR: usize = 64;
/// This fraction of the connections is closed at once, so that a flood causes few counts.
const BATCH_DIVISOR: usize = 256;

/// The party that a connection counts for, according to its latest request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Holder {
    /// The client's address, unless its signature is verified.
    address: Option<IpAddr>,
    /// The account of the access key, or the owner of the public resource.
    account: Option<u64>,
}

impl Holder {
    fn anonymous(ip: IpAddr) -> Self {
        Self {
            address: Some(client_address(ip)),
            account: None,
        }
    }
}

/// The state of a connection at the time of a count.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    id: u64,
    holder: Holder,
    activity: Activity,
    since: MonotonicMs,
}

/// Returns a weight for each connection. It is first the number of connections of its address or of
/// its account, whichever is larger, and then the number of those that have both in common.
fn weights(open: &[Candidate]) -> Vec<[usize; 2]> {
    let mut addresses = HashMap::<IpAddr, usize>::new();
    let mut accounts = HashMap::<u64, usize>::new();
    let mut holders = HashMap::<Holder, usize>::new();
    for Candidate { holder, .. } in open {
        *holders.entry(*holder).or_default() += 1;
        if let Some(address) = holder.address {
            *addresses.entry(address).or_default() += 1;
        }
        if let Some(account) = holder.account {
            *accounts.entry(account).or_default() += 1;
        }
    }
    let light = open.len() / LIGHT_DIVISOR;
    let weight = |Candidate { holder, .. }: &Candidate| {
        let address = holder.address.map_or(0, |address| addresses[&address]);
        let account = holder.account.map_or(0, |account| accounts[&account]);
        [address.max(account), holders[holder]].map(|count| count.max(light))
    };
    open.iter().map(weight).collect()
}

/// Returns the ids of the connections to close. They are the oldest of the first kind that exists:
/// the heaviest holder's inactive ones, anyone's idle ones, and the heaviest holder's others.
fn choose_evictions(open: &[Candidate], now: MonotonicMs) -> Vec<u64> {
    let weights = weights(open);
    let heaviest = weights.iter().max().copied();
    let rank = |(connection, weight): (&Candidate, [usize; 2])| {
        let is_inactive = now.since(connection.since) >= INACTIVE_AFTER_MS;
        let kind: u8 = match (Some(weight) == heaviest, connection.activity) {
            (true, Activity::Idle | Activity::Unread) if is_inactive => 0,
            (false, Activity::Idle) if is_inactive => 1,
            (true, _) => 2,
            (false, _) => return None,
        };
        Some((kind, Reverse(weight), connection.since.0, connection.id))
    };
    let mut ranked: Vec<_> = open.iter().zip(weights).filter_map(rank).collect();
    ranked.sort_unstable();
    let first = ranked.first().map(|(kind, ..)| *kind);
    let chosen = ranked.iter().take_while(|(kind, ..)| Some(*kind) == first);
    let chosen = chosen.take(1 + open.len() / BATCH_DIVISOR);
    chosen.map(|(.., id)| *id).collect()
}

#[derive(Debug)]
struct Entry {
    holder: Mutex<Holder>,
    activity: ActivityProbe,
    opened: MonotonicMs,
    evicted: CancellationToken,
}

impl Entry {
    fn candidate(&self, id: u64) -> Candidate {
        let websocket = (Activity::Running, self.opened);
        let (activity, since) = self.activity.read().unwrap_or(websocket);
        Candidate {
            id,
            holder: *self.holder.lock(),
            activity,
            since,
        }
    }
}

#[derive(Debug, Default)]
struct Entries {
    open: BTreeMap<u64, Arc<Entry>>,
    next_id: u64,
}

/// The connections of all client ports, including WebSockets.
#[derive(Debug)]
pub(super) struct ConnectionTable {
    max: usize,
    /// An eviction locks each connection while it holds this lock. A connection therefore takes it
    /// only when it is dropped, or the two could deadlock.
    entries: Mutex<Entries>,
    /// The number of entries, for connections to read without that lock.
    count: AtomicUsize,
    evictions: Counter,
}

impl ConnectionTable {
    pub(super) fn new(max: usize, evictions: Counter) -> Arc<Self> {
        Arc::new(Self {
            max,
            entries: Mutex::default(),
            count: AtomicUsize::new(0),
            evictions,
        })
    }

    /// Adds a connection from `peer`. If the table is full, it evicts others first.
    pub(super) fn open(
        self: &Arc<Self>,
        peer: IpAddr,
        exchanges: &ExchangeTracker,
    ) -> Arc<ConnectionSlot> {
        let now = exchanges.now();
        let entry = Arc::new(Entry {
            holder: Mutex::new(Holder::anonymous(peer)),
            activity: exchanges.activity_probe(),
            opened: now,
            evicted: CancellationToken::new(),
        });
        let mut entries = self.entries.lock();
        if entries.open.len() >= self.max {
            let open = entries.open.iter().map(|(id, entry)| entry.candidate(*id));
            let open: Vec<Candidate> = open.collect();
            for id in choose_evictions(&open, now) {
                if let Some(entry) = entries.open.remove(&id) {
                    entry.evicted.cancel();
                    self.evictions.inc();
                }
            }
        }
        let id = entries.next_id;
        entries.next_id += 1;
        entries.open.insert(id, Arc::clone(&entry));
        self.count.store(entries.open.len(), Ordering::Relaxed);
        Arc::new(ConnectionSlot {
            id,
            entry,
            table: Arc::clone(self),
        })
    }
}

/// A connection's slot in the table. It is free again on drop.
#[derive(derive_more::Debug)]
// Omits the table, which has all other connections.
#[debug("ConnectionSlot({id:?})")]
pub(crate) struct ConnectionSlot {
    id: u64,
    entry: Arc<Entry>,
    table: Arc<ConnectionTable>,
}

impl ConnectionSlot {
    /// Counts the connection for the source of a new request, which may be behind a proxy.
    pub(super) fn begin_request(&self, source: IpAddr) {
        *self.entry.holder.lock() = Holder::anonymous(source);
    }

    /// Counts the connection also for an account that the client names without proof.
    pub(super) fn assign(&self, account: &AccountId) {
        self.entry.holder.lock().account = account.as_str().parse().ok();
    }

    /// Counts the connection only for the account that signed its request.
    pub(super) fn assign_verified(&self, account: &AccountId) {
        *self.entry.holder.lock() = Holder {
            address: None,
            account: account.as_str().parse().ok(),
        };
    }

    /// Returns the token that is cancelled when the connection must close at once.
    pub(super) fn evicted(&self) -> &CancellationToken {
        &self.entry.evicted
    }

    /// Whether over nine tenths of the gateway's connections are in use.
    pub(super) fn is_table_nearly_full(&self) -> bool {
        self.table.count.load(Ordering::Relaxed) * 10 > self.table.max * 9
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut entries = self.table.entries.lock();
        entries.open.remove(&self.id);
        let count = entries.open.len();
        self.table.count.store(count, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use hearth_node::NodeEnv;
    use hearth_routing::Budget;

    use super::*;

    const RED: Option<u64> = Some(1);
    const BLUE: Option<u64> = Some(2);

    fn anonymous(ip: &str, account: Option<u64>) -> Holder {
        Holder {
            account,
            ..Holder::anonymous(ip.parse().unwrap())
        }
    }

    fn signed(account: Option<u64>) -> Holder {
        Holder {
            address: None,
            account,
        }
    }

    /// Returns the positions of the evicted connections at 10 s. Each has its state since a time.
    fn evicted(open: impl IntoIterator<Item = (Holder, Activity, u64)>) -> Vec<u64> {
        let candidate = |((holder, activity, since), id)| Candidate {
            id,
            holder,
            activity,
            since: MonotonicMs(since),
        };
        let open: Vec<Candidate> = open.into_iter().zip(0_u64..).map(candidate).collect();
        choose_evictions(&open, MonotonicMs(10_000))
    }

    #[test]
    fn the_heaviest_holder_loses_its_longest_inactive_connection() {
        let (red, blue) = (signed(RED), signed(BLUE));
        let open = [
            (blue, Activity::Idle, 0),
            (red, Activity::Running, 1),
            (red, Activity::Idle, 3),
            (red, Activity::Unread, 2),
        ];
        assert_eq!(evicted(open), [3]);
    }

    #[test]
    fn a_running_request_is_aborted_only_if_no_connection_is_idle() {
        let red = [(signed(RED), Activity::Running, 5); 2];
        let beside = |activity, since| evicted([red[0], red[1], (signed(BLUE), activity, since)]);
        assert_eq!(beside(Activity::Idle, 0), [2]);
        assert_eq!(beside(Activity::Idle, 9_500), [0]);
        assert_eq!(beside(Activity::Unread, 0), [0]);
        assert_eq!(beside(Activity::Running, 0), [0]);
    }

    #[test]
    fn clients_of_different_accounts_at_one_address_are_separate() {
        let open = [
            (anonymous("10.0.0.1", BLUE), Activity::Running, 0),
            (anonymous("10.0.0.1", None), Activity::Idle, 9_900),
            (anonymous("10.0.0.1", RED), Activity::Running, 9_950),
            (anonymous("10.0.0.1", RED), Activity::Running, 9_960),
        ];
        assert_eq!(evicted(open), [2]);
    }

    #[test]
    fn spreading_over_addresses_or_accounts_does_not_make_a_holder_lighter() {
        let first_evicted = |holder: fn(u64) -> Holder| {
            let holders = [signed(BLUE); 3].into_iter().chain((10..14).map(holder));
            evicted(holders.map(|holder| (holder, Activity::Running, 0)))
        };
        assert_eq!(first_evicted(|n| anonymous("10.0.0.1", Some(n))), [3]);
        assert_eq!(
            first_evicted(|n| anonymous(&format!("10.0.0.{n}"), RED)),
            [3]
        );
        assert_eq!(
            first_evicted(|n| anonymous(&format!("2001:db8::{n}"), None)),
            [3]
        );
        assert_eq!(
            first_evicted(|n| anonymous(&format!("2001:db8:0:{n}::1"), None)),
            [0]
        );
    }

    #[test]
    fn many_light_addresses_do_not_displace_a_small_client() {
        let crowd = (0..300).map(|n| {
            (
                anonymous(&format!("2001:db8:{n}::1"), None),
                Activity::Idle,
                9_500,
            )
        });
        let blue = [(signed(BLUE), Activity::Running, 9_900); 3];
        assert_eq!(evicted(blue.into_iter().chain(crowd)), [3, 4]);
    }

    #[test]
    fn a_full_table_evicts_and_a_closed_connection_frees_its_slot() {
        let (table, memory) = (ConnectionTable::new(3, Counter::default()), Budget::new(1));
        let exchanges = ExchangeTracker::new(NodeEnv::system().clock, &memory, &memory);
        let open = || table.open(IpAddr::from([10, 0, 0, 1]), &exchanges);
        let (blue, first, second) = (open(), open(), open());
        blue.assign_verified(&"222222222222".parse().unwrap());
        drop(open());
        let _last = open();
        let evicted = [blue, first, second].map(|slot| slot.evicted().is_cancelled());
        assert_eq!(evicted, [false, true, false]);
    }

    #[test]
    fn a_connection_reads_how_full_the_table_is_during_an_eviction() {
        let (table, memory) = (ConnectionTable::new(2, Counter::default()), Budget::new(1));
        let exchanges = ExchangeTracker::new(NodeEnv::system().clock, &memory, &memory);
        let open = || table.open(IpAddr::from([10, 0, 0, 1]), &exchanges);
        let (first, second) = (open(), open());

        let eviction = table.entries.lock();
        assert!(first.is_table_nearly_full());
        drop(eviction);

        drop(second);
        assert!(!first.is_table_nearly_full());
    }
}
