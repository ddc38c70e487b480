//! Function subscriptions: a worker (the reader) subscribes to, or follows, the functions that it
//! runs, and receives changes only for those. A change wakes only the readers that follow the
//! function, so its cost does not grow with the number of workers. A function's document is read
//! from the state at the time of sending, so a slow reader skips outdated versions and never
//! receives an older version after a newer one. A function that may not run on the reader is
//! reported as absent.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use hearth_core::function::Function;
use hearth_core::iam::IamEntity;
use hearth_core::ids::{AccountId, MonotonicMs, NodeId};
use hearth_core::name::FunctionName;
use hearth_core::store::DocumentType as _;
use hearth_proto::internal::v1 as pb;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, broadcast, mpsc};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

use super::environments::SecretCipher;
use super::roles::{CredentialIssuer, IssuedCredentialsByRole};
use crate::document::FunctionDocument;
use crate::machine::{CatalogChange, ReplicatedState};
use crate::raft::Consensus;
use crate::state::assignment::Assignment;
use crate::watch::Freshness;

/// Maximum functions that one worker may follow. It is more than the number of function documents
/// that a worker caches.
const FOLLOWED_MAX: usize = 32_768;
/// Size of the documents in one update, bytes.
const UPDATE_BYTES: usize = 256 * 1024;
/// Maximum queued updates per reader. No further updates are built until the reader consumes one.
pub(super) const UPDATES_MAX: usize = 4;
/// Interval between empty updates on an idle stream.
const IDLE: Duration = Duration::from_secs(1);
/// Estimated size of credentials in an update, bytes: a token, a secret and names.
const CREDENTIALS_BYTES: usize = 1_024;
/// Interval at which credentials are checked for renewal, milliseconds.
const ROLES_EVERY_MS: u64 = 60_000;
/// The most streams of one worker. It needs one, but those of lost connections stay for a while.
const WORKER_STREAMS_MAX: usize = 16;

type Key = (AccountId, FunctionName);

/// Functions that are due to be sent to a reader.
#[derive(Debug, Default)]
struct DueFunctions {
    keys: Mutex<BTreeSet<Key>>,
    signal: Notify,
}

impl DueFunctions {
    fn keys(&self) -> MutexGuard<'_, BTreeSet<Key>> {
        self.keys.lock()
    }

    fn add(&self, keys: impl IntoIterator<Item = Key>) {
        self.keys().extend(keys);
        self.signal.notify_one();
    }
}

#[derive(Debug)]
struct Follower {
    due: Arc<DueFunctions>,
    followed: BTreeSet<Key>,
}

#[derive(Debug, Default)]
struct FollowerIndex {
    next: u64,
    followers: BTreeMap<u64, Follower>,
    /// Ids of the readers that follow each function.
    by_function: BTreeMap<Key, BTreeSet<u64>>,
}

impl FollowerIndex {
    fn leave(&mut self, number: u64, key: &Key) {
        if let Some(numbers) = self.by_function.get_mut(key) {
            numbers.remove(&number);
            if numbers.is_empty() {
                self.by_function.remove(key);
            }
        }
    }
}

/// The workers that are subscribed at this controller, and the functions that each follows. Clones
/// share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Followers {
    index: Arc<Mutex<FollowerIndex>>,
    /// Count of IAM changes. It increases when a role may have been created, changed or deleted.
    iam_changes: Arc<AtomicU64>,
    /// The free streams of each worker that has ever opened one.
    streams: Arc<Mutex<BTreeMap<NodeId, Arc<Semaphore>>>>,
}

impl Followers {
    /// Reserves one of a worker's streams, so that no worker can take the slots of all readers.
    pub(crate) fn admit(&self, worker: NodeId) -> Result<OwnedSemaphorePermit, Status> {
        let mut streams = self.streams.lock();
        let free = streams
            .entry(worker)
            .or_insert_with(|| Arc::new(Semaphore::new(WORKER_STREAMS_MAX)));
        Arc::clone(free)
            .try_acquire_owned()
            .map_err(|_| Status::resource_exhausted("this worker has too many open streams"))
    }

