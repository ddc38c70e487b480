//! The shards of a stream. Each open shard owns a range of hash keys, and together the open shards
//! cover every key exactly once. Nothing here does IO.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::records::sequence;

/// A shard of a Kinesis stream. Its start and end are numbers of `next_id()`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Shard {
    pub(super) number: i64,
    pub(super) parents: Vec<i64>,
    /// The range of hash keys, inclusive.
    pub(super) keys: (u128, u128),
    /// The record number after which this shard's records start.
    pub(super) after: i64,
    pub(super) closed: Option<ShardEnd>,
}

/// The point at which a shard was closed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct ShardEnd {
    /// The number of the last record that the shard can have.
    pub(super) last: i64,
    pub(super) at: i64,
}

/// Returns the id of a shard.
pub(super) fn id(number: i64) -> String {
    format!("shardId-{number:012}")
}

impl Shard {
    pub(super) fn id(&self) -> String {
        id(self.number)
    }

    /// Returns the shard as clients see it.
    pub(super) fn shown(&self) -> Value {
        let (from, to) = self.keys;
        let mut shown = json!({
            "ShardId": self.id(),
            "HashKeyRange": {"StartingHashKey": from.to_string(), "EndingHashKey": to.to_string()},
            "SequenceNumberRange": {"StartingSequenceNumber": sequence(self.after + 1)},
        });
        let names = ["ParentShardId", "AdjacentParentShardId"];
        for (name, parent) in names.iter().zip(&self.parents) {
            shown[*name] = id(*parent).into();
        }
        if let Some(closed) = self.closed {
            let last = sequence(closed.last.max(self.after + 1));
            shown["SequenceNumberRange"]["EndingSequenceNumber"] = last.into();
        }
        shown
    }
}

/// A period of time, in milliseconds since 1970. Both ends are included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Period {
    pub(super) from: i64,
    pub(super) until: i64,
}

impl Period {
    pub(super) const fn at(time: i64) -> Self {
        Self {
            from: time,
            until: time,
        }
    }

    pub(super) const fn since(from: i64) -> Self {
        let until = i64::MAX;
        Self { from, until }
    }
}

/// Returns the shards that were open at some time of a period. A shard opens when its parents close.
pub(super) fn open_during(shards: &[Shard], period: Period) -> impl Iterator<Item = &Shard> {
    let opened = move |shard: &Shard| {
        let parent = shard.parents.first()?;
        // Harmless: a parent that is not found has expired, so it closed before any retained record.
        let index = shards.binary_search_by_key(parent, |one| one.number).ok()?;
        Some(shards[index].closed?.at)
    };
    shards.iter().filter(move |shard| {
        shard.closed.is_none_or(|end| end.at >= period.from)
            && opened(shard).is_none_or(|start| start <= period.until)
    })
}

/// The point at which shards are split or merged: the time, and a number between those of
/// the records before and after it.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReshardPoint {
    pub(super) at: i64,
    pub(super) last: i64,
}

/// Returns the start of each range if all keys are divided equally.
fn starts(count: usize) -> impl Iterator<Item = u128> {
    let count = u128::try_from(count).unwrap_or(u128::MAX).max(1);
    // The key space has `u128::MAX + 1` keys, which does not fit in a `u128`. So the width is
    // computed from `u128::MAX` and corrected by this amount.
    let rest = u128::from(count > 1 && u128::MAX % count == count - 1);
    let width = (u128::MAX / count).saturating_add(rest);
    (0..count).map(move |one| one * width)
}

/// Returns the initial shards of a new stream.
pub(super) fn first(count: usize, after: i64) -> Vec<Shard> {
    let mut shards = vec![Shard {
        keys: (0, u128::MAX),
        after,
        ..Shard::default()
    }];
    for (number, start) in (1..).zip(starts(count).skip(1)) {
        if let Some(before) = shards.last_mut() {
            before.keys.1 = start - 1;
        }
        shards.push(Shard {
            number,
            keys: (start, u128::MAX),
            after,
            ..Shard::default()
        });
    }
    shards
}

/// Returns the open shard that has a hash key.
pub(super) fn find_by_hash_key(shards: &[Shard], key: u128) -> Option<&Shard> {
    let mut open = shards.iter().filter(|shard| shard.closed.is_none());
    open.find(|shard| (shard.keys.0..=shard.keys.1).contains(&key))
}

/// Closes the parents and opens a shard for each range.
fn replace(
    shards: &mut Vec<Shard>,
    parents: &[i64],
    ranges: &[(u128, u128)],
    moment: ReshardPoint,
) {
    for shard in shards.iter_mut() {
        if parents.contains(&shard.number) {
            shard.closed = Some(ShardEnd {
                last: moment.last,
                at: moment.at,
            });
        }
    }
    let next = shards.last().map_or(0, |shard| shard.number + 1);
    let opened = (next..).zip(ranges).map(|(number, keys)| Shard {
        number,
        parents: parents.to_vec(),
        keys: *keys,
        after: moment.last,
        closed: None,
    });
    shards.extend(opened);
}

/// Splits the shard that has a key, so that one of its children starts at the key.
pub(super) fn split(shards: &mut Vec<Shard>, key: u128, moment: ReshardPoint) {
    let Some(parent) = find_by_hash_key(shards, key).filter(|shard| shard.keys.0 < key) else {
        return;
    };
    let (number, (from, to)) = (parent.number, parent.keys);
    replace(shards, &[number], &[(from, key - 1), (key, to)], moment);
}

/// Merges two shards. Returns whether they are open and adjacent.
pub(super) fn merge(shards: &mut Vec<Shard>, one: i64, other: i64, moment: ReshardPoint) -> bool {
    let open = |number| {
        let mut open = shards.iter().filter(|shard| shard.closed.is_none());
        open.find(|shard| shard.number == number)
    };
    let (Some(a), Some(b)) = (open(one), open(other)) else {
        return false;
    };
    let keys = (a.keys.0.min(b.keys.0), a.keys.1.max(b.keys.1));
    let ends = (a.keys.1.min(b.keys.1), a.keys.0.max(b.keys.0));
    if ends.0.checked_add(1) != Some(ends.1) {
        return false;
    }
    replace(shards, &[one, other], &[keys], moment);
    true
}

/// Splits and merges shards until there is one for each of `count` equal ranges.
pub(super) fn scale(shards: &mut Vec<Shard>, count: usize, moment: ReshardPoint) {
    let starts: Vec<u128> = starts(count).collect();
    for start in &starts {
        split(shards, *start, moment);
    }
    for (index, start) in starts.iter().enumerate() {
        let end = starts.get(index + 1).map_or(u128::MAX, |next| next - 1);
        while let Some(left) = find_by_hash_key(shards, *start)
            && left.keys.1 < end
            && let Some(right) = find_by_hash_key(shards, left.keys.1 + 1)
        {
            let (one, other) = (left.number, right.number);
            merge(shards, one, other, moment);
        }
    }
}
