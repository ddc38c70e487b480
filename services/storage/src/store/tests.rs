//! The store's own promises. The tests of the services cover its statements.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::future::join_all;
use hearth_node::NodeEnv;
use tokio_util::sync::CancellationToken;

use super::testing::{TestDatabase, on_both_engines};
use super::usage::{self, Resource};
use super::{Lock, Store, StoreError, StoreIdentity, Transaction, params};

fn read_counter(tx: &Transaction<'_>) -> Result<i64, StoreError> {
    let row = tx.first("SELECT due FROM schedule WHERE job = 'counter'", params![])?;
    Ok(row.map_or(0, |(count,)| count))
}

fn increment(tx: &Transaction<'_>) -> Result<(), StoreError> {
    tx.lock([Lock::shared("counter"), Lock::exclusive("counter")]);
    let sql =
        "INSERT INTO schedule VALUES ('counter', $1) ON CONFLICT (job) DO UPDATE SET due = $1";
    tx.execute(sql, params![read_counter(tx)? + 1])
}

on_both_engines!(writes_and_their_usage_commit_together_or_not_at_all);

async fn writes_and_their_usage_commit_together_or_not_at_all(database: &TestDatabase) {
    let first = database.open(&NodeEnv::system()).await;
    let stores = [database.second(&first).await, first];
    let resource = || Resource {
        name: "test/r".to_owned(),
        owner: "red".to_owned(),
    };
    let write = async |number: usize| {
        let written = stores[number % 2].write("red", move |tx| {
            increment(tx)?;
            tx.count(&resource(), 1, 10);
            match number % 4 {
                0 => tx.execute("INSERT INTO schedule VALUES ('counter', 0)", params![]),
                1 => Err(StoreError::Full),
                _ => Ok(()),
            }
        });
        assert_eq!(written.await.is_ok(), number % 4 > 1);
    };
    tokio::join!(join_all((0..40).map(write)), stores[0].compact())
        .1
        .unwrap();
    assert_eq!(stores[0].read("red", read_counter).await, Ok(20));
    stores[1].refresh_usage().await.unwrap();
    assert_eq!(stores[1].space().usage(), [("red".to_owned(), 200)].into());
    stores[0]
        .write("red", move |tx| tx.uncount(&resource()))
        .await
        .unwrap();
    let is_shared = database.options().is_some();
    stores[0]
        .write("red", move |tx| usage::compact(tx, is_shared))
        .await
        .unwrap();
    let rows = stores[1].read("red", |tx| {
        tx.first("SELECT count(*) FROM usage", params![])
    });
    assert_eq!(rows.await, Ok(Some((0_i64,))));
}

