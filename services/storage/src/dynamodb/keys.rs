//! The position of an item in a table or an index: bytes that sort as DynamoDB does. So every query
//! and scan reads ranges of one primary key.
//!
//! A position has a digest of the partition key, then the sort keys. In an index, the item's position
//! in its table follows. Partition keys are digests because PostgreSQL limits the size of a key.

use aws_lc_rs::digest::{SHA256, digest};
use dynoxide::storage::compute_hash_prefix;
use dynoxide::types::{ScalarAttributeType, normalize_dynamo_number};
use dynoxide::{AttributeValue, Item};
use serde::{Deserialize, Serialize};

/// The longest position. Keys within AWS's limits are shorter.
pub(super) const POSITION_MAX_BYTES: usize = 2_600;
const DIGEST_BYTES: usize = 16;
/// The bytes of a table's position that an index keeps. A longer one ends with its digest.
const SUFFIX_BYTES: usize = 200;
/// The end of each sort key. It sorts before every escaped character.
const END: &str = "\u{1}\u{1}";
/// A byte that sorts after all that can follow a key.
const LAST: u8 = 0xff;
/// The number of values that the first twelve bits of a position have. Segments divide them.
const BUCKETS: u64 = 4_096;

/// A key attribute.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct KeyAttribute {
    pub(super) name: String,
    pub(super) kind: ScalarAttributeType,
}

impl KeyAttribute {
    /// Returns the value as text that sorts like it. `None` if it has another type.
    fn encode(&self, value: &AttributeValue) -> Option<String> {
        match (&self.kind, value) {
            (ScalarAttributeType::S, AttributeValue::S(_))
            | (ScalarAttributeType::N, AttributeValue::N(_))
            | (ScalarAttributeType::B, AttributeValue::B(_)) => value.to_key_string(),
            _ => None,
        }
    }
}

/// The keys of a table or an index. A global index can have several attributes in each.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct KeySchema {
    pub(super) partition: Vec<KeyAttribute>,
    pub(super) sort: Vec<KeyAttribute>,
}

/// The key of an item in a table or an index.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) position: Vec<u8>,
    /// The partition key and the sort key as the evaluator's tables have them.
    pub(super) partition: String,
    pub(super) sort: String,
}

/// The positions from `start` up to but not including `end`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Range {
    pub(super) start: Vec<u8>,
    pub(super) end: Vec<u8>,
}

/// The operator of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operator {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    BeginsWith,
}

/// A condition on one attribute.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Comparison {
    pub(super) attribute: String,
    pub(super) operator: Operator,
    pub(super) value: AttributeValue,
}

fn escape(text: &str) -> String {
    text.replace('\u{1}', "\u{1}\u{3}")
        .replace('\0', "\u{1}\u{2}")
}

fn terminated(parts: &[String]) -> String {
    parts.iter().map(|part| escape(part) + END).collect()
}

/// Joins the attributes of one key as the evaluator does.
fn joined(parts: &[String]) -> String {
    match parts {
        [only] => only.clone(),
        parts => terminated(parts),
    }
}

fn short_digest(bytes: &[u8]) -> Vec<u8> {
    digest(&SHA256, bytes).as_ref()[..DIGEST_BYTES].to_vec()
}

fn followed_by(bytes: &[u8], more: &[u8]) -> Vec<u8> {
    [bytes, more].concat()
}

impl KeySchema {
    pub(super) fn attributes(&self) -> impl Iterator<Item = &KeyAttribute> {
        self.partition.iter().chain(&self.sort)
    }