    fn on_change(&self, key: &Key) {
        let index = self.index.lock();
        for number in index.by_function.get(key).into_iter().flatten() {
            if let Some(follower) = index.followers.get(number) {
                follower.due.add([key.clone()]);
            }
        }
    }

    /// Counts an IAM change. Readers check the roles of their functions when they are next idle.
    fn on_iam_change(&self) {
        self.iam_changes.fetch_add(1, Ordering::Release);
    }

    /// Makes every reader recheck all the functions that it follows. Called after changes were
    /// missed, because it is then unknown which functions changed.
    fn on_missed(&self) {
        for follower in self.index.lock().followers.values() {
            follower.due.add(follower.followed.iter().cloned());
        }
    }

    /// Forwards catalog changes to the readers that follow the changed functions, until `stop` is
    /// cancelled.
    pub(crate) async fn run(
        self,
        mut changes: broadcast::Receiver<CatalogChange>,
        stop: CancellationToken,
    ) {
        loop {
            let change = tokio::select! {
                () = stop.cancelled() => return,
                change = changes.recv() => change,
            };
            match change {
                Ok(CatalogChange::Function { account, name, .. }) => {
                    self.on_change(&(account, name))
                }
                Ok(CatalogChange::Document { key, .. }) if key.kind == IamEntity::KIND => {
                    self.on_iam_change();
                }
                // Ignore these changes: subscribed workers need only functions and their roles, and
                // nothing about other nodes.
                Ok(
                    CatalogChange::Document { .. }
                    | CatalogChange::Worker { .. }
                    | CatalogChange::Drain { .. },
                ) => {}
                Ok(CatalogChange::Restored) | Err(RecvError::Lagged(_)) => {
                    self.on_iam_change();
                    self.on_missed();
                }
                Err(RecvError::Closed) => return,
            }
        }
    }

    fn begin(&self) -> FollowerGuard {
        let mut index = self.index.lock();
        index.next += 1;
        let number = index.next;
        let due = Arc::<DueFunctions>::default();
        let follower = Follower {
            due: Arc::clone(&due),
            followed: BTreeSet::new(),
        };
        index.followers.insert(number, follower);
        drop(index);
        FollowerGuard {
            followers: self.clone(),
            number,
            due,
        }
    }
}

/// A reader's registration. Dropping it removes the reader's list of functions.
struct FollowerGuard {
    followers: Followers,
    number: u64,
    due: Arc<DueFunctions>,
}

impl FollowerGuard {
    fn follow(&self, keys: &[Key]) -> Result<(), Status> {
        let mut index = self.followers.index.lock();
        let Some(follower) = index.followers.get_mut(&self.number) else {
            return Ok(());
        };
        follower.followed.extend(keys.iter().cloned());
        if follower.followed.len() > FOLLOWED_MAX {
            return Err(Status::resource_exhausted("too many functions followed"));
        }
        for key in keys {
            let numbers = index.by_function.entry(key.clone()).or_default();
            numbers.insert(self.number);
        }
        Ok(())
    }

    fn leave(&self, keys: &[Key]) {
        let mut index = self.followers.index.lock();
        for key in keys {
            if let Some(follower) = index.followers.get_mut(&self.number) {
                follower.followed.remove(key);
            }
            index.leave(self.number, key);
        }
    }

    /// Marks all followed functions as due.
    fn recheck(&self) {
        if let Some(follower) = self.followers.index.lock().followers.get(&self.number) {
            self.due.add(follower.followed.iter().cloned());
        }
    }

    fn follows(&self, key: &Key) -> bool {
        let index = self.followers.index.lock();
        let follower = index.followers.get(&self.number);
        follower.is_some_and(|follower| follower.followed.contains(key))
    }
}

