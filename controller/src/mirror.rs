//! Copies blobs between controllers, so that every controller eventually holds every blob that
//! functions reference. A controller that has just joined has no blobs, and one that was offline
//! lacks some. Without mirroring, removing the controllers that first stored a blob would lose it.
//! The `blobs` module does the fetching.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use hearth_node::clock::{SharedClock, tick};
use hearth_node::grpc;
use hearth_proto::internal::v1 as pb;
use pb::blob_peer_client::BlobPeerClient;
use tokio_util::sync::CancellationToken;

use crate::api::forward::ControllerChannels;
use crate::blobs::{BlobStore, Digest, LocalBlobs};
use crate::machine::ReplicatedState;
use crate::raft::Consensus;
use crate::skipped::log_retry;

/// Interval at which the referenced blobs are compared with the local copies.
const EVERY: Duration = Duration::from_secs(1);
/// Number of rounds for which a blob is skipped after it did not fit on the disk. Retrying sooner
/// would be wasteful, because each attempt transfers the whole blob.
const FULL_ROUNDS: u32 = 60;
/// Number of rounds after which all local copies are checked again, to notice those that have since
/// been quarantined as unreadable.
const HERE_ROUNDS: u32 = 600;
/// How long a membership change waits until a majority of the new members has all blobs.
const COPIES_TIMEOUT: Duration = Duration::from_secs(50);
/// How often missing blobs are queried, and the pause between two queries. Together they last longer
/// than the mirror needs to notice a new blob.
const COPY_CHECKS: u32 = 10;
const COPY_PAUSE: Duration = Duration::from_millis(200);
/// With more missing blobs than this, a controller is far behind, and they are queried only once.
const WAITED_BLOBS_MAX: usize = 2_000;
/// Maximum concurrent blob queries per controller. The number is large enough to hide the network
/// latency.
const CONCURRENT_QUERIES_MAX: usize = 32;

/// Fetches missing blobs one at a time, until `stop` is cancelled. Reading a blob from `store` is
/// enough, because it keeps a local copy of each blob that it returns.
pub(crate) async fn run(
    consensus: Consensus<ReplicatedState>,
    local: LocalBlobs,
    store: std::sync::Arc<dyn BlobStore>,
    clock: SharedClock,
    stop: CancellationToken,
) {
    let mut known = MirrorState::default();
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = tick(&clock, EVERY) => {}
        }
        let named = referenced_blobs(&consensus);
        tokio::select! {
            () = stop.cancelled() => return,
            () = known.fetch_missing(&named, &local, &*store) => {}
        }
    }
}

/// Tracks which referenced blobs have a local copy, and which did not fit on the disk.
#[derive(Debug, Default)]
struct MirrorState {
    /// Blobs with a local copy at the last check.
    here: BTreeSet<Digest>,
    /// Rounds since the last check of all copies.
    rounds: u32,
    /// Blobs that did not fit on this disk, with the rounds until the next attempt.
    full: BTreeMap<Digest, u32>,
}

impl MirrorState {
    /// Runs one mirroring round: fetches those blobs in `named` that have no local copy.
    async fn fetch_missing(
        &mut self,
        named: &BTreeSet<Digest>,
        local: &LocalBlobs,
        store: &dyn BlobStore,
    ) {
        self.rounds += 1;
        if self.rounds >= HERE_ROUNDS {
            self.rounds = 0;
            self.here.clear();
        }
        self.here.retain(|digest| named.contains(digest));
        self.full.retain(|digest, rounds| {
            *rounds = rounds.saturating_sub(1);
            *rounds > 0 && named.contains(digest)
        });
        for &digest in named {
            if self.here.contains(&digest) || self.full.contains_key(&digest) {
                continue;
            }
            match fetch(local, store, digest).await {
                FetchOutcome::Here => {
                    self.here.insert(digest);
                }
                FetchOutcome::Nowhere => {}
                FetchOutcome::NoSpace => {
                    tracing::warn!(%digest, "a blob cannot be copied: the disk is full");
                    self.full.insert(digest, FULL_ROUNDS);
                }
            }
        }
    }
}