    /// Returns the start of a partition's positions, and its key as text.
    fn partition<'a>(
        &self,
        value_of: &impl Fn(&str) -> Option<&'a AttributeValue>,
    ) -> Option<(Vec<u8>, String)> {
        let encode = |one: &KeyAttribute| one.encode(value_of(&one.name)?);
        let text = joined(
            &self
                .partition
                .iter()
                .map(encode)
                .collect::<Option<Vec<_>>>()?,
        );
        // These three bytes give scans the order and the segments that they have on AWS.
        let hash = match self.partition.first().and_then(|one| value_of(&one.name)) {
            Some(AttributeValue::N(number)) => {
                compute_hash_prefix(&AttributeValue::N(normalize_dynamo_number(number)))
            }
            Some(value) => compute_hash_prefix(value),
            None => String::new(),
        };
        // Harmless: the hash is hexadecimal.
        let hash = hex::decode(hash).ok()?;
        Some((followed_by(&hash, &short_digest(text.as_bytes())), text))
    }

    /// Returns the key with these values. `None` if one is missing or has another type.
    pub(super) fn key<'a>(
        &self,
        value_of: impl Fn(&str) -> Option<&'a AttributeValue>,
    ) -> Option<Key> {
        let (mut position, partition) = self.partition(&value_of)?;
        let encode = |one: &KeyAttribute| one.encode(value_of(&one.name)?);
        let parts = self.sort.iter().map(encode).collect::<Option<Vec<_>>>()?;
        position.extend(terminated(&parts).into_bytes());
        Some(Key {
            position,
            partition,
            sort: joined(&parts),
        })
    }

    pub(super) fn key_of(&self, item: &Item) -> Option<Key> {
        self.key(|name| item.get(name))
    }

    /// Returns the name of a key whose values exceed AWS's limit in an item, and that limit in bytes.
    pub(super) fn oversized_key(&self, item: &Item) -> Option<(&str, usize)> {
        let keys = [(&self.partition, 2_048), (&self.sort, 1_024)];
        keys.into_iter().find_map(|(attributes, limit)| {
            let values = attributes.iter().filter_map(|one| item.get(&one.name));
            let bytes: usize = values.map(AttributeValue::size).sum();
            Some((
                attributes.first().filter(|_| bytes > limit)?.name.as_str(),
                limit,
            ))
        })
    }

    /// Returns the position of an item in an index with these keys.
    pub(super) fn index_position(&self, item: &Item, in_table: &[u8]) -> Option<Vec<u8>> {
        let mut position = self.key_of(item)?.position;
        position.push(0);
        position.extend(in_table.iter().take(SUFFIX_BYTES));
        if in_table.len() > SUFFIX_BYTES {
            position.extend(short_digest(in_table));
        }
        Some(position)
    }

    /// Returns the key for which all comparisons can be true, if they allow only one.
    pub(super) fn only_key(&self, all: &[Comparison]) -> Option<Key> {
        self.key(|name| equal_value(all, name))
    }

    /// Returns the partition key and the smallest range in which all comparisons can be true.
    /// `None` if they do not select one partition.
    pub(super) fn range(&self, all: &[Comparison]) -> Option<(String, Range)> {
        let (mut prefix, partition) = self.partition(&|name| equal_value(all, name))?;
        let mut open = None;
        for attribute in &self.sort {
            let value = equal_value(all, &attribute.name);
            let Some(text) = value.and_then(|value| attribute.encode(value)) else {
                open = Some(attribute);
                break;
            };
            prefix.extend((escape(&text) + END).into_bytes());
        }
        let mut range = Range {
            end: followed_by(&prefix, &[LAST]),
            start: prefix.clone(),
        };
        for one in all {
            let attribute = open.filter(|attribute| attribute.name == one.attribute);
            let Some(text) = attribute.and_then(|attribute| attribute.encode(&one.value)) else {
                continue;
            };
            let begin = followed_by(&prefix, escape(&text).as_bytes());
            let first = followed_by(&begin, END.as_bytes());
            let after = followed_by(&first, &[LAST]);
            match one.operator {
                Operator::Equal => {}
                Operator::Less => range.limit(first),
                Operator::LessOrEqual => range.limit(after),
                Operator::Greater => range.advance(after),
                Operator::GreaterOrEqual => range.advance(first),
                Operator::BeginsWith => {
                    range.limit(followed_by(&begin, &[LAST]));
                    range.advance(begin);
                }
            }
        }
        Some((partition, range))
    }
}

fn equal_value<'a>(all: &'a [Comparison], name: &str) -> Option<&'a AttributeValue> {
    let is_it = |one: &&Comparison| one.attribute == name && one.operator == Operator::Equal;
    all.iter().find(is_it).map(|one| &one.value)
}

impl Range {
    pub(super) fn all() -> Self {
        Self::segment(0, 1)
    }

    /// Returns a segment of a parallel scan. `total` must be larger than `number`.
    pub(super) fn segment(number: u64, total: u64) -> Self {
        // Harmless: only the end of the last segment is too large, and it follows all positions.
        let boundary = |number: u64| match u16::try_from((BUCKETS * number).div_ceil(total) << 4) {
            Ok(bits) => bits.to_be_bytes().to_vec(),
            Err(_) => vec![LAST; 2 * DIGEST_BYTES],
        };
        Self {
            start: boundary(number),
            end: boundary(number + 1),
        }
    }

    fn advance(&mut self, start: Vec<u8>) {
        self.start = start.max(std::mem::take(&mut self.start));
    }

    fn limit(&mut self, end: Vec<u8>) {
        self.end = end.min(std::mem::take(&mut self.end));
    }

    /// Removes a position and those that are read before it.
    pub(super) fn resume(&mut self, after: &[u8], is_forward: bool) {
        if is_forward {
            self.advance(followed_by(after, &[0]));
        } else {
            self.limit(after.to_vec());
        }
    }
}
