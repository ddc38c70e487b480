//! Tests of queues whose operations share batches (ADR 82).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{join, join_all};
use hearth_controller::raft::storage::{Files, LogEngine, MachineStorage, StateEngine, Storage};
use hearth_core::error::ErrorCode;
use hearth_core::store::{JsonBody, Key};
use hearth_kit::messages::{
    LeaseRequest, LeaseSource, MessageChange, MessageOptions, MessageStep, Messages as _,
    OutgoingMessage, QueueLease, Target,
};
use hearth_routing::MessageLog;
use parking_lot::Mutex;

use crate::event_log::{GatewayLogs, WAIT, with_controller, with_controller_on};

fn queue() -> Target {
    Target {
        account: "123456789012".parse().unwrap(),
        key: Key::new("sqs/queue", "q"),
    }
}

/// An id of the form `group/n` puts the message into that FIFO group.
fn message(id: &str, bytes: usize) -> (OutgoingMessage, MessageOptions) {
    let message = OutgoingMessage {
        id: id.to_owned(),
        target: queue(),
        details: JsonBody::from_value(&()).unwrap(),
        payload: vec![b'x'; bytes].into(),
        delay: Duration::ZERO,
    };
    let options = MessageOptions {
        keep: Duration::from_hours(1),
        group: id.split_once('/').map(|(group, _)| group.to_owned()),
        unique: None,
    };
    (message, options)
}

async fn send(log: &MessageLog, id: &str, bytes: usize) -> hearth_core::Result<u64> {
    let (message, options) = message(id, bytes);
    Ok(log.send(message, options).await?.number)
}

async fn receive(log: &MessageLog, count: u32, wait: Duration) -> Vec<QueueLease> {
    let request = LeaseRequest {
        from: LeaseSource::Target(queue()),
        count,
        lease: Duration::from_hours(1),
        wait,
    };
    log.lease(request).await.unwrap()
}

async fn delete(log: &MessageLog, leased: &[QueueLease]) {
    let changes = Vec::from_iter(leased.iter().map(|one| MessageChange {
        lease: one.message.lease_id(),
        step: MessageStep::Delete { in_time: true },
    }));
    assert!(!log.change(0, &changes).await.unwrap().contains(&false));
}