/// Returns the digests of the blobs that functions reference, as far as this node knows.
pub(crate) fn referenced_blobs(consensus: &Consensus<ReplicatedState>) -> BTreeSet<Digest> {
    consensus.read(|m| m.state().digests())
}

/// Queries controllers for their blob copies before a membership change.
#[derive(Clone, Debug)]
pub(crate) struct ReplicaChecker {
    pub(crate) cluster_id: String,
    pub(crate) consensus: Consensus<ReplicatedState>,
    pub(crate) controllers: ControllerChannels,
}

impl ReplicaChecker {
    /// Whether, within [`COPIES_TIMEOUT`], a majority of the controllers at these addresses has
    /// every blob that functions reference.
    pub(crate) async fn are_at_majority_of(&self, addrs: &[String]) -> bool {
        let all = async {
            let mut safe = BTreeSet::new();
            while self.missing_at(addrs, &mut safe).await > 0 {
                tokio::time::sleep(COPY_PAUSE).await;
            }
        };
        tokio::time::timeout(COPIES_TIMEOUT, all).await.is_ok()
    }

    /// Counts the referenced blobs that are not yet stored on a majority of the controllers at
    /// `addrs`. `safe` caches the blobs known to be on a majority: these are not queried again, and
    /// newly confirmed ones are added.
    pub(crate) async fn missing_at(&self, addrs: &[String], safe: &mut BTreeSet<Digest>) -> usize {
        let referenced = || referenced_blobs(&self.consensus);
        let query_blob = |addr: &str, digest: Digest| self.query_blob(addr, digest);
        count_missing(&referenced, addrs, &query_blob, safe).await
    }

    // Harmless: `None` tells the caller that the controller did not respond.
    fn query_blob(&self, addr: &str, digest: Digest) -> BlobQuery {
        let channel = self.controllers.channel(addr);
        let request = pb::HasBlobRequest {
            cluster_id: self.cluster_id.clone(),
            sha256: digest.0.to_vec().into(),
        };
        Box::pin(async move {
            let Ok(channel) = channel else {
                return (digest, None);
            };
            let mut client = BlobPeerClient::new(channel);
            let reply = grpc::with_deadline(client.has_blob(request), EVERY).await;
            (digest, reply.ok().map(|reply| reply.get_ref().present))
        })
    }
}

/// A pending query whether one controller has a blob. It yields the digest and the result, which is
/// `None` if the controller did not respond.
type BlobQuery = BoxFuture<'static, (Digest, Option<bool>)>;

/// Counts the blobs that are referenced now, and are not at a majority after a short wait. Blobs
/// that are added meanwhile do not count: workers upload segments all the time, so a busy cluster
/// has no moment at which every blob is mirrored.
async fn count_missing(
    referenced: &(dyn Fn() -> BTreeSet<Digest> + Sync),
    addrs: &[String],
    query_blob: &(dyn Fn(&str, Digest) -> BlobQuery + Sync),
    safe: &mut BTreeSet<Digest>,
) -> usize {
    let mut open = referenced();
    safe.retain(|digest| open.contains(digest));
    open.retain(|digest| !safe.contains(digest));
    for check in 1..=COPY_CHECKS {
        safe.extend(at_majority(&open, addrs, query_blob).await);
        let current = referenced();
        open.retain(|digest| current.contains(digest) && !safe.contains(digest));
        if open.is_empty() || open.len() > WAITED_BLOBS_MAX || check == COPY_CHECKS {
            break;
        }
        tokio::time::sleep(COPY_PAUSE).await;
    }
    open.len()
}