impl Drop for FollowerGuard {
    fn drop(&mut self) {
        let mut index = self.followers.index.lock();
        if let Some(follower) = index.followers.remove(&self.number) {
            for key in &follower.followed {
                index.leave(self.number, key);
            }
        }
    }
}

/// Produces the stream of updates for one subscribed worker.
pub(super) struct FollowFeed {
    /// The id in the reader's certificate. Without TLS there is none, and no restriction.
    pub(super) worker: Option<NodeId>,
    pub(super) consensus: Consensus<ReplicatedState>,
    pub(super) freshness: Freshness,
    pub(super) followers: Followers,
    pub(super) issuer: Arc<CredentialIssuer>,
    pub(super) environments: Arc<SecretCipher>,
    pub(super) updates: mpsc::Sender<Result<pb::FollowUpdate, Status>>,
}

/// Records the documents and credentials that a reader already has, so that they are not sent
/// again.
#[derive(Default)]
struct SentValues {
    /// The assignment with which the reader's functions were last checked.
    assignment: Option<Assignment>,
    controllers: Vec<String>,
    /// Digests of the documents that the reader has.
    documents: BTreeMap<Key, Vec<u8>>,
    /// Credentials that the reader was given, for functions that it follows.
    roles: BTreeMap<Key, IssuedCredentialsByRole>,
    /// The IAM change count and the time at the last check of all of this reader's roles.
    roles_checked_at: (u64, MonotonicMs),
}

/// The lookup result for one function.
enum FunctionLookup {
    Document(Bytes),
    Absent,
    /// The reader already has the current version of the function's document, so nothing is sent.
    Known,
}

/// The error that ends a subscription stream because its worker has disconnected.
struct FollowerDisconnected;