fn ids(leased: &[QueueLease]) -> Vec<&str> {
    leased.iter().map(|one| one.message.id.as_str()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_send_of_a_batch_has_its_own_result() {
    with_controller(async |GatewayLogs { one, .. }| {
        let first = send(&one.log, "first", 1).await.unwrap();
        let names = Vec::from_iter((0..600).map(|n| n.to_string()));
        let sends = join_all(names.iter().map(|id| send(&one.log, id, 10)));
        let odd = [("first", 1), ("first", 2), ("", 1), ("huge", 2 << 20)];
        let odd = join_all(odd.map(|(id, bytes)| send(&one.log, id, bytes)));
        let (odd, numbers) = join(odd, sends).await;

        let odd = Vec::from_iter(odd.into_iter().map(|one| one.map_err(|error| error.code)));
        let rejections = [
            ErrorCode::AlreadyExists,
            ErrorCode::Internal,
            ErrorCode::InvalidParameterValue,
        ];
        assert_eq!((odd[0], &odd[1..]), (Ok(first), &rejections.map(Err)[..]));
        let numbers = BTreeSet::from_iter(numbers.into_iter().map(Result::unwrap));
        assert_eq!(numbers.len(), names.len());
        assert!(numbers.first() > Some(&first));
        assert_eq!(
            one.log.count(&queue()).await.unwrap().visible,
            names.len() + 1
        );
        one.log.purge(&queue()).await.unwrap();
        assert_eq!(one.log.count(&queue()).await.unwrap().visible, 0);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_too_large_for_one_batch_keep_their_order() {
    with_controller(async |GatewayLogs { one, other }| {
        let sizes = [900_000, 1, 900_000, 300_000, 1, 900_000];
        let names = Vec::from_iter((0..sizes.len()).map(|n| format!("g/{n}")));
        let messages = names
            .iter()
            .zip(sizes)
            .map(|(id, bytes)| message(id, bytes));
        let results = one.log.send_all(messages.collect()).await;
        let stored = results.into_iter().map(|result| result.unwrap().id);
        assert_eq!(Vec::from_iter(stored), names);

        let leased = receive(&other.log, 10, Duration::ZERO).await;
        assert_eq!(ids(&leased), names);
        assert!(leased.iter().map(|one| one.payload.len()).eq(sizes));
        assert!(leased.iter().all(|one| one.message.progress.attempts == 1));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_details_of_messages_count_for_the_size_of_a_batch() {
    with_controller(async |GatewayLogs { one, .. }| {
        let messages = (0..10).map(|n| {
            let (mut message, options) = message(&n.to_string(), 1);
            message.details = JsonBody::from_value(&"x".repeat(200_000)).unwrap();
            (message, options)
        });
        for result in one.log.send_all(messages.collect()).await {
            result.unwrap();
        }
        assert_eq!(one.log.count(&queue()).await.unwrap().visible, 10);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_releases_the_messages_of_a_consumer_that_has_left() {
    with_controller(async |GatewayLogs { one, other }| {
        send(&one.log, "only", 1).await.unwrap();
        let mut receiving = Box::pin(receive(&one.log, 1, Duration::ZERO));
        assert!((&mut receiving).now_or_never().is_none());
        let is_leased = async { while other.log.count(&queue()).await.unwrap().leased == 0 {} };
        tokio::time::timeout(WAIT, is_leased).await.unwrap();
        drop(receiving);

        let leased = receive(&other.log, 1, WAIT).await;
        assert_eq!(ids(&leased), ["only"]);
        assert_eq!(leased[0].message.progress.attempts, 1);
    })
    .await;
}

/// Consumers with different counts and waits use both batches and calls of their own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumers_that_delete_and_receive_in_one_step_keep_the_order_of_groups() {
    const EACH: usize = 60;
    with_controller(async |GatewayLogs { one, other }| {
        let seen = Mutex::new(BTreeMap::from(["a", "b", "c"].map(|group| (group, 0))));
        let groups = Vec::from_iter(seen.lock().keys().copied());
        let produce = async |group| {
            for n in 0..EACH {
                send(&one.log, &format!("{group}/{n}"), 1).await.unwrap();
            }
        };
        let consume = async |n: u32| {
            let log = if n.is_multiple_of(2) {
                &one.log
            } else {
                &other.log
            };
            let (mut held, wait) = (Vec::new(), Duration::from_millis(u64::from(n / 2) * 20));
            while !held.is_empty() || seen.lock().values().any(|next| *next < EACH) {
                ((), held) = join(delete(log, &held), receive(log, n + 1, wait)).await;
                for (group, n) in ids(&held).iter().filter_map(|id| id.split_once('/')) {
                    let mut seen = seen.lock();
                    let next = seen.get_mut(group).unwrap();
                    assert_eq!(n, next.to_string(), "in the group {group}");
                    *next += 1;
                }
            }
        };
        let producers = join_all(groups.into_iter().map(&produce));
        let all = join(producers, join_all((0..6).map(&consume)));
        tokio::time::timeout(WAIT, all).await.unwrap();
    })
    .await;
}

/// A disk whose log takes this long for each sync.
#[derive(Debug, Default)]
struct SlowStorage(Mutex<Duration>);

impl Storage for SlowStorage {
    fn open_log(&self, dir: &Path) -> io::Result<Arc<dyn LogEngine>> {
        MachineStorage.open_log(dir)
    }

    fn open_state(&self, dir: &Path) -> io::Result<Arc<dyn StateEngine>> {
        MachineStorage.open_state(dir)
    }

    fn remove_state(&self, dir: &Path) -> io::Result<()> {
        MachineStorage.remove_state(dir)
    }

    fn files(&self) -> Arc<dyn Files> {
        MachineStorage.files()
    }

    fn simulated_sync(&self) -> Option<Duration> {
        Some(*self.0.lock())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_leader_is_not_replaced_by_itself_under_another_name() {
    let storage = Arc::new(SlowStorage::default());
    let hosts = ["127.0.0.1", "localhost"];
    with_controller_on(
        storage.clone(),
        &hosts,
        async |GatewayLogs { one, .. }| {
            *storage.0.lock() = Duration::from_millis(600);
            send(&one.log, "slow", 1).await.unwrap();
            *storage.0.lock() = Duration::ZERO;
            assert_eq!(one.log.count(&queue()).await.unwrap().visible, 1);
        },
    )
    .await;
}