/// Returns those of `digests` that a majority of the controllers at `addrs` stores. A controller
/// that fails to respond is not queried again, because every query to a dead host would last until
/// its timeout.
async fn at_majority(
    digests: &BTreeSet<Digest>,
    addrs: &[String],
    query_blob: &(dyn Fn(&str, Digest) -> BlobQuery + Sync),
) -> BTreeSet<Digest> {
    let majority = addrs.len() / 2 + 1;
    let mut copies: BTreeMap<Digest, usize> = digests.iter().map(|&digest| (digest, 0)).collect();
    for addr in addrs {
        let open = copies.iter().filter(|(_, count)| **count < majority);
        let open: Vec<Digest> = open.map(|(digest, _)| *digest).collect();
        let questions = open.into_iter().map(|digest| query_blob(addr, digest));
        let mut responses = stream::iter(questions).buffer_unordered(CONCURRENT_QUERIES_MAX);
        while let Some((digest, Some(is_there))) = responses.next().await {
            *copies.entry(digest).or_default() += usize::from(is_there);
        }
    }
    copies.retain(|_, count| *count >= majority);
    copies.into_keys().collect()
}

/// The outcome of the fetch of a missing blob.
#[derive(Debug, PartialEq, Eq)]
enum FetchOutcome {
    /// There is a local copy.
    Here,
    /// No controller has the blob yet.
    Nowhere,
    /// Other controllers have the blob, but it could not be stored locally.
    NoSpace,
}

