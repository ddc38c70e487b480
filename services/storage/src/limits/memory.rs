//! An estimate of the memory that DynamoDB's engine needs for a request.
//!
//! The engine parses each attribute of an item as a `serde_json::Value`, and copies that value once
//! for each level of lists and maps. Then it keeps a compact form. It may keep all other members of
//! a request as a `Value`.

use std::collections::BTreeMap;

use hearth_bounded::json::{ARRAY_BYTES, ELEMENT_BYTES, MEMBER_BYTES, OBJECT_BYTES, STRING_BYTES};

/// Bytes of a member in the compact form, besides its name and its value's content.
const COMPACT_MEMBER_BYTES: usize = 80;
/// Bytes of a list's element in the compact form, besides its content.
const COMPACT_ELEMENT_BYTES: usize = 48;

/// Where a JSON value is in a request, on the path from the request's root to its items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Position {
    Request,
    /// The tables of a batch.
    Tables,
    /// The list of writes of a batch or a transaction.
    Writes,
    Write,
    Item,
    Other,
}

impl Position {
    /// Returns the position of a member. An element of a list has an empty name.
    pub(super) fn child(self, name: &str) -> Self {
        match (self, name) {
            (Self::Request, "Item") => Self::Item,
            (Self::Request, "RequestItems") => Self::Tables,
            (Self::Request, "TransactItems") | (Self::Tables, _) => Self::Writes,
            (Self::Writes, "") => Self::Write,
            (Self::Write, "Put" | "PutRequest") => Self::Request,
            _ => Self::Other,
        }
    }
}

/// The memory of a JSON value, in bytes.
#[derive(Debug, Default)]
pub(super) struct Footprint {
    /// The memory that stays allocated during the request.
    retained: usize,
    /// The memory of the compact form.
    compact: usize,
    /// The peak temporary memory for parsing one attribute in the value.
    temporary: usize,
    /// Data about expression placeholders, by name. For an update expression it is the number of
    /// uses of each placeholder. For an object it is the compact size of each placeholder's value.
    placeholders: BTreeMap<String, usize>,
}

impl Footprint {
    pub(super) fn of_text(text: &str, is_update: bool) -> Self {
        let mut placeholders = BTreeMap::new();
        if is_update {
            for rest in text.split(':').skip(1) {
                let mut words = rest.split(|c: char| !c.is_alphanumeric() && c != '_');
                let name = format!(":{}", words.next().unwrap_or_default());
                *placeholders.entry(name).or_default() += 1;
            }
        }
        Self {
            retained: STRING_BYTES + text.len(),
            compact: STRING_BYTES + text.len(),
            temporary: 0,
            placeholders,
        }
    }

    pub(super) fn of_list() -> Self {
        Self {
            retained: ARRAY_BYTES,
            ..Self::default()
        }
    }

    pub(super) fn add_element(&mut self, element: &Self) {
        self.add(ELEMENT_BYTES, COMPACT_ELEMENT_BYTES, element);
    }

    fn add(&mut self, overhead: usize, compact_overhead: usize, child: &Self) {
        self.retained += overhead + child.retained;
        self.compact += compact_overhead + child.compact;
        self.temporary = self.temporary.max(child.temporary);
    }

    pub(super) fn total(&self) -> usize {
        self.retained + self.temporary
    }
}

/// The memory estimate for a JSON object whose members are still being read.
#[derive(Debug, Default)]
pub(super) struct ObjectFootprint {
    sum: Footprint,
    is_attribute: bool,
    uses: BTreeMap<String, usize>,
    sizes: BTreeMap<String, usize>,
}

impl ObjectFootprint {
    pub(super) fn add(&mut self, name: String, member: Footprint) {
        let compact = COMPACT_MEMBER_BYTES + name.len();
        self.sum.add(MEMBER_BYTES + name.len(), compact, &member);
        match &*name {
            "B" | "BOOL" | "BS" | "L" | "M" | "N" | "NS" | "NULL" | "S" | "SS" => {
                self.is_attribute = true;
            }
            "UpdateExpression" => self.uses = member.placeholders,
            "ExpressionAttributeValues" => self.sizes = member.placeholders,
            _ if name.starts_with(':') => drop(self.sum.placeholders.insert(name, member.compact)),
            _ => {}
        }
    }

    pub(super) fn finish(self, position: Position) -> Footprint {
        let mut sum = self.sum;
        if position == Position::Item {
            sum.retained = sum.compact;
            return sum;
        }
        sum.retained += OBJECT_BYTES;
        if self.is_attribute {
            sum.temporary += sum.retained;
        }
        // An update expression copies a placeholder's value each time it uses the placeholder.
        for (name, uses) in &self.uses {
            sum.retained += uses * self.sizes.get(name).unwrap_or(&0);
        }
        sum
    }
}
