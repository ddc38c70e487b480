//! The shards of a stream, and the position of a mapping in each. A shard is read once all records
//! of its parents are processed, so that the records of a key keep their order when a shard splits.

use std::collections::BTreeSet;

use hearth_core::ids::UnixMs;
use hearth_core::store::DocumentType;
use serde::{Deserialize, Serialize};

use super::record::time;
use crate::mapping::Mapping;

/// A shard as its stream lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shard {
    pub id: String,
    /// The ids of this shard's parent shards, which may no longer exist.
    pub parents: Vec<String>,
}

/// The position in a shard from which a mapping resumes reading.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardPosition {
    /// The oldest record.
    Oldest,
    /// The first record whose time is at or after this time.
    Since(UnixMs),
    /// The record after the one with this sequence number.
    After(String),
    /// All records of the shard are processed, and no more will arrive.
    End,
}

/// The progress of a mapping in a shard, as it is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardProgress {
    /// The position before which all records are processed.
    pub position: ShardPosition,
    /// Whether the function processed the last batch successfully. `None`: there has been no batch
    /// yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub is_ok: Option<bool>,
    /// The reason why the source cannot be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// The pseudo shard id that stands for the source as a whole. Its document holds the processing
/// result that the mapping shows. It sorts before all real shard ids.
pub const SOURCE: &str = "-";

impl DocumentType for ShardProgress {
    const KIND: &'static str = "lambda/event-source-position";
}

impl ShardProgress {
    /// Returns the name of the document that stores a mapping's progress in a shard. The name
    /// starts with the mapping's id.
    pub fn name(mapping: &str, shard: &str) -> String {
        format!("{mapping}/{shard}")
    }

    /// Creates a progress record that carries only a processing result and no meaningful position.
    /// It is used for sources without positions, and for the result of connecting to a source.
    pub fn result(is_ok: Option<bool>, problem: Option<String>) -> Self {
        Self {
            position: ShardPosition::Oldest,
            is_ok,
            problem,
        }
    }

    /// Returns `LastProcessingResult` of a mapping. A problem with the source takes precedence over
    /// a failure of the function, and a shard that is still read over one that is complete.
    pub fn worst_result<'a>(shards: impl Iterator<Item = &'a Self>) -> Option<String> {
        let results = shards.filter(|one| one.last_result().is_some());
        let worst = results.min_by_key(|one| {
            let is_complete = one.position == ShardPosition::End;
            (one.problem.is_none(), is_complete, one.is_ok)
        });
        worst?.last_result()
    }

    /// Returns the processing result of this shard.
    pub fn last_result(&self) -> Option<String> {
        if let Some(problem) = &self.problem {
            return Some(format!("PROBLEM: {problem}"));
        }
        let text = |is_ok| {
            if is_ok {
                "OK".to_owned()
            } else {
                "PROBLEM: Function call failed".to_owned()
            }
        };
        self.is_ok.map(text)
    }
}

impl ShardPosition {
    /// Returns the starting position in a shard that was never read. For a mapping that starts with
    /// the latest records, this is the mapping's creation time, because records that arrive before
    /// the first read would be lost otherwise.
    pub fn first(mapping: &Mapping) -> Self {
        let members = &mapping.members;
        let position: Option<String> = members.get("StartingPosition");
        match position.as_deref() {
            Some("LATEST") => Self::Since(mapping.made.unwrap_or(UnixMs(0))),
            Some("AT_TIMESTAMP") => {
                let at: f64 = members.get("StartingPositionTimestamp").unwrap_or_default();
                Self::Since(time(at))
            }
            _ => Self::Oldest,
        }
    }
}

/// Returns the shards to start reading now: those that are neither `read` nor `completed`, and whose
/// parents have ended or no longer exist.
pub fn next<'a>(
    listed: &'a [Shard],
    read: &BTreeSet<String>,
    completed: &BTreeSet<String>,
) -> Vec<&'a Shard> {
    let known: BTreeSet<&String> = listed.iter().map(|shard| &shard.id).collect();
    let is_open = |id: &String| known.contains(id) && !completed.contains(id);
    let is_next = |shard: &&Shard| {
        let is_new = !read.contains(&shard.id) && !completed.contains(&shard.id);
        is_new && !shard.parents.iter().any(is_open)
    };
    listed.iter().filter(is_next).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(ids: &[&str]) -> BTreeSet<String> {
        ids.iter().map(|id| (*id).to_owned()).collect()
    }

    #[test]
    fn a_shard_is_read_after_its_parents() {
        let shard = |id: &str, parents: &[&str]| Shard {
            id: id.to_owned(),
            parents: parents.iter().map(|id| (*id).to_owned()).collect(),
        };
        // In this list, the shard `a` has split, and `c` and `d` have merged. The parent of `a` no
        // longer exists.
        let listed = [
            shard("a", &["gone"]),
            shard("b", &["a"]),
            shard("c", &["a"]),
            shard("d", &[]),
            shard("e", &["c", "d"]),
        ];
        for (read, completed, expected) in [
            (&[][..], &[][..], &["a", "d"][..]),
            (&["a", "d"], &[], &[]),
            (&["d"], &["a"], &["b", "c"]),
            (&["b", "c"], &["a", "d"], &[]),
            (&["b"], &["a", "c", "d"], &["e"]),
        ] {
            let next = next(&listed, &set(read), &set(completed));
            let next: Vec<&str> = next.iter().map(|shard| shard.id.as_str()).collect();
            assert_eq!(next, expected, "{read:?} {completed:?}");
        }
    }

    #[test]
    fn a_complete_shard_does_not_hide_the_current_result() {
        let [idle, ok, failed] =
            [None, Some(true), Some(false)].map(|is_ok| ShardProgress::result(is_ok, None));
        let complete = ShardProgress {
            position: ShardPosition::End,
            ..failed.clone()
        };
        for (shards, expected) in [
            ([&idle, &idle], None),
            ([&complete, &ok], Some("OK")),
            ([&ok, &failed], Some("PROBLEM: Function call failed")),
        ] {
            assert_eq!(
                ShardProgress::worst_result(shards.into_iter()).as_deref(),
                expected
            );
        }
    }
}