/// A slow write holds the writer, so that the others share the next commit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_aborts_a_shared_commit_fails_alone() {
    let dir = tempfile::tempdir().unwrap();
    let node_env = NodeEnv::system();
    let store = Store::open_embedded(dir.path(), StoreIdentity::default(), &node_env);
    let store = store.await.unwrap();
    let (resume, is_resumed) = std::sync::mpsc::channel();
    let slow = store.write("red", move |_| is_resumed.recv().map_err(super::internal));
    let write = |number: usize| {
        store.write("red", move |tx| {
            increment(tx)?;
            let name = "test/r".to_owned();
            let owner = "red".to_owned();
            tx.count(&Resource { name, owner }, 1, 10);
            match number {
                // SQLite does the same if the disk is full.
                3 => tx.execute(
                    "INSERT OR ROLLBACK INTO schedule VALUES ('counter', 0)",
                    params![],
                ),
                5 => panic!("on purpose"),
                _ => Ok(()),
            }
        })
    };
    let resumed = async { (0..3).for_each(|_| resume.send(()).unwrap()) };
    let (slow, results, ()) = futures::join!(slow, join_all((0..8).map(write)), resumed);
    assert_eq!(slow, Ok(()));
    let failed = (0..8).filter(|number| results[*number].is_err());
    assert_eq!(failed.collect::<Vec<_>>(), [3, 5]);
    assert_eq!(store.read("red", read_counter).await, Ok(6));
    assert_eq!(store.space().usage(), [("red".to_owned(), 60)].into());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_waits_for_a_restart_and_runs_again_if_it_did_not_commit() {
    let mut database = TestDatabase::postgres();
    let store = database.open(&NodeEnv::system()).await;
    let (entered, mut has_entered) = tokio::sync::mpsc::channel(1);
    let (resume, is_resumed) = std::sync::mpsc::channel();
    let attempts = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&attempts);
    let write = store.write("red", move |tx| {
        increment(tx)?;
        if counted.fetch_add(1, Ordering::SeqCst) == 0 {
            entered.blocking_send(()).unwrap();
            is_resumed.recv().unwrap();
        }
        read_counter(tx)
    });
    let restart = async {
        has_entered.recv().await;
        database.stop();
        resume.send(()).unwrap();
        database.start();
    };
    assert_eq!(tokio::join!(write, restart).0, Ok(1));
    assert_eq!(attempts.load(Ordering::SeqCst), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_that_no_standby_confirmed_is_not_acknowledged_or_repeated() {
    let database = TestDatabase::postgres();
    let store = database.open(&NodeEnv::system()).await;
    let wait = |condition: &str| {
        database.psql(&format!(
            "DO $$ BEGIN WHILE NOT EXISTS ({condition}) LOOP
            PERFORM pg_sleep(0.01), pg_stat_clear_snapshot(); END LOOP; END $$"
        ));
    };
    let set_standbys = |names: &str| {
        database.psql(&format!(
            "ALTER SYSTEM SET synchronous_standby_names = '{names}'"
        ));
        database.psql("SELECT pg_reload_conf()");
    };
    set_standbys("absent");
    // Writes succeed until the server has applied the setting.
    let writes = tokio::spawn({
        let store = store.clone();
        async move {
            let mut acknowledged = 0;
            loop {
                match store.write("red", increment).await {
                    Ok(()) => acknowledged += 1,
                    Err(error) => return (acknowledged, error),
                }
            }
        }
    });
    let waiting = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    wait(&format!("SELECT {waiting}"));
    database.psql(&format!("SELECT pg_cancel_backend(pid) {waiting}"));
    let (acknowledged, error) = writes.await.unwrap();
    assert!(matches!(error, StoreError::UnknownOutcome(_)), "{error}");
    set_standbys("");
    assert_eq!(store.read("red", read_counter).await, Ok(acknowledged + 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_or_missing_data_is_never_served() {
    let (database, node_env) = (TestDatabase::postgres(), NodeEnv::system());
    let store = database.open(&node_env).await;
    let open = async |identity: StoreIdentity| {
        let opened = Store::open_postgres(&database.options().unwrap(), identity, &node_env).await;
        opened.unwrap_err().to_string()
    };
    let with_id = |id: &str| StoreIdentity {
        id: Some(id.to_owned()),
        ..TestDatabase::identity()
    };
    assert!(open(with_id("other")).await.contains("another cluster"));
    assert!(
        open(StoreIdentity::default())
            .await
            .contains("region and account")
    );
    database.psql("UPDATE hearth.store SET version = 99");
    assert!(open(with_id(store.id())).await.contains("version 99"));
    database.psql("SET client_min_messages = error; DROP SCHEMA hearth CASCADE");
    assert!(open(with_id(store.id())).await.contains("it is empty"));
    let error = store.read("red", read_counter).await.unwrap_err();
    assert!(
        matches!(&error, StoreError::Unusable(text) if text.contains("it is empty")),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_wake_each_other_and_share_periodic_jobs() {
    let database = TestDatabase::postgres();
    let first = database.open(&NodeEnv::system()).await;
    let (second, token) = (database.second(&first).await, CancellationToken::new());
    let mut watchers = [first.watch("topic"), second.watch("topic")];
    let tasks = [&first, &second].map(|store| tokio::spawn(store.clone().maintain(token.clone())));
    // Each server wakes its watchers when it starts to listen.
    for watcher in &mut watchers {
        watcher.changed().await.unwrap();
    }
    let write = first.write("red", |tx| {
        tx.notify("topic");
        increment(tx)
    });
    write.await.unwrap();
    let woken = tokio::time::timeout(Duration::from_secs(30), watchers[1].changed());
    woken.await.unwrap().unwrap();
    assert_eq!(first.claim("job", 60_000).await, Ok(true));
    assert_eq!(second.claim("job", 60_000).await, Ok(false));
    token.cancel();
    join_all(tasks).await;
}
