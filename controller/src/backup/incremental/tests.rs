//! Tests of a series of backups in a directory. A model plays the storage.

use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use tempfile::TempDir;

use super::*;
use crate::backup::names::StoredBackup;
use crate::backup::repository::CHECK_EVERY_BYTES;
use crate::backup::tests::{CODES, parts, store, taken};
use crate::backup::{BackupPlace, error_chain, index, storage_part, verify};
use crate::blobs::{BlobStore, Digest};

const MIB: u64 = 1 << 20;
const DAY_S: i64 = 86_400;

/// Returns text of a size that repeats nowhere.
fn noise(seed: &str, bytes: u64) -> String {
    let mut text = String::new();
    while (text.len() as u64) < bytes {
        let digest = index::digest(format!("{seed} {}", text.len()).as_bytes());
        write!(text, "{}", hex::encode(digest.0).repeat(64)).unwrap();
    }
    text
}

struct Fixture {
    dir: TempDir,
    repository: Repository,
    blobs: (Arc<dyn BlobStore>, BTreeMap<Digest, u64>),
    /// The name and the content of each entry of the storage.
    entries: Vec<(String, String)>,
    /// The files that the storage has sent for the last backup.
    sent: Vec<String>,
}

impl Fixture {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let place = BackupPlace::Directory(dir.path().join("backups"));
        let rows = (0..200).map(|page| ("rows/t".to_owned(), noise(&page.to_string(), 50_000)));
        let files = [("a", 5 * MIB), ("small", 9), ("b", MIB)];
        let files = files.map(|(name, bytes)| (format!("contents/{name}"), noise(name, bytes)));
        Self {
            repository: Repository::new(place, "old", None),
            blobs: store(&dir.path().join("blobs"), &CODES).await,
            entries: rows.chain(files).collect(),
            sent: Vec::new(),
            dir,
        }
    }

    /// Returns the storage's backup, and the files that it has.
    fn storage(&self, known: &str) -> (Vec<u8>, Vec<String>) {
        let (mut text, mut sent) = ("format\n".to_owned(), Vec::new());
        for (name, content) in &self.entries {
            match name.strip_prefix("contents/") {
                Some(file) if known.lines().any(|line| line == file) => {
                    writeln!(text, "0 unchanged/{file}").unwrap();
                }
                file => {
                    sent.extend(file.map(str::to_owned));
                    write!(text, "{} {name}\n{content}", content.len()).unwrap();
                }
            }
        }
        text += "end\n";
        (
            [text.as_bytes(), &index::digest(text.as_bytes()).0].concat(),
            sent,
        )
    }

    /// Takes a backup, checks that it has the model's state, and returns the bytes that it has added.
    async fn back_up(&mut self, at_s: i64) -> u64 {
        let before = self.repository.written_bytes;
        self.repository.load().await.unwrap();
        let base = Base::read(&self.repository).await.unwrap();
        let (storage, sent) = self.storage(str::from_utf8(&base.known_files()).unwrap());
        self.sent = sent;
        let pieces: Vec<_> = storage
            .chunks(300_001)
            .map(|piece| Ok(Bytes::copy_from_slice(piece)))
            .collect();
        let parts = parts(stream::iter(pieces).boxed());
        let content = BackupContent::new(
            taken(self.blobs.1.clone()),
            parts,
            Arc::clone(&self.blobs.0),
        );
        let content = content.await.unwrap();

        let written = write(&mut self.repository, &base, content, &|| {})
            .await
            .unwrap();
        let backup = StoredBackup::new("old", at_s);
        self.repository.add(&backup, written.index).await.unwrap();
        self.repository.mark_verified(&backup, &[]).await.unwrap();
        self.repository.unpin();
        self.repository.prune(3).await.unwrap();
        assert!(self.read(at_s).await.unwrap() == self.storage("").0);
        self.repository.written_bytes - before
    }

    /// Verifies a backup, and returns its storage.
    async fn read(&self, at_s: i64) -> Result<Vec<u8>, String> {
        let source = self
            .repository
            .place
            .source(&StoredBackup::new("old", at_s).name());
        let mut last = (0, 0);
        let verified = verify(&source, &mut |done, length| last = (done, length)).await;
        assert_eq!(
            verified.map_err(|error| error_chain(&error))?.blobs(),
            CODES.len()
        );
        assert!(last.0 < last.1 && last.1 < last.0 + MIB, "{last:?}");
        let pieces: Vec<Bytes> = storage_part(&source)
            .await
            .unwrap()
            .try_collect()
            .await
            .unwrap();
        Ok(pieces.concat())
    }

    async fn times(&self) -> Vec<i64> {
        self.repository
            .list()
            .await
            .unwrap()
            .iter()
            .map(|one| one.taken_at_s)
            .collect()
    }

    fn chunks(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.dir.path().join("backups/old.chunks")).unwrap();
        entries.map(|entry| entry.unwrap().path()).collect()
    }

    fn stored_bytes(&self) -> u64 {
        self.chunks()
            .iter()
            .map(|path| path.metadata().unwrap().len())
            .sum()
    }

    /// Flips a bit in the first chunk of a large file.
    fn damage(&self, file: &str) {
        let line = format!(" contents/{file}\n");
        let is_wanted = |path: &PathBuf| {
            String::from_utf8_lossy(&fs::read(path).unwrap())
                .get(..40)
                .is_some_and(|start| start.contains(&line))
        };
        let path = self.chunks().into_iter().find(is_wanted).unwrap();
        let mut content = fs::read(&path).unwrap();
        content[1_000] ^= 1;
        fs::write(path, content).unwrap();
    }
}

