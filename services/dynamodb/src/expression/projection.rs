//! Projections: the parts of an item that a response has.

use std::collections::BTreeSet;

use super::parser::Parser;
use super::path::{Path, Step, check_disjoint};
use super::{ParseResult, STEP_WORK};
use crate::{AttributeValue, Item};

#[derive(Debug)]
pub(crate) struct Projection {
    /// They are sorted and distinct. Only in a flat projection may one contain another, so a value is
    /// copied at most once for each of its levels.
    paths: Vec<Path>,
    /// Whether each value is an attribute of the result, as in PartiQL, instead of staying nested.
    is_flat: bool,
}

impl Projection {
    pub(super) fn new(mut paths: Vec<Path>) -> ParseResult<Self> {
        paths.sort_unstable();
        check_disjoint(paths.iter())?;
        let is_flat = false;
        Ok(Self { paths, is_flat })
    }

    pub(super) fn parse(parser: &mut Parser<'_>) -> ParseResult<Self> {
        let paths = parser.separated(",", Parser::path)?;
        if !parser.is_partiql() {
            return Self::new(paths);
        }
        Ok(Self {
            paths: Vec::from_iter(BTreeSet::from_iter(paths)),
            is_flat: true,
        })
    }

    /// Returns the work of a projection that does not depend on the item, in examined bytes.
    pub(crate) fn fixed_work(&self) -> usize {
        self.paths.len() * STEP_WORK
    }

    /// Returns the top-level attributes that the projection reads.
    pub(crate) fn attributes(&self) -> impl Iterator<Item = &str> {
        self.paths.iter().map(|path| &*path.attribute)
    }

    pub(crate) fn apply(&self, item: &Item) -> Item {
        if !self.is_flat {
            return project(item, &Vec::from_iter(&self.paths));
        }
        let mut flat = Item::default();
        for path in &self.paths {
            if let Some(value) = path.resolve(item) {
                flat.insert(&column_name(path), value.clone());
            }
        }
        flat
    }
}

/// Returns PartiQL's name for the value of a path: its last name, with the indexes after that.
fn column_name(path: &Path) -> String {
    let steps = path.steps.iter();
    steps.fold(path.attribute.to_string(), |name, step| match step {
        Step::Name(next) => next.to_string(),
        Step::Index(index) => format!("{name}[{index}]"),
    })
}

/// Returns the parts of an item at sorted, disjoint paths. The elements of a list move together.
pub(super) fn project(item: &Item, paths: &[&Path]) -> Item {
    let attributes = paths.chunk_by(|one, next| one.attribute == next.attribute);
    let projected = attributes.filter_map(|paths| {
        let name = &*paths[0].attribute;
        Some((name, project_value(item.get(name)?, paths, 0)?))
    });
    projected.collect()
}

/// Projects a value to which the first `depth` steps of all paths lead. `None` if nothing is found.
fn project_value(value: &AttributeValue, paths: &[&Path], depth: usize) -> Option<AttributeValue> {
    if paths[0].steps.len() == depth {
        return Some(value.clone());
    }

    let (mut members, mut elements) = (Item::default(), Vec::new());
    for paths in paths.chunk_by(|one, next| one.steps[depth] == next.steps[depth]) {
        let part = |part: Option<&AttributeValue>| project_value(part?, paths, depth + 1);
        match (&paths[0].steps[depth], value) {
            (Step::Name(name), AttributeValue::Map(all)) => {
                if let Some(member) = part(all.get(name)) {
                    members.insert(name, member);
                }
            }
            (Step::Index(index), AttributeValue::List(all)) => {
                elements.extend(part(all.get(*index)))
            }
            _ => {}
        }
    }
    if elements.is_empty() {
        (!members.is_empty()).then_some(AttributeValue::Map(members))
    } else {
        Some(AttributeValue::List(elements))
    }
}
