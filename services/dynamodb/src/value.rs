//! Items and their attribute values. A value that was deserialized is valid by itself, and has one
//! form: numbers are canonical, and sets and maps are sorted. So `==` is DynamoDB's equality.
//! Source: <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/CapacityUnitCalculations.html>

mod wire;

use std::cell::OnceCell;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

pub(crate) use self::wire::INVALID_VALUE;
use crate::error::{INVALID_PARAMETER, invalid, invalid_parameter};
use crate::response::to_raw;
use crate::{Number, RequestError, Result};

/// The largest item, in the bytes of [`Item::size`].
pub(crate) const ITEM_MAX_BYTES: usize = 400 << 10;
/// The most levels of an attribute, and so the most steps of a document path.
pub(crate) const LEVELS_MAX: usize = 32;
const NAME_MAX_BYTES: usize = 65_535;
pub(crate) const TOO_DEEP: &str = "Nesting Levels have exceeded supported limits: Attributes in the item have nested levels beyond supported limit";

/// The type of a key attribute, or of the elements of a set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScalarType {
    #[serde(rename = "S")]
    String,
    #[serde(rename = "N")]
    Number,
    #[serde(rename = "B")]
    Binary,
}

impl ScalarType {
    /// Returns the type descriptor, such as `S`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::String => "S",
            Self::Number => "N",
            Self::Binary => "B",
        }
    }
}

/// A value that has an order, and can be a key or an element of a set.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scalar {
    String(Box<str>),
    Number(Number),
    Binary(Box<[u8]>),
}

impl Scalar {
    pub(crate) fn kind(&self) -> ScalarType {
        match self {
            Self::String(_) => ScalarType::String,
            Self::Number(_) => ScalarType::Number,
            Self::Binary(_) => ScalarType::Binary,
        }
    }

    /// Returns the content of a string or a binary value.
    pub(crate) fn bytes(&self) -> Option<&[u8]> {
        match self {
            Self::String(text) => Some(text.as_bytes()),
            Self::Number(_) => None,
            Self::Binary(bytes) => Some(bytes),
        }
    }

    pub(crate) fn size(&self) -> usize {
        match self {
            Self::String(text) => text.len(),
            Self::Number(number) => number.size(),
            Self::Binary(bytes) => bytes.len(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttributeValue {
    Scalar(Scalar),
    /// At least one element. All have the same type, and they are sorted and distinct.
    Set(Vec<Scalar>),
    Bool(bool),
    Null,
    List(Vec<Self>),
    Map(Item),
}

impl From<Number> for AttributeValue {
    fn from(number: Number) -> Self {
        Self::Scalar(Scalar::Number(number))
    }
}

impl From<&str> for AttributeValue {
    fn from(text: &str) -> Self {
        Self::Scalar(Scalar::String(text.into()))
    }
}

impl AttributeValue {
    /// Creates a set. `kind` names it in errors.
    ///
    /// # Errors
    /// AWS's message, if there are no elements, equal ones, or ones of another type.
    pub(crate) fn set(kind: ScalarType, mut elements: Vec<Scalar>) -> Result<Self, String> {
        elements.sort_unstable();
        let reason = if elements.is_empty() {
            match kind {
                ScalarType::String => "An string set  may not be empty".to_owned(),
                ScalarType::Number => "An number set  may not be empty".to_owned(),
                ScalarType::Binary => "Binary sets should not be empty".to_owned(),
            }
        } else if elements.iter().any(|element| element.kind() != kind) {
            "The elements of a set must have the same type".to_owned()
        } else if let Some(pair) = elements.windows(2).find(|pair| pair[0] == pair[1]) {
            format!(
                "Input collection [{}, {}] contains duplicates.",
                pair[0], pair[1]
            )
        } else {
            return Ok(Self::Set(elements));
        };
        Err(format!("{INVALID_PARAMETER}: {reason}"))
    }

    pub(crate) fn as_scalar(&self) -> Option<&Scalar> {
        match self {
            Self::Scalar(scalar) => Some(scalar),
            _ => None,
        }
    }

    /// Returns the type descriptor, such as `SS`.
    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            Self::Scalar(scalar) => scalar.kind().name(),
            Self::Set(elements) => match elements.first().map(Scalar::kind) {
                Some(ScalarType::Number) => "NS",
                Some(ScalarType::Binary) => "BS",
                Some(ScalarType::String) | None => "SS",
            },
            Self::Bool(_) => "BOOL",
            Self::Null => "NULL",
            Self::List(_) => "L",
            Self::Map(_) => "M",
        }
    }

    /// Returns the bytes for which the value counts on AWS.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Scalar(scalar) => scalar.size(),
            Self::Set(elements) => elements.iter().map(Scalar::size).sum(),
            Self::Bool(_) | Self::Null => 1,
            Self::List(elements) => {
                3 + elements.len() + elements.iter().map(Self::size).sum::<usize>()
            }
            Self::Map(members) => 3 + members.len() + members.size(),
        }
    }

