//! `ExpressionAttributeNames` and `ExpressionAttributeValues`.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::lexer::is_word_char;

use super::ParseResult;
use crate::error::invalid;
use crate::value::check_name;
use crate::{AttributeValue, Item, Result};

const PLACEHOLDER_MAX_BYTES: usize = 255;
/// "The combined length of all substitution variables in an expression cannot exceed 2 MB."
const SUBSTITUTIONS_MAX_BYTES: usize = 2 << 20;
const NAMES: &str = "ExpressionAttributeNames";
const VALUES: &str = "ExpressionAttributeValues";

/// Substitutions by their placeholders. An expression that uses one takes a reference, so the count
/// of references tells whether it is used.
type Substitutions<T> = BTreeMap<Box<str>, Arc<T>>;

#[derive(Debug)]
pub(super) struct Placeholders {
    names: Substitutions<str>,
    values: Substitutions<AttributeValue>,
}

impl Placeholders {
    pub(super) fn new(
        names: Option<BTreeMap<String, String>>,
        values: Option<Item>,
    ) -> Result<Self> {
        if names.as_ref().is_some_and(BTreeMap::is_empty) {
            return Err(invalid(format!("{NAMES} must not be empty")));
        }
        if values.as_ref().is_some_and(Item::is_empty) {
            return Err(invalid(format!("{VALUES} must not be empty")));
        }

        let (names, values) = (names.unwrap_or_default(), values.unwrap_or_default());
        let mut bytes = values.size();
        for (placeholder, name) in &names {
            check_placeholder(NAMES, '#', placeholder)?;
            check_name(name).map_err(|error| invalid_value(NAMES, placeholder, &error))?;
            bytes += placeholder.len() + name.len();
        }
        for (placeholder, value) in values.iter() {
            check_placeholder(VALUES, ':', placeholder)?;
            let checked = value.check(1);
            checked.map_err(|error| invalid_value(VALUES, placeholder, &error))?;
        }
        if bytes > SUBSTITUTIONS_MAX_BYTES {
            return Err(invalid(format!(
                "Combined size of {NAMES} and {VALUES} exceeds max size"
            )));
        }

        let names = names
            .into_iter()
            .map(|(key, name)| (key.into(), name.into()));
        let values = values.into_attributes().into_iter();
        Ok(Self {
            names: names.collect(),
            values: values.map(|(key, value)| (key, Arc::new(value))).collect(),
        })
    }

    pub(super) fn name(&self, placeholder: &str) -> ParseResult<Arc<str>> {
        self.names.get(placeholder).cloned().ok_or_else(|| {
            format!(
                "An expression attribute name used in the document path is not defined; attribute \
                 name: {placeholder}"
            )
        })
    }

    pub(super) fn value(&self, placeholder: &str) -> ParseResult<Arc<AttributeValue>> {
        self.values.get(placeholder).cloned().ok_or_else(|| {
            format!(
                "An expression attribute value used in expression is not defined; attribute \
                 value: {placeholder}"
            )
        })
    }

    /// Rejects placeholders that no expression has used. The expressions must still exist.
    pub(super) fn check_all_used(&self) -> Result<()> {
        check_used(NAMES, &self.names)?;
        check_used(VALUES, &self.values)
    }
}

fn check_used<T: ?Sized>(member: &str, all: &Substitutions<T>) -> Result<()> {
    let unused = all.iter().filter(|(_, one)| Arc::strong_count(one) == 1);
    let unused: Vec<&str> = unused.map(|(placeholder, _)| &**placeholder).collect();
    if unused.is_empty() {
        return Ok(());
    }
    Err(invalid(format!(
        "Value provided in {member} unused in expressions: keys: {{{}}}",
        unused.join(", ")
    )))
}

fn check_placeholder(member: &str, sigil: char, placeholder: &str) -> Result<()> {
    let word = placeholder.strip_prefix(sigil).unwrap_or_default();
    let problem = if placeholder.len() > PLACEHOLDER_MAX_BYTES {
        format!(
            "The expression attribute map contains a key that is too long; size of key: {}",
            placeholder.len()
        )
    } else if word.is_empty() || !word.chars().all(is_word_char) {
        format!("Syntax error; key: \"{placeholder}\"")
    } else {
        return Ok(());
    };
    Err(invalid(format!("{member} contains invalid key: {problem}")))
}

fn invalid_value(
    member: &str,
    placeholder: &str,
    error: &crate::RequestError,
) -> crate::RequestError {
    invalid(format!(
        "{member} contains invalid value: {error} for key {placeholder}"
    ))
}
