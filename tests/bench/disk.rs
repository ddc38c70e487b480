//! Synced writes to the databases that could hold the message log (docs/internals/adr/0019),
//! compared with those to a plain file on the same disk.

use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use hearth_controller::raft::storage::{LogEngine, LogKey, MachineStorage, Storage as _};
use hearth_tests::cluster::repository;

use crate::now;

const SMALL: usize = 1_024;
const LARGE: usize = 1_024 * 1_024;
/// The size of a value. The log splits an entry into values of this size.
const VALUE: usize = 4 * 1_024;
const SMALL_WRITES: u64 = 400;
const LARGE_WRITES: u64 = 40;

/// The measurements for writes of one size, each of which is synced before the next.
#[derive(Debug)]
struct SyncedWrites {
    to: &'static str,
    bytes: usize,
    p50_us: u64,
    p99_us: u64,
    /// The size of the files after everything in them was deleted, in bytes.
    left_bytes: u64,
}

pub(crate) fn bench() -> anyhow::Result<()> {
    // The directory is on the same disk as the repository, because /tmp may be an in-memory file
    // system.
    let dir = tempfile::tempdir_in(repository().join("target")).context("making a directory")?;
    println!("{}", table(&disk(dir.path())?));
    Ok(())
}

fn disk(dir: &Path) -> anyhow::Result<Vec<SyncedWrites>> {
    let mut rows = Vec::new();
    for (bytes, writes) in [(SMALL, SMALL_WRITES), (LARGE, LARGE_WRITES)] {
        let path = dir.join(format!("plain-{bytes}"));
        let mut file = std::fs::File::create(&path).context("making a file")?;
        let content = vec![7; bytes];
        let plain = each(writes, |_| {
            file.write_all(&content)?;
            file.sync_data()
        });
        rows.push(row("plain file", bytes, plain?, 0));
        std::fs::remove_file(&path).context("removing a file")?;
        for name in ["sled", "fjall"] {
            let path = dir.join(format!("{name}-{bytes}"));
            let engine = open(name, &path)?;
            let times = each(writes, |index| append(&*engine, index, &content))?;
            for index in 0..writes {
                delete(&*engine, index, bytes)?;
            }
            engine.sync().context("syncing")?;
            drop(engine);
            rows.push(row(name, bytes, times, size_of(&path)?));
        }
    }
    Ok(rows)
}

fn open(name: &str, path: &Path) -> anyhow::Result<Arc<dyn LogEngine>> {
    let opened = match name {
        "sled" => MachineStorage.open_log(path),
        _ => MachineStorage.open_message_log(path),
    };
    opened.with_context(|| format!("opening {name}"))
}

/// Returns the latencies in microseconds, sorted.
fn each(
    writes: u64,
    mut write: impl FnMut(u64) -> std::io::Result<()>,
) -> anyhow::Result<Vec<u64>> {
    let mut times = Vec::new();
    for index in 0..writes {
        let started = now();
        write(index).context("writing")?;
        times.push(u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX));
    }
    times.sort_unstable();
    Ok(times)
}

fn key(index: u64, part: usize) -> LogKey {
    let mut key = LogKey::default();
    key[..8].copy_from_slice(&index.to_be_bytes());
    key[8..].copy_from_slice(&u16::try_from(part).unwrap_or(u16::MAX).to_be_bytes());
    key
}

fn append(engine: &dyn LogEngine, index: u64, content: &[u8]) -> std::io::Result<()> {
    let values = content.chunks(VALUE).enumerate();
    let changes = values.map(|(part, value)| (key(index, part), Some(value.to_vec())));
    engine.write(changes.collect())?;
    engine.sync()
}

fn delete(engine: &dyn LogEngine, index: u64, bytes: usize) -> anyhow::Result<()> {
    let parts = 0..bytes.div_ceil(VALUE);
    let changes = parts.map(|part| (key(index, part), None)).collect();
    engine.write(changes).context("deleting")
}

fn row(to: &'static str, bytes: usize, times: Vec<u64>, left_bytes: u64) -> SyncedWrites {
    let at = |per_mille: usize| times[(times.len() - 1) * per_mille / 1_000];
    SyncedWrites {
        to,
        bytes,
        p50_us: at(500),
        p99_us: at(990),
        left_bytes,
    }
}

/// Returns the disk space of all files below the path.
fn size_of(path: &Path) -> anyhow::Result<u64> {
    use std::os::unix::fs::MetadataExt as _;
    let mut bytes = 0;
    for item in std::fs::read_dir(path).context("listing a database")? {
        let item = item.context("listing a database")?;
        let data = item.metadata().context("looking at a file")?;
        bytes += if data.is_dir() {
            size_of(&item.path())?
        } else {
            data.blocks() * 512
        };
    }
    Ok(bytes)
}

#[expect(clippy::cast_precision_loss, reason = "numbers for reading")]
fn table(rows: &[SyncedWrites]) -> String {
    let mut out = String::from(
        "\nOne write after the other, each synced (the log cuts 1 MB into values of 4 KiB)\n\
         to           bytes  p50 ms  p99 ms  left after deletion, MB\n",
    );
    for row in rows {
        out.push_str(&format!(
            "{:<10} {:>7} {:>7.2} {:>7.2} {:>8.1}\n",
            row.to,
            row.bytes,
            row.p50_us as f64 / 1e3,
            row.p99_us as f64 / 1e3,
            row.left_bytes as f64 / 1e6,
        ));
    }
    out
}