impl FollowFeed {
    /// Serves the reader until it closes the stream or violates the protocol.
    pub(super) async fn run(self, mut requests: Streaming<pb::FollowRequest>) {
        let following = self.followers.begin();
        let mut sent = SentValues::default();
        let mut idle = tokio::time::interval(IDLE);
        idle.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let is_idle = tokio::select! {
                request = requests.message() => {
                    // Harmless: the reader has disconnected. It logs the cause and reconnects.
                    let Ok(Some(request)) = request else { return };
                    if let Err(status) = on_request(&following, &mut sent, request) {
                        // Ignore a send failure: it only means that the reader has already
                        // disconnected.
                        let _ = self.updates.send(Err(status)).await;
                        return;
                    }
                    false
                }
                () = following.due.signal.notified() => false,
                _ = idle.tick() => true,
            };
            if self.send_due(&following, &mut sent, is_idle).await.is_err() {
                return;
            }
        }
    }

    /// Sends the functions and credentials that are due for this reader. If nothing is due and
    /// `is_idle` is set, sends an empty update.
    async fn send_due(
        &self,
        following: &FollowerGuard,
        sent: &mut SentValues,
        is_idle: bool,
    ) -> Result<(), FollowerDisconnected> {
        let mut update = self.empty();
        if is_idle {
            update.behind = self.freshness.is_behind();
            self.add_controller_addrs(sent, &mut update);
            self.renew_roles(sent, &mut update);
        }
        let mut due = self.take_due(following, sent);
        let mut bytes = 0;
        while let Some(key) = due.pop_first() {
            if !following.follows(&key) {
                continue;
            }
            let issued = update.roles.len();
            match self.build_response(&key, sent) {
                FunctionLookup::Known => self.add_role_credentials(&key, sent, &mut update),
                FunctionLookup::Absent => update.absent.push(pb::FunctionKey {
                    account: key.0.as_str().to_owned(),
                    name: key.1.as_str().to_owned(),
                }),
                FunctionLookup::Document(document) => {
                    bytes += document.len();
                    update.functions.push(document);
                    self.add_role_credentials(&key, sent, &mut update);
                }
            }
            bytes += (update.roles.len() - issued) * CREDENTIALS_BYTES;
            if bytes >= UPDATE_BYTES {
                bytes = 0;
                let full = std::mem::replace(&mut update, self.empty());
                self.send(full).await?;
            }
        }
        let has_changes =
            !update.functions.is_empty() || !update.absent.is_empty() || !update.roles.is_empty();
        if has_changes || is_idle {
            self.send(update).await?;
        }
        Ok(())
    }

    /// Takes the functions that are due. They stay due while the worker is not registered, because
    /// this controller may not have applied its registration yet.
    fn take_due(&self, following: &FollowerGuard, sent: &mut SentValues) -> BTreeSet<Key> {
        if let Some(worker) = self.worker {
            let assignment = self.consensus.read(|m| m.state().assignment(worker));
            if assignment.is_none() {
                return BTreeSet::new();
            }
            if assignment != sent.assignment {
                sent.assignment = assignment;
                following.recheck();
            }
        }
        std::mem::take(&mut *following.due.keys())
    }

    /// Returns a function as the reader may see it. Documents and credentials both come from here.
    fn view<'a>(&self, machine: &'a ReplicatedState, key: &Key) -> Option<Cow<'a, Function>> {
        let function = machine.state().functions.function(&key.0, &key.1)?;
        match self.worker {
            Some(worker) => machine.state().assignment(worker)?.view(function),
            None => Some(Cow::Borrowed(function)),
        }
    }

    /// Returns an empty update with the current log index. Any document that is added afterwards is
    /// at least as new as that index.
    fn empty(&self) -> pb::FollowUpdate {
        pb::FollowUpdate {
            index: self.consensus.read(ReplicatedState::applied),
            ..pb::FollowUpdate::default()
        }
    }

    async fn send(&self, update: pb::FollowUpdate) -> Result<(), FollowerDisconnected> {
        self.updates
            .send(Ok(update))
            .await
            .map_err(|_| FollowerDisconnected)
    }

    fn build_response(&self, key: &Key, sent: &mut SentValues) -> FunctionLookup {
        let document = self.consensus.read(|m| match self.view(m, key)? {
            Cow::Borrowed(_) => m.document(&key.0, &key.1),
            Cow::Owned(partial) => Some(Arc::new(FunctionDocument::new(partial))),
        });
        let Some(document) = document else {
            sent.documents.remove(key);
            sent.roles.remove(key);
            return FunctionLookup::Absent;
        };
        let digest = document.whole_digest(&self.environments);
        let known = sent.documents.get(key);
        if known.is_some_and(|known| *known == digest) {
            return FunctionLookup::Known;
        }
        sent.documents.insert(key.clone(), digest.to_vec());
        FunctionLookup::Document(document.with_environments(&self.environments))
    }

    /// Adds credentials of a function's roles, if the reader needs new ones.
    fn add_role_credentials(
        &self,
        key: &Key,
        sent: &mut SentValues,
        update: &mut pb::FollowUpdate,
    ) {
        if !self.issuer.is_on() {
            return;
        }
        let issued = sent.roles.entry(key.clone()).or_default();
        let due = self.consensus.read(|m| {
            let function = self.view(m, key)?;
            Some(
                self.issuer
                    .due_credentials(&function, &m.state().documents, issued),
            )
        });
        update.roles.extend(due.unwrap_or_default());
    }

    /// Adds new role credentials for every followed function that needs them. Runs after IAM
    /// changes, and periodically.
    fn renew_roles(&self, sent: &mut SentValues, update: &mut pb::FollowUpdate) {
        let changes = self.followers.iam_changes.load(Ordering::Acquire);
        let (seen, at) = sent.roles_checked_at;
        let now = MonotonicMs(self.issuer.now_ms());
        if seen == changes && now.since(at) < ROLES_EVERY_MS {
            return;
        }
        let keys: Vec<Key> = sent.roles.keys().cloned().collect();
        for key in keys {
            if update.roles.len() * CREDENTIALS_BYTES >= UPDATE_BYTES {
                // This update is full. The remaining credentials are sent with the next one, a
                // second later.
                return;
            }
            self.add_role_credentials(&key, sent, update);
        }
        sent.roles_checked_at = (changes, now);
    }

    /// Adds the addresses of the controllers, if they have changed.
    fn add_controller_addrs(&self, sent: &mut SentValues, update: &mut pb::FollowUpdate) {
        let members = self.consensus.members();
        let all = members
            .voters
            .into_values()
            .chain(members.learners.into_values());
        let addrs: Vec<String> = all.collect();
        if !addrs.is_empty() && addrs != sent.controllers {
            sent.controllers.clone_from(&addrs);
            update.controllers = Some(pb::Controllers { addrs });
        }
    }
}

