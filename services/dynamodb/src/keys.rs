//! The position of an item in a table or an index: bytes that sort as DynamoDB does. So every query
//! and scan reads ranges of one primary key. Positions are stored, so they must never change.
//!
//! A position has a digest of the partition key, then the sort keys. In an index, the item's position
//! in its table follows. Partition keys are digests because PostgreSQL limits the size of a key.

use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::{AttributeValue, Item, Number, Scalar, ScalarType};

/// The longest position. Keys within AWS's limits are shorter.
pub(crate) const POSITION_MAX_BYTES: usize = 2_600;
pub(crate) const PARTITION_KEY_MAX_BYTES: usize = 2_048;
const SORT_KEY_MAX_BYTES: usize = 1_024;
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
pub struct KeyAttribute {
    pub name: String,
    pub kind: ScalarType,
}

impl KeyAttribute {
    /// Returns a value if it has the attribute's type.
    pub(crate) fn accept<'a>(&self, value: &'a AttributeValue) -> Option<&'a Scalar> {
        value
            .as_scalar()
            .filter(|scalar| scalar.kind() == self.kind)
    }
}

/// The keys of a table or an index. A global index can have several attributes in each.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KeySchema {
    pub partition: Vec<KeyAttribute>,
    pub sort: Vec<KeyAttribute>,
}

/// The reason why a value cannot be that of a key attribute.
#[derive(Clone, Copy, Debug)]
pub(crate) enum KeyViolation<'a> {
    /// It has the value's type descriptor.
    WrongType(&'a KeyAttribute, &'static str),
    Empty(&'a KeyAttribute),
    /// It has the limit in bytes, which is for all attributes of the partition or the sort key.
    TooLarge(&'a KeyAttribute, usize),
}

/// The positions from `start` up to but not including `end`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range {
    pub start: Vec<u8>,
    pub end: Vec<u8>,
}

/// The operator of a [`KeyComparison`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyOperator {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    BeginsWith,
}

/// A condition on one attribute that a range can express.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyComparison<'a> {
    pub(crate) attribute: &'a str,
    pub(crate) operator: KeyOperator,
    pub(crate) value: &'a AttributeValue,
}

impl KeySchema {
    pub(crate) fn attributes(&self) -> impl Iterator<Item = &KeyAttribute> {
        self.partition.iter().chain(&self.sort)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.attributes().any(|key| key.name == name)
    }

    /// Returns the key attributes of an item.
    pub fn key_of(&self, item: &Item) -> Item {
        let value = |key: &'_ KeyAttribute| item.get(&key.name).cloned();
        let keys = self.attributes();
        keys.filter_map(|key| Some((&*key.name, value(key)?)))
            .collect()
    }

    /// Returns the position of an item or a key. `None` if a value is missing or has another type.
    pub fn position(&self, item: &Item) -> Option<Vec<u8>> {
        let mut position = self.partition_prefix(|name| item.get(name))?;
        for key in &self.sort {
            position.extend(terminated(key.accept(item.get(&key.name)?)?).bytes());
        }
        Some(position)
    }

    /// Returns the position of an item in an index with these keys.
    pub fn index_position(&self, item: &Item, in_table: &[u8]) -> Option<Vec<u8>> {
        let mut position = self.position(item)?;
        position.push(0);
        position.extend(in_table.iter().take(SUFFIX_BYTES));
        if in_table.len() > SUFFIX_BYTES {
            position.extend(short_digest(in_table));
        }
        Some(position)
    }

    /// Returns the range of the items whose only key is a number within two bounds.
    pub fn range_between(&self, lower: u64, upper: u64) -> Option<Range> {
        let attribute = &self.sort.first()?.name;
        let bounds = [lower, upper].map(|bound| AttributeValue::from(Number::from(bound)));
        let comparison = |operator, value| KeyComparison {
            attribute,
            operator,
            value,
        };
        self.range(&[
            comparison(KeyOperator::GreaterOrEqual, &bounds[0]),
            comparison(KeyOperator::LessOrEqual, &bounds[1]),
        ])
    }

    /// Checks the values of those key attributes that have one.
    pub(crate) fn check<'v>(
        &self,
        value_of: impl Fn(&str) -> Option<&'v AttributeValue>,
    ) -> Result<(), KeyViolation<'_>> {
        let keys = [
            (&self.partition, PARTITION_KEY_MAX_BYTES),
            (&self.sort, SORT_KEY_MAX_BYTES),
        ];
        for (attributes, limit) in keys {
            let mut bytes = 0;
            for (key, value) in attributes
                .iter()
                .filter_map(|key| Some((key, value_of(&key.name)?)))
            {
                let scalar = key.accept(value);
                let size = scalar
                    .ok_or_else(|| KeyViolation::WrongType(key, value.type_name()))?
                    .size();
                bytes += size;
                if size == 0 {
                    return Err(KeyViolation::Empty(key));
                }
                if bytes > limit {
                    return Err(KeyViolation::TooLarge(key, limit));
                }
            }
        }
        Ok(())
    }

    /// Returns the smallest range in which all comparisons can be true. `None` if they do not select
    /// one partition.
    pub(crate) fn range(&self, all: &[KeyComparison<'_>]) -> Option<Range> {
        let mut prefix = self.partition_prefix(|name| equal_value(all, name))?;
        let mut open = None;
        for key in &self.sort {
            let Some(value) = equal_value(all, &key.name).and_then(|value| key.accept(value))
            else {
                open = Some(key);
                break;
            };
            prefix.extend(terminated(value).bytes());
        }

        let mut range = Range {
            end: followed_by(&prefix, &[LAST]),
            start: prefix.clone(),
        };
        for one in all {
            let key = open.filter(|key| key.name == one.attribute);
            let Some(value) = key.and_then(|key| key.accept(one.value)) else {
                continue;
            };
            let begin = followed_by(&prefix, escape(&sortable_text(value)).as_bytes());
            let first = followed_by(&begin, END.as_bytes());
            let after = followed_by(&first, &[LAST]);
            match one.operator {
                KeyOperator::Equal => {}
                KeyOperator::Less => range.limit(first),
                KeyOperator::LessOrEqual => range.limit(after),
                KeyOperator::Greater => range.advance(after),
                KeyOperator::GreaterOrEqual => range.advance(first),
                KeyOperator::BeginsWith => {
                    range.limit(followed_by(&begin, &[LAST]));
                    range.advance(begin);
                }
            }
        }
        Some(range)
    }

    /// Returns the start of a partition's positions.
    fn partition_prefix<'a>(
        &self,
        value_of: impl Fn(&str) -> Option<&'a AttributeValue>,
    ) -> Option<Vec<u8>> {
        let values = self
            .partition
            .iter()
            .map(|key| key.accept(value_of(&key.name)?));
        let values: Vec<&Scalar> = values.collect::<Option<_>>()?;
        let text: String = match values[..] {
            [only] => sortable_text(only),
            _ => values.iter().copied().map(terminated).collect(),
        };
        let mut prefix =
            Vec::from_iter(values.first().copied().into_iter().flat_map(partition_hash));
        prefix.extend(short_digest(text.as_bytes()));
        Some(prefix)
    }
}

