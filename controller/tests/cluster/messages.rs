//! Tests of the message log on several controllers.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};

use futures::future::join_all;
use hearth_core::ids::UnixMs;
use hearth_core::messages::{Message, MessageChange, MessageOutcome, MessagePhase, MessageStep};
use hearth_node::grpc::ClusterChannel;
use hearth_proto::internal::v1 as pb;
use pb::message_log_client::MessageLogClient;
use tonic::{Code, Status};

use crate::harness::{Cluster, until};

const KIND: &str = "test/queue";

fn target(name: &str) -> pb::MessageTarget {
    pb::MessageTarget {
        account: "123456789012".to_owned(),
        kind: KIND.to_owned(),
        name: name.to_owned(),
    }
}

pub(crate) fn message(id: &str, name: &str, payload: &str) -> pb::AppendMessageRequest {
    pb::AppendMessageRequest {
        id: id.to_owned(),
        target: Some(target(name)),
        details: "{}".into(),
        payload: payload.to_owned().into(),
        ..Default::default()
    }
}

/// Appends a message, retrying until a leader has accepted it.
pub(crate) async fn append(cluster: &Cluster, at: u64, id: &str, payload: &str) {
    append_to(cluster, at, message(id, "f", payload)).await;
}

async fn append_to(cluster: &Cluster, at: u64, request: pb::AppendMessageRequest) {
    let what = format!("{} is taken", request.id);
    until(&what, async || {
        let mut client = MessageLogClient::new(cluster.channel(at));
        client.append(request.clone()).await.ok()
    })
    .await;
}

fn lease_request(group: u32, count: u32) -> pb::LeaseMessagesRequest {
    pb::LeaseMessagesRequest {
        group,
        holder: 201,
        kind: KIND.to_owned(),
        count,
        lease_ms: 60_000,
        wait_ms: 50,
        ..Default::default()
    }
}

/// Returns due messages of the first group, from the controller that leads it. The list is empty if
/// none is due at once.
async fn lease(cluster: &Cluster, at: u64, count: u32) -> Result<Vec<(Message, String)>, Status> {
    retry_until_leader(async || lease_by(cluster, at, lease_request(0, count)).await).await
}

async fn lease_by(
    cluster: &Cluster,
    at: u64,
    request: pb::LeaseMessagesRequest,
) -> Result<Vec<(Message, String)>, Status> {
    lease_through(cluster.channel(at), request).await
}

async fn lease_through(
    channel: ClusterChannel,
    request: pb::LeaseMessagesRequest,
) -> Result<Vec<(Message, String)>, Status> {
    let mut client = MessageLogClient::new(channel);
    let mut stream = client.lease(request).await?.into_inner();
    let mut leased = Vec::new();
    while let Some(one) = stream.message().await? {
        let message = serde_json::from_slice(&one.message).unwrap();
        leased.push((message, String::from_utf8(one.payload.to_vec()).unwrap()));
    }
    Ok(leased)
}

/// Retries a request until it reaches a leader, as a gateway does, and returns the response. Any
/// request may need this, because each Raft group has its own elections.
async fn retry_until_leader<T>(request: impl AsyncFn() -> Result<T, Status>) -> Result<T, Status> {
    until("the groups have leaders", async || match request().await {
        Err(status) if status.code() == Code::Unavailable => None,
        response => Some(response),
    })
    .await
}

fn change_request(message: &Message, step: MessageStep) -> pb::ChangeMessagesRequest {
    let lease = message.lease_id();
    let change = MessageChange { lease, step };
    pb::ChangeMessagesRequest {
        group: 0,
        changes: vec![serde_json::to_vec(&change).unwrap().into()],
    }
}

async fn change(
    cluster: &Cluster,
    at: u64,
    message: &Message,
    step: MessageStep,
) -> Result<bool, Status> {
    let request = change_request(message, step);
    let reply = retry_until_leader(async || {
        let mut client = MessageLogClient::new(cluster.channel(at));
        client.change(request.clone()).await
    });
    Ok(reply.await?.into_inner().applied[0])
}