fn on_request(
    following: &FollowerGuard,
    sent: &mut SentValues,
    request: pb::FollowRequest,
) -> Result<(), Status> {
    let leave: Vec<Key> = request.leave.iter().filter_map(key).collect();
    for key in &leave {
        sent.documents.remove(key);
        sent.roles.remove(key);
    }
    following.leave(&leave);
    let mut follow = Vec::new();
    for followed in request.follow {
        let Some(key) = followed.key.as_ref().and_then(key) else {
            continue;
        };
        // Forget which credentials were sent for this function, because the reader may have dropped
        // them along with the function since then.
        sent.roles.remove(&key);
        if followed.digest.is_empty() {
            sent.documents.remove(&key);
        } else {
            sent.documents.insert(key.clone(), followed.digest.to_vec());
        }
        follow.push(key);
    }
    following.follow(&follow)?;
    // Subscribe to the functions before reading their documents, so that a change between the two
    // steps is not missed.
    following.due.add(follow);
    Ok(())
}

/// Converts a function's key from its protobuf form. Returns `None` if it is not a valid function
/// name, in which case there is nothing to follow.
fn key(key: &pb::FunctionKey) -> Option<Key> {
    Some((key.account.parse().ok()?, key.name.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(name: &str) -> Key {
        ("123456789012".parse().unwrap(), name.parse().unwrap())
    }

    fn due(following: &FollowerGuard) -> Vec<String> {
        let keys = std::mem::take(&mut *following.due.keys());
        keys.into_iter().map(|key| key.1.to_string()).collect()
    }

    #[test]
    fn a_change_reaches_those_who_follow_the_function_and_nobody_else() {
        let followers = Followers::default();
        let (a, b) = (followers.begin(), followers.begin());
        a.follow(&[named("f"), named("g")]).unwrap();
        b.follow(&[named("g")]).unwrap();
        followers.on_change(&named("f"));
        followers.on_change(&named("h"));
        assert_eq!((due(&a), due(&b)), (vec!["f".to_owned()], vec![]));
        a.leave(&[named("g")]);
        followers.on_change(&named("g"));
        assert_eq!((due(&a), due(&b)), (vec![], vec!["g".to_owned()]));
        followers.on_missed();
        assert_eq!((due(&a).len(), due(&b).len()), (1, 1));
        drop((a, b));
        let index = followers.index.lock();
        assert!(index.followers.is_empty() && index.by_function.is_empty());
    }

    #[test]
    fn one_reader_can_follow_a_limited_number_of_functions() {
        let followers = Followers::default();
        let reader = followers.begin();
        let many: Vec<Key> = (0..FOLLOWED_MAX).map(|n| named(&format!("f{n}"))).collect();
        reader.follow(&many).unwrap();
        assert!(reader.follow(&[named("one-more")]).is_err());
    }

    #[test]
    fn a_worker_has_a_limited_number_of_streams() {
        let followers = Followers::default();
        let admit = |id| followers.admit(NodeId(id));
        let mut held: Vec<_> = (0..WORKER_STREAMS_MAX).map(|_| admit(1).unwrap()).collect();
        assert!(admit(1).is_err() && admit(2).is_ok());
        held.pop();
        assert!(admit(1).is_ok());
    }
}
