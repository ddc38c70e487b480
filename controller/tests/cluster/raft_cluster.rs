//! Tests of three Raft nodes in one process, on real sockets and real disks: replication,
//! fail-over, forwarding, membership, snapshots and restarts. They replicate a trivial state
//! machine.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use hearth_controller::raft::{
    Consensus, MAX_COMMAND_BYTES, Machine, MemberStatus, MembershipError, Options, Progress,
    ProposeError, RestoreError, StateInstaller,
};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;

use crate::raft_support::journal::{Journal, TIMEOUT, until};
use crate::raft_support::{Cluster, propose_until_applied, started};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_reach_every_node_from_any_node() {
    let cluster = Cluster::start(3).await;
    for (id, node) in cluster.nodes() {
        let proposed = node.propose(format!("from-{id}")).await.unwrap();
        assert_eq!(
            proposed.reply,
            format!("ok {}", proposed.index).into_bytes()
        );
    }
    for (_, node) in cluster.nodes() {
        let index = node.read_index().await.unwrap();
        assert!(node.applied_index() >= index);
        let commands = node.read(Journal::commands);
        assert_eq!(commands, ["from-1", "from-2", "from-3"]);
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_at_the_limit_pass_and_larger_ones_are_rejected() {
    let cluster = Cluster::start(3).await;
    for (_, node) in cluster.nodes() {
        node.propose(vec![b'x'; MAX_COMMAND_BYTES]).await.unwrap();
        let error = node.propose(vec![b'x'; MAX_COMMAND_BYTES + 1]).await;
        assert!(matches!(error, Err(ProposeError::TooLarge { .. })));
    }
    cluster.shutdown().await;
}

/// The simulation (`tests/sim`) checks how long a fail-over takes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_resume_and_none_is_lost_after_the_leader_died() {
    let mut cluster = Cluster::start(3).await;
    let mut acknowledged = Vec::new();
    for round in 0..3 {
        let (before, after) = (format!("before-{round}"), format!("after-{round}"));
        let (leader, node) = cluster.leader().await;
        propose_until_applied(&node, &before).await;
        drop(node);
        cluster.kill(leader).await;
        propose_until_applied(cluster.any(), &after).await;
        acknowledged.extend([before, after]);
        cluster.restart(leader).await;
        for (id, node) in cluster.nodes() {
            node.read_index().await.unwrap();
            let mut commands = node.read(Journal::commands);
            commands.dedup();
            assert_eq!(commands, acknowledged, "node {id}");
        }
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_nothing_is_promised() {
    let mut cluster = Cluster::start(3).await;
    cluster.any().propose("kept").await.unwrap();
    cluster.node(3).read_index().await.unwrap();
    cluster.kill(1).await;
    cluster.kill(2).await;
    let alone = cluster.node(3).clone();
    let error = alone.propose("lost?").await.unwrap_err();
    assert!(
        matches!(
            error,
            ProposeError::NotLeader { .. }
                | ProposeError::Unavailable(_)
                | ProposeError::OutcomeUnknown(_)
        ),
        "{error}"
    );
    alone.read_index().await.unwrap_err();
    // Local reads still return the commands that the node has applied.
    assert_eq!(alone.read(Journal::commands)[0], "kept");
    cluster.shutdown().await;
}

/// A leader that has lost its majority still believes that it leads. It must soon reject proposals
/// with a clear error, so that a gateway can try another controller.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_majority_soon_takes_nothing_and_says_so() {
    let mut cluster = Cluster::with_short_timeout(3).await;
    let (leader, node) = cluster.leader().await;
    for other in (1..=3).filter(|id| *id != leader) {
        cluster.kill(other).await;
    }
    // The outcome of this first command may be unknown, because the node may accept it before
    // noticing that it has lost its majority.
    node.propose("perhaps").await.unwrap_err();
    // The rejection must not come from the request's timeout, so the test would give up first.
    let proposal = node.propose_idempotent_within("never", TIMEOUT * 2);
    let result = tokio::time::timeout(TIMEOUT, proposal).await.unwrap();
    let error = result.unwrap_err();
    let is_certain = matches!(
        error,
        ProposeError::NotLeader { .. } | ProposeError::Unavailable(_)
    );
    assert!(is_certain, "{error}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_of_all_keeps_everything_and_initialize_is_idempotent() {
    let mut cluster = Cluster::start(3).await;
    for i in 0..20 {
        propose_until_applied(cluster.any(), &format!("{i}")).await;
    }
    for id in 1..=3 {
        cluster.kill(id).await;
    }
    for id in 1..=3 {
        cluster.restart(id).await;
    }
    for (_, node) in cluster.nodes() {
        assert!(!node.initialize(&cluster.members()).await.unwrap());
        node.read_index().await.unwrap();
        let mut commands = node.read(Journal::commands);
        commands.dedup();
        let expected: Vec<String> = (0..20).map(|i| format!("{i}")).collect();
        assert_eq!(commands, expected);
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_join_and_leave() {
    let mut cluster = Cluster::start(3).await;
    cluster.any().propose("old").await.unwrap();
    let address = cluster.spawn(4).await;
    let (leader, node) = cluster.leader().await;
    let follower = cluster.nodes().find(|(id, _)| **id != leader && **id != 4);
    let rejected = follower.unwrap().1.add_learner(4, &address).await;
    assert!(matches!(rejected, Err(MembershipError::NotLeader { .. })));

    assert_eq!(cluster.node(4).member_status(), MemberStatus::Unknown);
    // Run twice to check idempotence: the second run has nothing to do.
    for _ in 0..2 {
        node.add_learner(4, &address).await.unwrap();
        assert!(node.members().learners.contains_key(&4));
    }
    until("the learner has the log", || {
        node.progress(4) == Progress::CaughtUp
    })
    .await;
    until("it knows what it is", || {
        cluster.node(4).member_status() == MemberStatus::Learner
    })
    .await;
    node.promote(4).await.unwrap();
    until("it votes", || {
        cluster.node(4).member_status() == MemberStatus::Voter
    })
    .await;
    let removed = (1..=3).find(|id| *id != leader).unwrap();
    node.remove(removed).await.unwrap();
    let members = node.members();
    assert!(members.voters.contains_key(&4) && !members.voters.contains_key(&removed));
    assert!(!members.changing && members.learners.is_empty());

    let joined = cluster.node(4);
    joined.propose("new").await.unwrap();
    joined.read_index().await.unwrap();
    assert_eq!(joined.read(Journal::commands), ["old", "new"]);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_away_too_long_gets_a_snapshot() {
    let mut cluster = Cluster::with_snapshots_every(3, 50).await;
    let (leader, _) = cluster.leader().await;
    let away = (1..=3).find(|id| *id != leader).unwrap();
    cluster.kill(away).await;
    let node = cluster.node(leader).clone();
    // The commands are large enough that the snapshot travels in several chunks.
    let padding = "x".repeat(4_000);
    let expected: Vec<String> = (0..200).map(|i| format!("{i}-{padding}")).collect();
    for command in &expected {
        propose_until_applied(&node, command).await;
    }
    until("the log is purged", || node.purged_index() > 50).await;
    cluster.restart(away).await;
    let back = cluster.node(away);
    back.read_index().await.unwrap();
    let mut commands = back.read(Journal::commands);
    commands.dedup();
    assert_eq!(commands, expected);
    // The node restored a state instead of applying 200 commands.
    assert!(back.read(Journal::restored) > 0);
    assert!(back.read(Journal::applied) < 200);
    cluster.shutdown().await;
}

fn newest_snapshot(dir: &Path) -> Option<PathBuf> {
    let files = fs::read_dir(dir.join("snapshots")).unwrap();
    let paths = files.map(|file| file.unwrap().path());
    paths.filter(|p| p.extension().unwrap() == "snap").max()
}

/// The log is purged only up to the second newest snapshot, as for the message log, so the node
/// survives the loss of the newest one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_is_purged_by_snapshots_outlives_the_newest_of_them() {
    let dir = tempfile::tempdir().unwrap();
    let members = BTreeMap::from([(1, "127.0.0.1:1".to_owned())]);
    let mut options = Options::new(1, "test", dir.path(), members.clone());
    options.keep_applied = u64::MAX;
    let start = || Consensus::start(options.clone(), Journal::default());
    let node = start().await.unwrap();
    node.initialize(&members).await.unwrap();
    let mut ends = Vec::new();
    for round in 0..2 {
        for i in 0..5 {
            node.propose(format!("{round}-{i}")).await.unwrap();
        }
        ends.push(node.applied_index());
        let before = newest_snapshot(dir.path());
        node.trigger_snapshot().await.unwrap();
        until("a snapshot", || newest_snapshot(dir.path()) > before).await;
    }
    let purge = async {
        while node.purged_index() == 0 {
            node.purge_log().await.unwrap();
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, purge).await.unwrap();
    assert_eq!(node.purged_index(), ends[0]);
    node.shutdown().await;
    drop(node);

    let newest = newest_snapshot(dir.path()).unwrap();
    let mut bytes = fs::read(&newest).unwrap();
    bytes[10] ^= 1;
    fs::write(newest, bytes).unwrap();
    let node = start().await.unwrap();
    until("a leader", || node.leadership().is_leader).await;
    node.read_index().await.unwrap();
    assert_eq!(node.read(Journal::len), 10);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_handed_over_on_request() {
    let cluster = Cluster::start(3).await;
    let (leader, _) = cluster.leader().await;
    let to = (1..=3).find(|id| *id != leader).unwrap();
    let clock = started();
    let mut leadership = cluster.node(to).watch_leadership();
    // Retry the leadership transfer if it fails on a busy host, because the test needs the next
    // leader to have the whole log.
    let handed_over = async {
        while !leadership.borrow_and_update().is_leader {
            let (_, node) = cluster.leader().await;
            drop(node.transfer_leader(to).await);
            let led = leadership.wait_for(|now| now.is_leader);
            drop(tokio::time::timeout(TIMEOUT / 10, led).await);
        }
    };
    tokio::time::timeout(TIMEOUT, handed_over).await.unwrap();
    println!("leadership moved after {:?}", clock.elapsed());
    cluster.node(leader).propose("after").await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_resume_after_a_transfer_to_a_lost_voter() {
    let mut cluster = Cluster::start(3).await;
    let (leader, node) = cluster.leader().await;
    let lost = leader % 3 + 1;
    cluster.kill(lost).await;
    node.transfer_leader(lost).await.unwrap();
    propose_until_applied(&node, "after").await;
    cluster.shutdown().await;
}

/// Removing the leader transfers its leadership, and the new leader gets the request at once,
/// before it has committed an entry of its own term.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_accepts_a_membership_change_at_once() {
    let cluster = Cluster::start(3).await;
    let mut changes = 0;
    let change_after_each_transfer = async {
        while changes < 10 {
            let (leader, node) = cluster.leader().await;
            let successor = cluster.node(leader % 3 + 1);
            let mut leadership = successor.watch_leadership();
            // A transfer can fail on a busy host, and is then repeated.
            drop(node.transfer_leader(successor.node_id()).await);
            let led = leadership.wait_for(|now| now.is_leader);
            if tokio::time::timeout(TIMEOUT / 10, led).await.is_err() {
                continue;
            }
            match successor.change_membership([1, 2, 3].into()).await {
                Ok(()) => changes += 1,
                Err(MembershipError::NotLeader { .. }) => {}
                Err(error) => panic!("change {changes}: {error}"),
            }
        }
    };
    let changed = tokio::time::timeout(TIMEOUT, change_after_each_transfer);
    changed.await.unwrap();
    cluster.shutdown().await;
}

/// A leader that stops gracefully transfers its leadership, so that a rolling restart does not
/// cause an election each time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_stops_in_order_hands_over_first() {
    let mut cluster = Cluster::start(3).await;
    let (leader, node) = cluster.leader().await;
    node.propose("before").await.unwrap();
    let mut handed_over = node.watch_leadership();
    drop(node);
    let clock = started();
    cluster.stop(leader).await;
    let after = handed_over.borrow_and_update().clone();
    assert!(!after.is_leader, "{after:?}");
    let successor = cluster.any();
    let mut leadership = successor.watch_leadership();
    let elected =
        leadership.wait_for(|now| now.leader.as_ref().is_some_and(|(id, _)| *id != leader));
    tokio::time::timeout(TIMEOUT, elected)
        .await
        .unwrap()
        .unwrap();
    propose_until_applied(successor, "after").await;
    println!("stop and next command took {:?}", clock.elapsed());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_of_another_cluster_are_rejected() {
    let cluster = Cluster::start(3).await;
    let dir = tempfile::tempdir().unwrap();
    let options = Options::new(9, "other", dir.path(), cluster.members());
    let foreign = Consensus::start(options, Journal::default()).await.unwrap();
    let mut members = cluster.members();
    members.insert(9, "127.0.0.1:1".to_owned());
    // The existing nodes reject the foreign node's status requests, so it sees them as silent and
    // forms no cluster.
    let error = foreign.initialize(&members).await.unwrap_err();
    assert!(matches!(error, MembershipError::Silent { .. }), "{error}");
    foreign.propose("hello").await.unwrap_err();
    // Check only that the cluster still works. Comparing terms would not show whether the foreign
    // node disturbed it, because a busy host may cause an election at any time.
    propose_until_applied(cluster.any(), "ours").await;
    for (_, node) in cluster.nodes() {
        node.read_index().await.unwrap();
        let mut commands = node.read(Journal::commands);
        commands.dedup();
        assert_eq!(commands, ["ours"]);
    }
    assert_eq!(foreign.read(Journal::len), 0);
    foreign.shutdown().await;
    cluster.shutdown().await;
}

/// A node that lost its disk must not vote. It may have acknowledged commands that it no longer
/// has, and with an empty log it could elect a node that lacks them too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_disk_takes_no_part_and_says_what_to_do() {
    let mut cluster = Cluster::start(3).await;
    let (leader, node) = cluster.leader().await;
    let lost = (1..=3).find(|id| *id != leader).unwrap();
    node.propose("kept").await.unwrap();
    cluster.kill(lost).await;
    cluster.lose_disk(lost);
    cluster.restart(lost).await;
    let mut fatal = cluster.node(lost).watch_fatal();
    let reason = tokio::time::timeout(TIMEOUT, fatal.wait_for(Option::is_some));
    let reason = reason.await.unwrap().unwrap().clone().unwrap();
    let advice = format!("controller {lost} has lost its data");
    assert!(reason.starts_with(&advice), "{reason}");
    assert!(reason.contains("hearth controllers remove"), "{reason}");
    assert_eq!(cluster.node(lost).read(Journal::len), 0);
    // The other two nodes continue to commit commands.
    propose_until_applied(&node, "after").await;
    assert!(node.watch_fatal().borrow().is_none());
    // Once the leader is killed, only one of the three nodes is running with its log, so no leader
    // can be elected.
    drop(node);
    cluster.kill(leader).await;
    let other = (1..=3).find(|id| ![leader, lost].contains(id)).unwrap();
    let alone = cluster.node(other).clone();
    alone.propose("lost?").await.unwrap_err();
    // The node is added again under another id.
    cluster.restart(leader).await;
    cluster.kill(lost).await;
    let address = cluster.spawn(4).await;
    propose_until_applied(&alone, "back").await;
    let (_, node) = cluster.leader().await;
    node.remove(lost).await.unwrap();
    node.add_learner(4, &address).await.unwrap();
    let voters = node.members().voters.keys().copied().chain([4]).collect();
    node.change_membership(voters).await.unwrap();
    let joined = cluster.node(4);
    joined.read_index().await.unwrap();
    assert_eq!(joined.read(Journal::commands)[0], "kept");
    cluster.shutdown().await;
}

#[derive(Debug)]
struct PanickingMachine;

impl Machine for PanickingMachine {
    fn apply(&mut self, _index: u64, _command: &[u8]) -> Vec<u8> {
        panic!("a machine must not panic; this one does")
    }
    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }
    fn thaw(_bytes: &[u8]) -> Result<StateInstaller<Self>, RestoreError> {
        Ok(Box::new(|_: &mut Self| ()))
    }
}

/// A panic in the state machine stops only the Raft core, not the process. So it must be reported
/// as a fatal error, on which the process can exit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_in_the_machine_is_fatal() {
    let dir = tempfile::tempdir().unwrap();
    let members = BTreeMap::from([(1, "127.0.0.1:1".to_owned())]);
    let options = Options::new(1, "broken", dir.path(), members.clone());
    let node = Consensus::start(options, PanickingMachine).await.unwrap();
    node.initialize(&members).await.unwrap();
    let mut fatal = node.watch_fatal();
    node.propose("boom").await.unwrap_err();
    let reason = tokio::time::timeout(TIMEOUT, fatal.wait_for(Option::is_some)).await;
    println!("{:?}", *reason.unwrap().unwrap());
    node.shutdown().await;
}

/// The test state machine as a newer release would have it, with a command level that is higher by
/// one.
#[derive(Debug, Default)]
struct NewerJournal(Journal);

impl Machine for NewerJournal {
    const LEVEL: u32 = 1;

    fn proven_level(&self) -> u32 {
        u32::from(self.0.applied() > 0)
    }
    fn apply(&mut self, index: u64, command: &[u8]) -> Vec<u8> {
        self.0.apply(index, command)
    }
    fn snapshot(&self) -> Vec<u8> {
        self.0.snapshot()
    }
    fn thaw(bytes: &[u8]) -> Result<StateInstaller<Self>, RestoreError> {
        let mut journal = Journal::thaw(bytes)?;
        Ok(Box::new(move |later: &mut Self| journal(&mut later.0)))
    }
}

/// Starts a node with the given state machine and serves its peer service. Returns the node and its
/// address.
async fn reachable<M: Machine>(id: u64, dir: &Path, machine: M) -> (Consensus<M>, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let peers = BTreeMap::from([(id, address.clone())]);
    let options = Options::new(id, "mixed", dir, peers);
    let node = Consensus::start(options, machine).await.unwrap();
    let router = Server::builder().add_service(node.peer_service());
    let incoming = TcpListenerStream::new(listener);
    tokio::spawn(async move { router.serve_with_incoming(incoming).await.unwrap() });
    (node, address)
}

/// The cluster's command level is the lowest among its members, and commands above it are not
/// proposed. Once a command of a higher level has been proposed, a node of an older release cannot
/// be added.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_level_is_that_of_the_earliest_release_among_the_members() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (later, address) = reachable(1, dirs[0].path(), NewerJournal::default()).await;
    let (earlier, other) = reachable(2, dirs[1].path(), Journal::default()).await;
    let members = BTreeMap::from([(1, address)]);
    later.initialize(&members).await.unwrap();
    until("a leader", || later.leadership().is_leader).await;
    until("its own level", || later.level() == 1).await;

    later.add_learner(2, &other).await.unwrap();
    until("the earlier level", || later.level() == 0).await;
    later.remove(2).await.unwrap();
    until("its own level again", || later.level() == 1).await;

    later.propose("new").await.unwrap();
    let rejected = later.add_learner(2, &other).await.unwrap_err().to_string();
    assert!(rejected.contains("upgrade it first"), "{rejected}");
    earlier.shutdown().await;
    later.shutdown().await;
}