#[tokio::test]
async fn only_new_data_is_copied_and_expired_data_is_deleted() {
    let mut fixture = Fixture::new().await;
    assert!(fixture.back_up(1).await > 15 * MIB);
    let first = fixture.storage("").0;

    // The blobs are not read again, so their loss goes unnoticed.
    fs::remove_dir_all(fixture.dir.path().join("blobs")).unwrap();
    assert_eq!(fixture.back_up(2).await, 0);
    assert_eq!(fixture.sent, ["small"]);

    fixture.entries.retain(|(name, _)| name != "contents/a");
    fixture
        .entries
        .insert(3, ("rows/t".to_owned(), "a new page".to_owned()));
    fixture
        .entries
        .push(("contents/c".to_owned(), noise("c", MIB)));
    assert!((MIB..3 * MIB).contains(&fixture.back_up(3).await));
    assert_eq!(fixture.sent, ["small", "c"]);
    assert!(fixture.read(1).await.unwrap() == first);

    fixture.back_up(4).await;
    let with_file = fixture.stored_bytes();
    fixture.back_up(5).await;
    assert_eq!(fixture.times().await, [3, 4, 5]);
    assert!(fixture.stored_bytes() < with_file - 5 * MIB);
}

#[tokio::test]
async fn a_damaged_chunk_is_written_again_which_repairs_all_backups() {
    let mut fixture = Fixture::new().await;
    fixture.back_up(1).await;
    fixture.damage("a");
    assert!(
        fixture
            .read(1)
            .await
            .unwrap_err()
            .contains("is missing or damaged")
    );
    fixture.repository.scrub(1, 1 + DAY_S).await.unwrap();
    assert_eq!(fixture.back_up(2).await, 4 * MIB);
    fixture.read(1).await.unwrap();
}

#[tokio::test]
async fn files_that_cannot_be_read_for_a_while_cause_no_deletion() {
    let mut fixture = Fixture::new().await;
    fixture.back_up(1).await;
    fixture.entries.retain(|(name, _)| name != "contents/b");
    fixture.back_up(2).await;

    let index = fixture
        .dir
        .path()
        .join("backups")
        .join(StoredBackup::new("old", 1).name());
    let intact = fs::read(&index).unwrap();
    fs::write(&index, &intact[..999]).unwrap();
    assert!(
        fixture
            .read(1)
            .await
            .unwrap_err()
            .contains("its index is damaged")
    );
    fixture.damage("b");
    fixture.repository.scrub(2, 2 + DAY_S).await.unwrap();
    assert_eq!(fixture.back_up(3).await, 0);

    fs::write(&index, intact).unwrap();
    fixture.damage("b");
    fixture.read(1).await.unwrap();
}

#[tokio::test]
async fn a_file_that_was_damaged_in_the_storage_is_read_again() {
    let mut fixture = Fixture::new().await;
    fixture
        .entries
        .push(("damaged/b".to_owned(), "s3://bucket/key".to_owned()));
    fixture.back_up(1).await;
    let source = fixture
        .repository
        .place
        .source(&StoredBackup::new("old", 1).name());
    let manifest = verify(&source, &mut |_, _| {}).await.unwrap();
    assert_eq!(manifest.damaged_objects, ["s3://bucket/key"]);
    fixture.entries.pop();
    fixture.back_up(2).await;
    assert_eq!(fixture.sent, ["small", "b"]);
}

#[tokio::test]
async fn a_full_disk_displaces_the_oldest_backups_but_not_the_last_verified_one() {
    let mut fixture = Fixture::new().await;
    for at_s in 1..=3 {
        fixture.entries = vec![(
            format!("contents/{at_s}"),
            noise(&at_s.to_string(), 2 * MIB),
        )];
        fixture.back_up(at_s).await;
    }
    let running = fixture
        .repository
        .store("of a running backup".into())
        .await
        .unwrap();
    for (mib, fits, left) in [(7, true, 1..4), (5, true, 2..4), (1, false, 3..4)] {
        let shrunk = fixture
            .repository
            .shrink_below(|| CHECK_EVERY_BYTES + mib * MIB);
        assert_eq!(shrunk.await.unwrap(), fits);
        assert_eq!(fixture.times().await, Vec::from_iter(left));
    }
    fixture.read(3).await.unwrap();
    assert!(fixture.repository.has(running));
    fixture.repository.unpin();
    fixture.repository.prune(3).await.unwrap();
    assert!(!fixture.repository.has(running));

    // Backups that share nearly all chunks stay, because deleting them would not help.
    fixture.back_up(4).await;
    assert!(!fixture.repository.shrink_below(|| 0).await.unwrap());
    assert_eq!(fixture.times().await, [3, 4]);
}