async fn fetch(local: &LocalBlobs, store: &dyn BlobStore, digest: Digest) -> FetchOutcome {
    if matches!(local.exists(digest).await, Ok(true)) {
        return FetchOutcome::Here;
    }
    if let Err(error) = store.get_stream(digest).await {
        log_retry(&error, "a blob is not copied yet");
        return FetchOutcome::Nowhere;
    }
    if matches!(local.exists(digest).await, Ok(true)) {
        tracing::info!(%digest, "a blob was copied from another controller");
        return FetchOutcome::Here;
    }
    FetchOutcome::NoSpace
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    fn addrs(names: &[&str]) -> Vec<String> {
        names.iter().map(|&name| name.to_owned()).collect()
    }

    /// Two of five controllers are lost, and one of them is to be removed.
    #[tokio::test]
    async fn a_controller_that_does_not_respond_is_not_asked_for_each_blob() {
        let digests: BTreeSet<Digest> = (0..1_000_u32)
            .map(|n| Digest::of(&n.to_le_bytes()))
            .collect();
        let request = Mutex::new(BTreeMap::<String, usize>::new());
        let query_blob = |addr: &str, digest: Digest| -> BlobQuery {
            *request.lock().entry(addr.to_owned()).or_default() += 1;
            let response = (addr != "lost").then_some(true);
            Box::pin(std::future::ready((digest, response)))
        };
        let found = at_majority(&digests, &addrs(&["lost", "a", "b", "c"]), &query_blob).await;
        assert_eq!(found, digests);
        let request = request.lock();
        assert!(request["lost"] <= CONCURRENT_QUERIES_MAX, "{request:?}");
        assert_eq!(request["c"], digests.len(), "three of four are a majority");
    }

    #[tokio::test]
    async fn copies_count_until_they_are_a_majority_and_half_is_none() {
        let (safe, half) = (Digest::of(b"safe"), Digest::of(b"half"));
        let request = Mutex::new(Vec::new());
        let query_blob = |addr: &str, digest: Digest| -> BlobQuery {
            request.lock().push((addr.to_owned(), digest));
            let is_there = digest == safe || ["a", "b"].contains(&addr);
            Box::pin(std::future::ready((digest, Some(is_there))))
        };
        let digests = BTreeSet::from([safe, half]);
        let found = at_majority(&digests, &addrs(&["a", "b", "c", "d"]), &query_blob).await;
        assert_eq!(found, BTreeSet::from([safe]));
        let request = request.lock();
        assert!(request.contains(&("d".to_owned(), half)));
        assert!(!request.contains(&("d".to_owned(), safe)), "three have it");
    }

    #[tokio::test]
    async fn a_blob_that_was_sent_but_not_stored_had_no_room() {
        let dir = tempfile::tempdir().unwrap();
        let open = |name: &str| LocalBlobs::open(dir.path().join(name)).unwrap();
        let (local, other) = (open("local"), open("other"));
        let digest = Digest::of(b"code");
        assert_eq!(fetch(&local, &other, digest).await, FetchOutcome::Nowhere);
        other.put(digest, b"code".as_slice().into()).await.unwrap();
        assert_eq!(fetch(&local, &other, digest).await, FetchOutcome::NoSpace);
        assert_eq!(fetch(&other, &local, digest).await, FetchOutcome::Here);
    }

    /// Deleting the local copy simulates a quarantine. The mirror must notice the loss at its next
    /// full check.
    #[tokio::test]
    async fn a_copy_that_is_lost_is_missed_after_a_while() {
        let dir = tempfile::tempdir().unwrap();
        let local = LocalBlobs::open(dir.path()).unwrap();
        let digest = Digest::of(b"code");
        let named = BTreeSet::from([digest]);
        local.put(digest, b"code".as_slice().into()).await.unwrap();
        let mut known = MirrorState::default();
        known.fetch_missing(&named, &local, &local).await;
        local.delete(digest).await.unwrap();
        assert_eq!(known.here, named);
        for _ in 1..HERE_ROUNDS {
            known.fetch_missing(&named, &local, &local).await;
        }
        assert!(known.here.is_empty());
    }

    #[tokio::test]
    async fn a_blob_without_room_is_skipped_and_delays_no_other_blob() {
        let dir = tempfile::tempdir().unwrap();
        let open = |name: &str| LocalBlobs::open(dir.path().join(name)).unwrap();
        let (local, other) = (open("local"), open("other"));
        let contents = [b"one".as_slice(), b"two".as_slice()];
        let named: BTreeSet<Digest> = contents.into_iter().map(Digest::of).collect();
        for content in contents {
            other
                .put(Digest::of(content), content.into())
                .await
                .unwrap();
        }
        let mut known = MirrorState::default();
        known.fetch_missing(&named, &local, &other).await;
        assert!(known.full.keys().eq(&named), "both were tried");
        for content in contents {
            local
                .put(Digest::of(content), content.into())
                .await
                .unwrap();
        }
        for _ in 1..FULL_ROUNDS {
            known.fetch_missing(&named, &local, &other).await;
            assert!(known.here.is_empty());
        }
        known.fetch_missing(&named, &local, &other).await;
        assert_eq!(known.here, named);
    }

    /// Each check of the copies coincides with a new segment, which the learner has one check later.
    #[tokio::test(start_paused = true)]
    async fn new_segments_do_not_delay_a_membership_change_but_a_lost_blob_does() {
        let digest = |n: u32| Digest::of(&n.to_le_bytes());
        let (newest, learner) = (Mutex::new(0_u32), addrs(&["learner"]));
        let referenced = || -> BTreeSet<Digest> {
            let last = *newest.lock();
            (0..=last).map(digest).collect()
        };
        let mirrored = |_: &str, asked: Digest| -> BlobQuery {
            let mut newest = newest.lock();
            let is_there = asked != digest(*newest);
            *newest += u32::from(!is_there);
            Box::pin(std::future::ready((asked, Some(is_there))))
        };
        let lost = |_: &str, asked: Digest| -> BlobQuery {
            Box::pin(std::future::ready((asked, Some(false))))
        };
        let mut safe = BTreeSet::new();
        assert_eq!(
            count_missing(&referenced, &learner, &mirrored, &mut safe).await,
            0
        );
        assert_eq!(
            count_missing(&referenced, &learner, &lost, &mut safe).await,
            1
        );
    }
}