/// Returns the value of the first comparison that sets an attribute equal to one.
pub(crate) fn equal_value<'a>(all: &[KeyComparison<'a>], name: &str) -> Option<&'a AttributeValue> {
    let is_it =
        |one: &&KeyComparison<'_>| one.attribute == name && one.operator == KeyOperator::Equal;
    all.iter().find(is_it).map(|one| one.value)
}

/// Returns a value as text that sorts like it.
fn sortable_text(value: &Scalar) -> String {
    let number = match value {
        Scalar::String(text) => return format!("S:{text}"),
        Scalar::Binary(bytes) => return format!("B:{}", hex::encode(bytes)),
        Scalar::Number(number) => number,
    };
    // The sign, the exponent and 40 digits. A negative number has the complements of the last two.
    let (digits, exponent) = number.digits_and_exponent();
    let magnitude = format!("{:04}{digits:0<40}", exponent + 5_000);
    if digits.is_empty() {
        format!("N:1{:044}", 0)
    } else if number.is_negative() {
        let complement = magnitude
            .bytes()
            .map(|digit| char::from(b'9' - digit + b'0'));
        format!("N:0{}", complement.collect::<String>())
    } else {
        format!("N:2{magnitude}")
    }
}

/// Returns the three bytes that give scans the order and the segments that they have on AWS.
fn partition_hash(value: &Scalar) -> [u8; 3] {
    let mut context = md5::Context::new();
    context.consume("Outliers");
    match value {
        Scalar::String(text) => context.consume(&**text),
        Scalar::Number(number) => context.consume(base_100(number)),
        Scalar::Binary(bytes) => context.consume(bytes),
    }
    let [first, second, third, ..] = context.finalize().0;
    [first, second, third]
}

/// Returns a number in the format of Oracle's `NUMBER`, which is what AWS hashes: a byte for the
/// exponent, and one for each two digits.
fn base_100(number: &Number) -> Vec<u8> {
    let (digits, exponent) = number.digits_and_exponent();
    if digits.is_empty() {
        return vec![0x80];
    }
    let padding = if exponent % 2 == 0 { "" } else { "0" };
    let digits = [padding, &digits, "0"].concat();
    let pairs = digits.as_bytes().as_chunks().0.iter();
    let pairs = pairs.map(|[tens, ones]| (tens - b'0') * 10 + (ones - b'0'));
    let [exponent, ..] = ((exponent + 1).div_euclid(2) - 64).to_le_bytes();
    if number.is_negative() {
        let terminator = (pairs.len() < 20).then_some(102);
        let pairs = pairs.map(|pair| 101 - pair);
        [!exponent]
            .into_iter()
            .chain(pairs)
            .chain(terminator)
            .collect()
    } else {
        [exponent]
            .into_iter()
            .chain(pairs.map(|pair| pair + 1))
            .collect()
    }
}

fn escape(text: &str) -> String {
    text.replace('\u{1}', "\u{1}\u{3}")
        .replace('\0', "\u{1}\u{2}")
}

fn terminated(value: &Scalar) -> String {
    escape(&sortable_text(value)) + END
}

fn short_digest(bytes: &[u8]) -> Vec<u8> {
    digest(&SHA256, bytes).as_ref()[..DIGEST_BYTES].to_vec()
}

fn followed_by(bytes: &[u8], more: &[u8]) -> Vec<u8> {
    [bytes, more].concat()
}

impl Range {
    pub fn all() -> Self {
        Self::segment(0, 1)
    }

    /// Returns a segment of a parallel scan. `total` must be larger than `number`.
    pub(crate) fn segment(number: u64, total: u64) -> Self {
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

    pub fn contains(&self, position: &[u8]) -> bool {
        *self.start <= *position && *position < *self.end
    }

    /// Removes a position and those that are read before it.
    pub fn resume(&mut self, after: &[u8], is_forward: bool) {
        if is_forward {
            self.advance(followed_by(after, &[0]));
        } else {
            self.limit(after.to_vec());
        }
    }

    fn advance(&mut self, start: Vec<u8>) {
        self.start = start.max(std::mem::take(&mut self.start));
    }

    fn limit(&mut self, end: Vec<u8>) {
        self.end = end.min(std::mem::take(&mut self.end));
    }
}