/// Waits until a message can be leased, and returns it.
async fn leased(cluster: &Cluster, at: u64) -> Message {
    until("a message is leased", async || {
        lease(cluster, at, 1).await.ok()?.pop()
    })
    .await
    .0
}

async fn settle(cluster: &Cluster, at: u64, message: &Message) -> bool {
    let step = MessageStep::End {
        end: MessageOutcome::Dropped,
        failed: false,
        counts: true,
    };
    change(cluster, at, message, step).await.unwrap()
}

async fn find(cluster: &Cluster, at: u64, id: &str) -> Option<Message> {
    let request = pb::FindMessageRequest { id: id.to_owned() };
    let reply = until("the groups have leaders", async || {
        let mut client = MessageLogClient::new(cluster.channel(at));
        client.find(request.clone()).await.ok()
    });
    let reply = reply.await.into_inner();
    Some(serde_json::from_slice(&reply.message?).unwrap())
}

fn one_group(options: &mut hearth_controller::Options) {
    options.messages.groups = 1;
}

/// Leases the due messages of all groups, until there are at least `count`. One round may not be
/// enough, because a new leader responds before it has applied its predecessor's last entries.
async fn lease_all(cluster: &Cluster, at: u64, count: usize) -> Vec<(Message, String)> {
    let leased = RefCell::new(Vec::new());
    until("all messages are leased", async || {
        for group in 0..4 {
            let some = lease_by(cluster, at, lease_request(group, 64)).await.ok()?;
            leased.borrow_mut().extend(some);
        }
        (leased.borrow().len() >= count).then_some(())
    })
    .await;
    leased.into_inner()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_accepted_message_outlives_a_leader_and_is_leased_once() {
    let mut cluster = Cluster::start_with(3, |options| options.messages.groups = 4).await;
    let send = async |from: u64| {
        for n in from..from + 20 {
            let request = message(&format!("r{n}"), &format!("q{n}"), &format!("payload {n}"));
            append_to(&cluster, 1 + n % 3, request).await;
        }
    };
    send(0).await;
    // A duplicate message is stored once.
    append_to(&cluster, 2, message("r0", "q0", "payload 0")).await;
    let first = lease_all(&cluster, 1, 20).await;
    assert_eq!(first.len(), 20);
    send(20).await;

    let leaders = until("the leaders of all groups", async || {
        let leaders = cluster.nodes[&1].controller().message_leaders();
        leaders.into_iter().collect::<Option<Vec<u64>>>()
    })
    .await;
    let leader = leaders[0];
    cluster.kill(leader);
    let at = [1, 2, 3].into_iter().find(|id| *id != leader).unwrap();
    let second = lease_all(&cluster, at, 20).await;
    let leased = first.iter().chain(&second);
    let ids: BTreeSet<&str> = leased.clone().map(|(one, _)| one.id.as_str()).collect();
    assert_eq!((ids.len(), second.len()), (40, 20), "each once");
    for (message, payload) in leased {
        assert_eq!(*payload, format!("payload {}", &message.id[1..]));
        assert_eq!(message.progress.attempts, 1);
    }
    cluster.start_node(leader, true).await;
    assert!(find(&cluster, leader, "r39").await.is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_settled_message_is_known_and_its_lease_is_over() {
    let cluster = Cluster::start_with(3, one_group).await;
    append(&cluster, 1, "r", "payload").await;
    let message = leased(&cluster, 2).await;
    assert!(settle(&cluster, 3, &message).await);
    assert!(!settle(&cluster, 1, &message).await, "its lease is over");
    let found = find(&cluster, 2, "r").await.unwrap();
    assert!(matches!(found.phase, MessagePhase::Settled { .. }));
}

/// The metadata leader forms the message log's groups, even if it is not the controller that formed
/// the cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_are_formed_without_the_first_controller() {
    let mut cluster = Cluster::start(3).await;
    cluster.kill(1);
    // Delete the groups' data on the other controllers, as if the first one had been killed before
    // it formed them.
    for id in [2, 3] {
        cluster.stop(id).await;
        cluster.delete_groups(id);
    }
    for id in [2, 3] {
        cluster.start_node(id, true).await;
    }
    append(&cluster, 2, "r", "payload").await;
    assert!(find(&cluster, 3, "r").await.is_some());
}

/// The number of groups must not change for an existing log, because messages would then be looked
/// up in the wrong group.
#[test]
fn the_number_of_groups_stays() {
    let dir = tempfile::tempdir().unwrap();
    // Each run has its own runtime, so that dropping the runtime closes the data directory.
    let run = |groups| {
        let mut options = hearth_controller::Options {
            cluster_id: "c".into(),
            listen: "127.0.0.1:0".into(),
            admin_listen: "127.0.0.1:0".into(),
            data_dir: dir.path().join("data"),
            peers: [(1, "127.0.0.1:1".to_owned())].into(),
            ..hearth_controller::Options::default()
        };
        options.messages.groups = groups;
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let node_env = hearth_controller::NodeEnv::system();
            let controller = hearth_controller::start(options, node_env).await?;
            controller.shutdown().await.unwrap();
            Ok::<(), hearth_controller::StartError>(())
        })
    };
    run(2).unwrap();
    run(0).unwrap();
    for groups in [1, 3] {
        let error = format!("{:?}", run(groups).unwrap_err());
        assert!(error.contains("c with 2 message groups"), "{error}");
    }
}

