//! Tests of the format, and of restores into both engines.

use std::collections::BTreeMap;
use std::io::Cursor;

use hearth_node::{NodeEnv, blocking};

use super::*;
use crate::node::{DATA, NodeOptions};
use crate::s3::Contents;
use crate::store::schema::Type;
use crate::store::testing::TestDatabase;
use crate::store::{BACKGROUND, Transaction, params};
use crate::{ContentOptions, OBJECTS, Store, StoreIdentity};

/// The name of an object's file, and its bytes: 7 of ciphertext and a tag of 16.
const FILE: &str = "0b1f0c52-5d0e-4c1b-9a56-7d1f6f6f2a11";
const FILE_BYTES: &[u8] = &[7; 23];
/// A number of `next_id()` that is later than any test's time.
const LAST_ID: i64 = 1 << 60;

fn origin() -> Origin {
    Origin {
        id: "id".to_owned(),
        scope: TestDatabase::identity().scope,
        version: schema::VERSION,
        last_id: LAST_ID,
    }
}

fn backup_of(origin: &Origin, entries: &[(String, Vec<u8>)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut writer = BackupWriter::new(&mut bytes).unwrap();
    writer
        .add_bytes(ORIGIN, &serde_json::to_vec(origin).unwrap())
        .unwrap();
    for (name, content) in entries {
        writer.add_bytes(name, content).unwrap();
    }
    writer.finish().unwrap();
    bytes
}

/// Returns an entry with rows in the order of their keys. Every third row has nulls.
fn page(table: &Table, numbers: std::ops::Range<i64>) -> (String, Vec<u8>) {
    let row = |number: i64| -> Vec<Value> {
        let value = |(at, (name, kind)): (usize, &(&str, Type))| {
            let number = (at < table.key.len() || number % 3 != 0).then_some(number);
            // All but the last column of a key repeat, so that pages end within a group.
            let number = number.map(|n| if at + 1 < table.key.len() { n / 7 } else { n });
            match (table.name, *name, kind) {
                ("s3_versions", "file", _) => Value::Text(None),
                ("s3_versions", "entry" | "version", _) => Value::Text(Some("{}".to_owned())),
                ("s3_versions", "modified", _) => Value::Integer(Some(0)),
                ("s3_versions", "key", _) => Value::Bytes(number.map(|n| format!("{n:05}").into())),
                (.., Type::Integer) => Value::Integer(number),
                (.., Type::Text) => Value::Text(number.map(|n| format!("é{n:05}"))),
                _ => Value::Bytes(number.map(|n| n.to_be_bytes().to_vec())),
            }
        };
        table.all_columns().enumerate().map(value).collect()
    };
    let rows: Vec<Vec<Value>> = numbers.map(row).collect();
    (
        format!("{ROWS}/{}", table.name),
        rows::encode(table, &rows).unwrap(),
    )
}

/// Returns the entries of a backup with two pages of each table, and one file of a part.
fn all_entries() -> Vec<(String, Vec<u8>)> {
    let mut entries = Vec::new();
    for table in tables() {
        if table.name != "s3_parts" {
            entries.extend([page(table, 0..1_000), page(table, 1_000..1_010)]);
            continue;
        }
        let row = table.all_columns().map(|(_, kind)| match kind {
            Type::Integer => Value::Integer(Some(7)),
            Type::Text => Value::Text(Some(FILE.to_owned())),
            _ => Value::Bytes(None),
        });
        let encoded = rows::encode(table, &[row.collect::<Vec<_>>()]).unwrap();
        entries.push((format!("{ROWS}/s3_parts"), encoded));
    }
    entries.push((format!("{CONTENTS}/{FILE}"), FILE_BYTES.to_vec()));
    entries
}

#[test]
fn every_truncation_and_every_changed_byte_is_detected() {
    let entries = [
        page(&crate::kinesis::TABLES[0], 0..2),
        ("contents/a".to_owned(), b"content".to_vec()),
    ];
    let whole = backup_of(&origin(), &entries);
    assert_eq!(check(&whole[..]).unwrap().objects, 1);
    for at in 0..whole.len() {
        assert!(check(&whole[..at]).is_err(), "{at}");
        let mut changed = whole.clone();
        changed[at] ^= 1;
        assert!(check(&changed[..]).is_err(), "{at}");
    }
    assert!(check(&[&whole[..], b"x"].concat()[..]).is_err());
}

#[test]
fn only_the_expected_entries_are_accepted() {
    let accepts = |name: &str, content: &[u8]| {
        check(&backup_of(&origin(), &[(name.to_owned(), content.to_vec())])[..]).is_ok()
    };
    assert!(accepts("contents/a", b"") && accepts("rows/kinesis_deleted", &[1; 9]));
    let names = "unchanged/a ../a /etc/a contents/.. contents/../a contents/ store rows/store rows/s3_chunks";
    for name in names.split(' ') {
        assert!(!accepts(name, b""), "{name}");
    }
    // A partial number, too many rows, and a length that exceeds the entry.
    assert!(!accepts("rows/kinesis_deleted", &[1; 8]));
    assert!(!accepts("rows/kinesis_deleted", &[0; rows::ROWS_MAX + 1]));
    assert!(!accepts("rows/kinesis_streams", &[1; 20]));
    let endless = format!("{HEADER}{FORMAT}\n{} store\n", u64::MAX);
    assert!(check(BufReader::new(endless.as_bytes().chain(io::repeat(0)))).is_err());
}

async fn restore_bytes(backup: &[u8], target: &RestoreTarget) -> Result<Summary, String> {
    let restored = restore(
        Cursor::new(backup.to_vec()),
        target.clone(),
        &NodeEnv::system(),
    )
    .await;
    restored.map_err(|error| error.to_string())
}

#[tokio::test]
async fn another_format_or_schema_is_rejected_before_anything_is_written() {
    let dir = tempfile::tempdir().unwrap();
    let target = RestoreTarget::Directory(dir.path().join("a/b"));
    let newer = Origin {
        version: schema::VERSION + 1,
        ..origin()
    };
    for (backup, reason) in [
        (
            format!("{HEADER}{}\n", FORMAT - 1).into_bytes(),
            "of format",
        ),
        (
            format!("{HEADER}{}\n", FORMAT + 1).into_bytes(),
            "of format",
        ),
        (backup_of(&newer, &[]), "of schema"),
    ] {
        let error = restore_bytes(&backup, &target).await.unwrap_err();
        assert!(error.contains(reason), "{error}");
        assert!(!dir.path().join("a").exists());
    }
}

/// Returns the origin of a backup, and the bytes of all entries with each name.
fn joined_entries(backup: &[u8]) -> (String, BTreeMap<String, Vec<u8>>) {
    let (mut reader, origin) = BackupReader::open(backup).unwrap();
    let mut entries = BTreeMap::<_, Vec<u8>>::new();
    while let Some(name) = reader.next_entry().unwrap() {
        entries
            .entry(name)
            .or_default()
            .extend(reader.read_entry().unwrap());
    }
    (serde_json::to_string(&origin).unwrap(), entries)
}

/// Checks that a store has what [`all_entries`] describes, and returns its backup.
async fn checked_backup(store: Store, contents: ContentOptions) -> Vec<u8> {
    let next_id = |tx: &Transaction<'_>| {
        tx.execute("DELETE FROM schedule", params![])?;
        tx.next_id()
    };
    let last_id = store.write(BACKGROUND, next_id).await.unwrap();
    assert!(last_id > LAST_ID);
    let written = blocking::run(move || {
        let contents = Contents::open(contents, store.clone(), &NodeEnv::system()).unwrap();
        let mut backup = Vec::new();
        export::write(&store, &contents, &Default::default(), &mut backup).unwrap();
        backup
    });
    let backup = written.await.unwrap();
    let expected = backup_of(
        &Origin {
            last_id,
            ..origin()
        },
        &all_entries(),
    );
    assert!(
        joined_entries(&backup) == joined_entries(&expected),
        "the backup differs from what was restored"
    );
    backup
}

