//! Document paths, such as `a.b[0]`.

use std::fmt;
use std::sync::Arc;

use super::ParseResult;
use crate::{AttributeValue, Item};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    Name(Arc<str>),
    Index(usize),
}

impl Step {
    fn resolve<'a>(&self, value: &'a AttributeValue) -> Option<&'a AttributeValue> {
        match (self, value) {
            (Self::Name(name), AttributeValue::Map(members)) => members.get(name),
            (Self::Index(index), AttributeValue::List(elements)) => elements.get(*index),
            _ => None,
        }
    }

    pub(super) fn resolve_mut<'a>(
        &self,
        value: &'a mut AttributeValue,
    ) -> Option<&'a mut AttributeValue> {
        match (self, value) {
            (Self::Name(name), AttributeValue::Map(members)) => members.get_mut(name),
            (Self::Index(index), AttributeValue::List(elements)) => elements.get_mut(*index),
            _ => None,
        }
    }
}

/// Paths sort so that one is directly before those that continue it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Path {
    pub(crate) attribute: Arc<str>,
    /// The steps into the attribute's value.
    pub(super) steps: Vec<Step>,
}

impl Path {
    pub(super) fn new(attribute: impl Into<Arc<str>>) -> Self {
        Self {
            attribute: attribute.into(),
            steps: Vec::new(),
        }
    }

    pub(crate) fn is_nested(&self) -> bool {
        !self.steps.is_empty()
    }

    pub(super) fn resolve<'a>(&self, item: &'a Item) -> Option<&'a AttributeValue> {
        let mut steps = self.steps.iter();
        steps.try_fold(item.get(&self.attribute)?, |value, step| {
            step.resolve(value)
        })
    }
}

/// Writes the path as AWS's messages do: `[a, b, [0]]`.
impl fmt::Display for Path {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "[{}", self.attribute)?;
        for step in &self.steps {
            match step {
                Step::Name(name) => write!(formatter, ", {name}")?,
                Step::Index(index) => write!(formatter, ", [{index}]")?,
            }
        }
        formatter.write_str("]")
    }
}

/// Rejects sorted paths if one contains another, or if two take one value for a map and a list.
pub(super) fn check_disjoint<'a>(
    sorted: impl Iterator<Item = &'a Path> + Clone,
) -> ParseResult<()> {
    for (one, next) in sorted.clone().zip(sorted.skip(1)) {
        if one.attribute != next.attribute {
            continue;
        }
        let mut steps = one.steps.iter().zip(&next.steps);
        let problem = match steps.find(|(own, other)| own != other) {
            None => "overlap",
            Some((Step::Name(_), Step::Index(_))) => "conflict",
            Some(_) => continue,
        };
        return Err(format!(
            "Two document paths {problem} with each other; must remove or rewrite one of these \
             paths; path one: {one}, path two: {next}"
        ));
    }
    Ok(())
}