    /// Checks the depth of the value, and the names in it. `level` is 1 for a whole attribute.
    pub(crate) fn check(&self, level: usize) -> Result<()> {
        if level > LEVELS_MAX {
            return Err(invalid(TOO_DEEP));
        }
        match self {
            Self::List(elements) => elements.iter().try_for_each(|one| one.check(level + 1)),
            Self::Map(members) => members.check(level + 1),
            Self::Scalar(_) | Self::Set(_) | Self::Bool(_) | Self::Null => Ok(()),
        }
    }
}

/// The attributes of an item or a map, sorted by name.
// A tree would take more than 600 bytes for each small map.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Item(Vec<(Box<str>, AttributeValue)>);

impl Item {
    /// # Errors
    /// AWS's message, if two attributes have the same name.
    pub(crate) fn new(mut attributes: Vec<(Box<str>, AttributeValue)>) -> Result<Self, String> {
        attributes.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        if let Some(pair) = attributes.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            let name = &pair[0].0;
            return Err(format!("{INVALID_PARAMETER}: Duplicate attribute: {name}"));
        }
        attributes.shrink_to_fit();
        Ok(Self(attributes))
    }

    pub fn get(&self, name: &str) -> Option<&AttributeValue> {
        self.position(name).map(|at| &self.0[at].1)
    }

    pub(crate) fn get_mut(&mut self, name: &str) -> Option<&mut AttributeValue> {
        self.position(name).map(|at| &mut self.0[at].1)
    }

    pub(crate) fn insert(&mut self, name: &str, value: AttributeValue) {
        match self.find(name) {
            Ok(at) => self.0[at].1 = value,
            Err(at) => self.0.insert(at, (name.into(), value)),
        }
    }

    pub(crate) fn remove(&mut self, name: &str) {
        if let Some(at) = self.position(name) {
            self.0.remove(at);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &AttributeValue)> + Clone {
        self.0.iter().map(|(name, value)| (&**name, value))
    }

    pub(crate) fn into_attributes(self) -> Vec<(Box<str>, AttributeValue)> {
        self.0
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the bytes for which the item counts on AWS.
    pub fn size(&self) -> usize {
        self.iter()
            .map(|(name, value)| name.len() + value.size())
            .sum()
    }

    /// Checks the names and the depth of the attributes. `level` is 1 for an item.
    pub(crate) fn check(&self, level: usize) -> Result<()> {
        self.iter().try_for_each(|(name, value)| {
            check_name(name)?;
            value.check(level)
        })
    }

    fn position(&self, name: &str) -> Option<usize> {
        // Harmless: the error is only the place at which the name would be inserted.
        self.find(name).ok()
    }

    fn find(&self, name: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|(own, _)| (**own).cmp(name))
    }
}

/// Of attributes with the same name, the last one stays.
impl<'a> FromIterator<(&'a str, AttributeValue)> for Item {
    fn from_iter<I: IntoIterator<Item = (&'a str, AttributeValue)>>(attributes: I) -> Self {
        let mut item = Self::default();
        for (name, value) in attributes {
            item.insert(name, value);
        }
        item
    }
}

pub(crate) fn check_name(name: &str) -> Result<()> {
    match name.len() {
        // Those who read the item as a `serde_json::Value` would fail.
        _ if name == hearth_bounded::json::RESERVED_NAME => {
            Err(invalid_parameter("The attribute name is reserved"))
        }
        0 => Err(invalid_parameter("Empty attribute name")),
        1..=NAME_MAX_BYTES => Ok(()),
        _ => Err(invalid_parameter(
            "Attribute name is too large, must be less than 65536 bytes",
        )),
    }
}

/// An item as it is stored. It is parsed when its attributes are first needed.
#[derive(Debug)]
pub struct StoredItem {
    /// The bytes for which it counts on AWS.
    pub size: usize,
    pub json: String,
    attributes: OnceCell<Arc<Item>>,
}

impl StoredItem {
    pub fn new(size: usize, json: String) -> Self {
        Self {
            size,
            json,
            attributes: OnceCell::new(),
        }
    }

    pub(crate) fn from_attributes(attributes: Arc<Item>) -> Self {
        Self {
            size: attributes.size(),
            json: Box::<str>::from(to_raw(&*attributes)).into(),
            attributes: attributes.into(),
        }
    }

    /// # Errors
    /// The stored text is not an item.
    pub fn attributes(&self) -> Result<&Item> {
        if let Some(attributes) = self.attributes.get() {
            return Ok(attributes);
        }
        let parsed = serde_json::from_str(&self.json).map_err(unreadable)?;
        Ok(self.attributes.get_or_init(|| Arc::new(parsed)))
    }

    pub(crate) fn to_raw(&self) -> Result<Box<RawValue>> {
        RawValue::from_string(self.json.clone()).map_err(unreadable)
    }
}

/// The message has only the position, because the item's content must not reach a log.
fn unreadable(error: serde_json::Error) -> RequestError {
    RequestError::Internal(format!(
        "A stored item is invalid at byte {}.",
        error.column()
    ))
}
