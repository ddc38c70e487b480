//! Finds the memory of a dumped process that a private file mapping can replace (ADR 64).
//!
//! In such a mapping `MADV_DONTNEED` and `mremap` yield the file's data instead of zeros. Two
//! allocators rely on neither: CPython's pools of small objects, and glibc's main heap. Both are
//! recognised by their headers. A function that forges these harms only its own copies.

use std::io;
use std::ops::Range;

/// The size and alignment of a pool, from CPython 3.10 on (`Objects/obmalloc.c`).
const POOL_BYTES: u64 = 16 << 10;

/// The number of adjacent pools that rules out a coincidence.
const POOLS_MIN: u64 = 8;

/// The maximum number of chunks in a heap that is examined.
const CHUNKS_MAX: usize = 1 << 20;

/// The saved memory of a process.
pub(super) trait Memory {
    /// Returns the word at an aligned address. Memory that was not saved is zero.
    fn word(&self, address: u64) -> io::Result<u64>;
}

/// Returns the runs of CPython's pools that begin in these ascending ranges.
pub(super) fn python_pools(
    memory: &impl Memory,
    ranges: impl Iterator<Item = Range<u64>>,
) -> io::Result<Vec<Range<u64>>> {
    let mut runs: Vec<Range<u64>> = Vec::new();
    let indexes =
        ranges.flat_map(|range| range.start.div_ceil(POOL_BYTES)..range.end.div_ceil(POOL_BYTES));
    for start in indexes.map(|index| index * POOL_BYTES) {
        if !is_pool(memory, start)? {
            continue;
        }
        match runs.last_mut() {
            Some(run) if run.end == start => run.end += POOL_BYTES,
            _ => runs.push(start..start + POOL_BYTES),
        }
    }
    runs.retain(|run| run.end - run.start >= POOLS_MIN * POOL_BYTES);
    Ok(runs)
}

/// Checks `szidx`, `maxnextoffset` and `freeblock` of a `struct pool_header`.
fn is_pool(memory: &impl Memory, start: u64) -> io::Result<bool> {
    let block_bytes = ((memory.word(start + 32)? >> 32) + 1) * 16;
    if block_bytes > 512 || memory.word(start + 40)? >> 32 != POOL_BYTES - block_bytes {
        return Ok(false);
    }
    let free_block = memory.word(start + 8)?;
    Ok(free_block == 0 || (start..start + POOL_BYTES).contains(&free_block))
}

/// Whether glibc's chunks fill the range of `brk` exactly, so no other allocator has a part of it.
pub(super) fn is_glibc_heap(memory: &impl Memory, heap: &Range<u64>) -> io::Result<bool> {
    let mut chunk = heap.start.next_multiple_of(16);
    for _ in 0..CHUNKS_MAX {
        // The lowest bit is `PREV_INUSE`. glibc writes chunks of 16 bytes before foreign memory.
        let size = memory.word(chunk + 8)? & !1;
        if size < 32 || !size.is_multiple_of(16) {
            break;
        }
        chunk = chunk.saturating_add(size);
        if chunk >= heap.end {
            return Ok(chunk == heap.end);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    impl Memory for BTreeMap<u64, u64> {
        fn word(&self, address: u64) -> io::Result<u64> {
            Ok(self.get(&address).copied().unwrap_or(0))
        }
    }

    #[test]
    fn only_long_runs_of_pools_at_their_own_address_are_found() {
        let header = |index| (index * POOL_BYTES + 40, (POOL_BYTES - 16) << 32);
        let mut memory: BTreeMap<_, _> = (1..20).chain(21..29).map(header).collect();
        memory.insert(12 * POOL_BYTES + 8, 64);
        let found = python_pools(&memory, std::iter::once(4096..40 * POOL_BYTES)).unwrap();
        let expected = [1..12, 21..29].map(|run| run.start * POOL_BYTES..run.end * POOL_BYTES);
        assert_eq!(found, expected);
    }

    #[test]
    fn a_heap_with_foreign_or_damaged_parts_is_rejected() {
        for (size, expected) in [
            (65, true),
            (33, false),
            (17, false),
            (81, false),
            (!15, false),
        ] {
            let memory = BTreeMap::from([(8, 33), (40, size), (56, 49)]);
            assert_eq!(
                is_glibc_heap(&memory, &(0..96)).unwrap(),
                expected,
                "{size}"
            );
        }
    }
}