async fn through_sqlite(backup: &[u8]) -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    let target = RestoreTarget::Directory(dir.path().to_owned());
    assert_eq!(restore_bytes(backup, &target).await.unwrap().objects, 1);
    let (data, node_env) = (dir.path().join(DATA), NodeEnv::system());
    let store = Store::open_embedded(&data, TestDatabase::identity(), &node_env).await;
    checked_backup(
        store.unwrap(),
        ContentOptions::Directory(data.join(OBJECTS)),
    )
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_goes_from_sqlite_to_postgres_and_back() {
    let (database, node_env) = (TestDatabase::postgres(), NodeEnv::system());
    let postgres = database.options().unwrap();
    let target = RestoreTarget::Node(Box::new(NodeOptions {
        cluster_id: "test".to_owned(),
        data_dir: database.dir().join("node"),
        postgres: postgres.clone(),
        ..NodeOptions::default()
    }));
    let backup = Box::pin(through_sqlite(&backup_of(&origin(), &all_entries()))).await;

    // Neither a running node nor a new one serves an unfinished restore.
    let running = database.open(&node_env).await;
    let error = restore_bytes(&backup[..backup.len() - 1], &target).await;
    assert!(error.unwrap_err().contains("checksum"));
    let read = running.read(BACKGROUND, |tx| tx.first::<(i64,)>("SELECT 1", params![]));
    assert!(
        read.await
            .unwrap_err()
            .to_string()
            .contains("did not finish")
    );
    let opened = Store::open_postgres(&postgres, TestDatabase::identity(), &node_env).await;
    assert!(opened.unwrap_err().to_string().contains("did not finish"));

    restore_bytes(&backup, &target).await.unwrap();
    let error = restore_bytes(&backup, &target).await.unwrap_err();
    assert!(error.contains("Restore into an empty database"), "{error}");
    let identity = StoreIdentity {
        id: Some(origin().id),
        ..TestDatabase::identity()
    };
    let store = Store::open_postgres(&postgres, identity, &node_env).await;
    let backup = checked_backup(store.unwrap(), ContentOptions::Database).await;
    Box::pin(through_sqlite(&backup)).await;
}
