//! Tests of a power cut in the middle of unsynced writes. The real files of both engines are
//! truncated at many offsets. All synced data must survive. The later writes that survive must form
//! a prefix, with each write complete.
//!
//! A disk that keeps later blocks and loses earlier ones is not tested.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;

use super::disk::{KEY_COMMITTED, KEY_VOTE};
use super::record;
use crate::raft::storage::{LogEngine, LogKey, MachineStorage, Storage as _};

/// Amount of data that is written and synced before the writes to be truncated, bytes. It applies
/// to an engine whose file grows with the data. It is just below sled's segment size of 512 KiB, so
/// that the later writes cross into the next segment.
const SYNCED_BYTES: u64 = 480 * 1024;
/// Number of unsynced writes that the simulated power cuts may truncate.
const WRITES: u64 = 32;
const CUTS: usize = 40;
/// The block size in which a file is compared to find where it changed, bytes.
const BLOCK: usize = 4096;

type OpenEngineFn = fn(&Path) -> io::Result<Arc<dyn LogEngine>>;
/// The contents of a log database: all its values, and two markers.
type EngineContents = (Vec<(LogKey, Vec<u8>)>, [Option<Vec<u8>>; 2]);

/// Performs the `n`th test write, which sets either markers or entries. Its first entry overwrites
/// an entry of the previous write.
fn write(engine: &dyn LogEngine, n: u64) {
    let mut value = n.to_be_bytes().to_vec();
    value.resize(400, 7);
    if n % 4 == 3 {
        let value = Some(value.as_slice());
        let marks = [(KEY_VOTE, value), (KEY_COMMITTED, value)];
        engine.set_marks(&marks).unwrap();
    } else {
        let entries = (3 * n..3 * n + 4).map(|index| (record::key(index, 0), Some(value.clone())));
        engine.write(entries.collect()).unwrap();
    }
}

fn read(engine: &dyn LogEngine) -> EngineContents {
    let entries: io::Result<Vec<_>> = engine.range([0; 10]..[u8::MAX; 10]).collect();
    let marks = [KEY_VOTE, KEY_COMMITTED].map(|key| engine.mark(key).unwrap());
    (entries.unwrap(), marks)
}

/// Copies a directory without the file `name`.
fn copy_others(from: &Path, to: &Path, name: &str) {
    fs::create_dir_all(to).unwrap();
    for item in fs::read_dir(from).unwrap() {
        let item = item.unwrap();
        let target = to.join(item.file_name());
        if item.file_type().unwrap().is_dir() {
            copy_others(&item.path(), &target, name);
        } else if item.file_name() != name {
            fs::copy(item.path(), target).unwrap();
        }
    }
}

/// Simulates power cuts by truncating the engine's data file `name` at many offsets, and checks
/// what survives each.
fn cut_at_many_offsets(open: OpenEngineFn, name: &str) {
    let live = tempfile::tempdir().unwrap();
    let others = tempfile::tempdir().unwrap();
    let file = live.path().join(name);
    let engine = open(live.path()).unwrap();
    let mut next = 0;
    while next == 0 || fs::metadata(&file).unwrap().len() < SYNCED_BYTES {
        write(&*engine, next);
        engine.sync().unwrap();
        next += 1;
    }
    copy_others(live.path(), others.path(), name);
    let mut synced = fs::read(&file).unwrap();
    let mut states = vec![read(&*engine)];
    for n in next..next + WRITES {
        write(&*engine, n);
        states.push(read(&*engine));
    }
    // Sync to get the writes into the file. Truncating the file then simulates that they were never
    // synced.
    engine.sync().unwrap();
    let written = fs::read(&file).unwrap();
    synced.resize(written.len(), 0);

    let blocks = written.chunks(BLOCK).zip(synced.chunks(BLOCK));
    let changed: Vec<usize> = (0..)
        .step_by(BLOCK)
        .zip(blocks)
        .filter(|(_, (new, old))| new != old)
        .map(|(at, _)| at)
        .collect();
    let start = changed[0];
    let end = written.len().min(changed[changed.len() - 1] + BLOCK);
    let mut bytes = written[start..end].iter().zip(&synced[start..end]);
    assert!(
        bytes.all(|(new, old)| new == old || *old == 0),
        "the file did not only grow, so a cut of it is no moment in time"
    );

    let survivors = (0..=CUTS).map(|i| {
        let cut = start + (end - start) * i / CUTS;
        let torn = tempfile::tempdir().unwrap();
        copy_others(others.path(), torn.path(), name);
        let mut file = File::create(torn.path().join(name)).unwrap();
        file.write_all(&written[..cut]).unwrap();
        file.write_all(&synced[cut..end]).unwrap();
        file.set_len(u64::try_from(written.len()).unwrap()).unwrap();
        drop(file);
        let engine = open(torn.path()).unwrap_or_else(|error| panic!("cut at {cut}: {error}"));
        let found = read(&*engine);
        let survivors = states.iter().position(|state| *state == found);
        survivors
            .unwrap_or_else(|| panic!("cut at {cut}: not the synced and a first part of the rest"))
    });
    let survivors: Vec<usize> = survivors.collect();
    assert!(survivors.is_sorted(), "{survivors:?}");
    assert_eq!((survivors[0], survivors[CUTS]), (0, states.len() - 1));
}

#[test]
fn sled_keeps_what_was_synced_and_a_first_part_of_the_rest() {
    cut_at_many_offsets(|dir| MachineStorage.open_log(dir), "db");
}

#[test]
fn fjall_keeps_what_was_synced_and_a_first_part_of_the_rest() {
    cut_at_many_offsets(|dir| MachineStorage.open_message_log(dir), "0.jnl");
}