/// The cluster has four groups, and the new controller has no setting that says so.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_that_joins_adopts_the_number_of_groups() {
    let mut cluster = Cluster::start_with(3, |options| {
        options.messages.groups = if options.node_id <= 3 { 4 } else { 0 };
    })
    .await;
    append(&cluster, 1, "r", "payload").await;
    cluster.start_node(4, false).await;
    let mut client = MessageLogClient::new(cluster.channel(4));
    let unformed = client.groups(pb::MessageGroupsRequest {}).await;
    assert_eq!(unformed.unwrap_err().code(), Code::Unavailable);
    let reason = tokio::select! {
        reason = cluster.nodes[&4].controller().fatal() => reason,
        _ = cluster.add(1, 4) => panic!("a controller with one group was added"),
    };
    assert!(reason.contains("4 message groups"), "{reason}");
    // The second start must keep the data of the first.
    for _ in 0..2 {
        cluster.stop(4).await;
        cluster.start_node(4, false).await;
        until("it votes in all groups", async || {
            let voters = cluster.nodes[&4].controller().message_voters();
            (voters == [[1, 2, 3, 4]; 4]).then_some(())
        })
        .await;
        assert!(find(&cluster, 4, "r").await.is_some());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_has_one_group_with_the_leader_of_the_metadata() {
    let mut cluster = Cluster::start(3).await;
    append(&cluster, 1, "r", "payload").await;
    let first = cluster.leader().await;
    cluster.kill(first);
    until("both groups have one leader", async || {
        let leader = cluster.leader().await;
        let leaders = cluster.nodes[&leader].controller().message_leaders();
        (leaders == [Some(leader)]).then_some(())
    })
    .await;
}

const HOUR_MS: i64 = 3_600_000;

/// Drains the leader of the first group until another controller leads it.
async fn transfer_leadership(cluster: &Cluster) {
    let leader = || cluster.nodes[&1].controller().message_leaders()[0];
    let id = until("the group has a leader", async || leader()).await;
    let drain = async |undo| {
        let role = "controller".to_owned();
        let request = pb::DrainRequest { role, id, undo };
        until("the drain is changed", async || {
            cluster.admin(1).drain(request.clone()).await.ok()
        })
        .await;
    };
    drain(false).await;
    until("another leader", async || leader().filter(|new| *new != id)).await;
    drain(true).await;
}

pub(crate) fn queue_request(queue: &str) -> pb::LeaseMessagesRequest {
    pb::LeaseMessagesRequest {
        only: Some(target(queue)),
        lease_ms: u32::try_from(HOUR_MS).unwrap(),
        ..lease_request(0, 1)
    }
}

/// Receives the only message of a queue and returns it, again and again. Panics if the message
/// gets a lease that this consumer does not receive.
async fn consume(channel: ClusterChannel, queue: String, is_done: &AtomicBool) {
    for attempts in 1.. {
        let (message, _) = until("the queue's message is visible", async || {
            let leased = lease_through(channel.clone(), queue_request(&queue)).await;
            leased.ok()?.pop()
        })
        .await;
        assert_eq!(message.progress.attempts, attempts);
        if is_done.load(Relaxed) {
            return;
        }
        let step = MessageStep::Return {
            due: UnixMs(0),
            counts: true,
            reason: None,
        };
        let request = change_request(&message, step);
        until("the message is returned", async || {
            let mut client = MessageLogClient::new(channel.clone());
            client.change(request.clone()).await.ok()
        })
        .await;
    }
}

/// Runs `operations` on three controllers, each of which has two consumers.
async fn beside_consumers(operations: impl AsyncFnOnce(&mut Cluster)) {
    let mut cluster = Cluster::start_with(3, one_group).await;
    let is_done = AtomicBool::new(false);
    let mut consumers = Vec::new();
    for number in 0..6 {
        let (at, queue) = (1 + number % 3, format!("q{number}"));
        append_to(&cluster, at, message(&queue, &queue, "")).await;
        consumers.push(consume(cluster.channel(at), queue, &is_done));
    }
    tokio::join!(join_all(consumers), async {
        operations(&mut cluster).await;
        is_done.store(true, Relaxed);
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumers_get_every_lease_while_the_leadership_is_transferred() {
    beside_consumers(async |cluster| {
        for _ in 0..8 {
            transfer_leadership(cluster).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumers_get_every_lease_while_the_controllers_restart() {
    beside_consumers(async |cluster| {
        for id in [1, 2, 3, 1, 2, 3] {
            cluster.stop(id).await;
            cluster.start_node(id, true).await;
            assert!(find(cluster, id, "q0").await.is_some());
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_that_is_committed_after_its_consumer_has_left_is_released() {
    let mut cluster = Cluster::start_with(3, one_group).await;
    append(&cluster, 1, "r", "payload").await;
    let empty = retry_until_leader(async || lease_by(&cluster, 1, queue_request("empty")).await);
    assert_eq!(empty.await.unwrap(), []);
    let leader = || cluster.nodes[&1].controller().message_leaders()[0];
    let leader = until("the group has a leader", async || leader()).await;
    let followers = Vec::from_iter((1..=3).filter(|id| *id != leader));
    for id in &followers {
        cluster.stop(*id).await;
    }
    let failed = lease_by(&cluster, leader, queue_request("f")).await;
    assert_eq!(failed.unwrap_err().code(), Code::Unavailable);
    // With one follower, only the node that has the lease in its log can lead.
    cluster.start_node(followers[0], true).await;
    assert_eq!(leased(&cluster, leader).await.progress.attempts, 1);
}

/// Consumers keep working while all controllers are down. They must be able to renew their expired
/// leases for a while after the message log is back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_that_ended_while_the_log_was_away_can_be_renewed() {
    let mut cluster = Cluster::start_with(1, one_group).await;
    append(&cluster, 1, "r", "payload").await;
    let message = leased(&cluster, 1).await;
    cluster.restart_with_skew(1, HOUR_MS).await;
    assert!(find(&cluster, 1, "r").await.is_some());
    let again = until("a leader", async || lease(&cluster, 1, 1).await.ok()).await;
    assert_eq!(again, [], "it may still run");
    let until = UnixMs(u64::MAX);
    let is_held = change(&cluster, 1, &message, MessageStep::Hold { until }).await;
    assert!(is_held.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_that_joins_has_the_messages_too() {
    let mut cluster = Cluster::start_with(1, one_group).await;
    append(&cluster, 1, "r", "before").await;
    cluster.start_node(2, false).await;
    cluster.add(1, 2).await;
    assert_eq!(cluster.nodes[&1].controller().message_voters(), [[1, 2]]);
    assert!(find(&cluster, 2, "r").await.is_some());
    let leased = until("its payload is there", async || {
        lease(&cluster, 2, 1).await.ok()
    })
    .await;
    assert_eq!(leased[0].1, "before");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_that_joins_after_a_purge_of_the_log_gets_a_stream() {
    let mut cluster = Cluster::start_with(1, |options| {
        options.messages.groups = 1;
        options.messages.bytes.0 = 8 << 20;
    })
    .await;
    // Each round is larger than the distance between two snapshots. The second one allows a purge.
    let payload = "x".repeat(750_000);
    for round in 0..2 {
        for n in 0..3 {
            append(&cluster, 1, &format!("r{round}{n}"), &payload).await;
        }
        let has_snapshot = || cluster.nodes[&1].controller().has_message_snapshots();
        until("a snapshot", async || has_snapshot().then_some(())).await;
    }
    let has_purged = || cluster.nodes[&1].controller().has_purged_message_logs();
    until("a purge", async || has_purged().then_some(())).await;
    cluster.start_node(2, false).await;
    cluster.add(1, 2).await;
    assert!(find(&cluster, 2, "r00").await.is_some());
    let state = cluster.dirs[&2]
        .path()
        .join("data/messages/0/state/current");
    assert!(state.exists(), "it has received a database");
    cluster.stop(2).await;
    cluster.start_node(2, false).await;
    assert!(find(&cluster, 2, "r12").await.is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_log_says_so_and_takes_messages_again_when_there_is_room() {
    let cluster = Cluster::start_with(1, |options| {
        options.messages.per_target = 2;
        options.messages.groups = 1;
    })
    .await;
    append(&cluster, 1, "first", "1").await;
    let tried = AtomicU32::new(0);
    let rejected = async || {
        let id = format!("r{}", tried.fetch_add(1, Relaxed));
        let mut client = MessageLogClient::new(cluster.channel(1));
        let request = message(&id, "f", "");
        let response = client.append(request).await;
        response.err().map(|status| status.code())
    };
    assert_eq!(rejected().await, None);
    assert_eq!(rejected().await, Some(Code::ResourceExhausted));
    loop {
        let leased = lease(&cluster, 1, 64).await.unwrap();
        if leased.is_empty() {
            break;
        }
        for (message, _) in &leased {
            assert!(settle(&cluster, 1, message).await);
        }
    }
    assert_eq!(rejected().await, None);
}

/// Consumers long-poll the leader for many seconds. The leader's shutdown must not wait for them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_ends_though_a_consumer_waits_there() {
    let mut cluster = Cluster::start_with(1, one_group).await;
    until("the message log is there", async || {
        lease(&cluster, 1, 1).await.ok()
    })
    .await;
    let mut client = MessageLogClient::new(cluster.channel(1));
    let request = pb::LeaseMessagesRequest {
        wait_ms: 20_000,
        ..lease_request(0, 1)
    };
    let waiting = tokio::spawn(async move { client.lease(request).await });
    // This second request waits for 50 ms, by which time the long-polling request has reached the
    // controller.
    lease(&cluster, 1, 1).await.unwrap();
    cluster.stop(1).await;
    // The waiting consumer must get an error and not an empty batch, after which it would ask the
    // stopping controller again at once.
    let rejected = waiting.await.unwrap().unwrap_err();
    assert_eq!(rejected.code(), Code::Unavailable);
}

#[tokio::test]
async fn messages_that_a_consumer_skips_stay_in_the_log() {
    let cluster = Cluster::start_with(1, one_group).await;
    append(&cluster, 1, "r", "payload").await;
    let without = async |name: &str| {
        let request = pb::LeaseMessagesRequest {
            skip: vec![target(name)],
            ..lease_request(0, 9)
        };
        retry_until_leader(async || lease_by(&cluster, 1, request.clone()).await).await
    };
    assert_eq!(without("f").await.unwrap(), []);
    assert_eq!(without("g").await.unwrap().len(), 1);
    let unreadable = without("").await.unwrap_err();
    assert_eq!(unreadable.code(), Code::InvalidArgument);
}
