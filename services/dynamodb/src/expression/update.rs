//! Updates. All operands are read from the item as it was before. Source:
//! <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/Expressions.UpdateExpressions.html>

use std::sync::Arc;

use hearth_bounded::Allowance;

use super::condition::misplaced;
use super::parser::{Node, Parser};
use super::path::{Path, Step, check_disjoint};
use super::projection::project;
use super::{ParseResult, operands, requires_path, wrong_operand_type};
use crate::error::invalid;
use crate::value::{ITEM_MAX_BYTES, check_name};
use crate::{AttributeValue, Item, Number, RequestError, Result, Scalar};

/// The bytes that an update may copy. All copies become part of the item, except for the operands of
/// arithmetic and the headers of appended lists. The margin covers those.
const COPIES_MAX_BYTES: usize = ITEM_MAX_BYTES + (16 << 10);

/// The right side of an assignment.
#[derive(Debug)]
pub(super) enum Term {
    Path(Path),
    Value(Arc<AttributeValue>),
    IfNotExists(Path, Box<Self>),
    ListAppend(Box<[Self; 2]>),
    Sum(Box<[Self; 2]>),
    Difference(Box<[Self; 2]>),
}

#[derive(Debug)]
pub(super) enum UpdateAction {
    Set(Term),
    Remove,
    /// Adds to a number or a set. The legacy parameter can also append to a list.
    Add(Arc<AttributeValue>),
    /// Removes the elements of a set from a set.
    Delete(Arc<AttributeValue>),
}

/// The actions of an update, sorted by their disjoint paths.
#[derive(Debug, Default)]
pub(crate) struct Update(Vec<(Path, UpdateAction)>);

impl Update {
    pub(super) fn new(mut actions: Vec<(Path, UpdateAction)>) -> ParseResult<Self> {
        actions.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        check_disjoint(actions.iter().map(|(path, _)| path))?;
        Ok(Self(actions))
    }

    /// Reads the clauses of an update expression, or of PartiQL's `UPDATE`, which may repeat them.
    pub(super) fn parse(parser: &mut Parser<'_>) -> ParseResult<Self> {
        let keywords: &[&str] = if parser.is_partiql() {
            &["SET", "REMOVE"]
        } else {
            &["SET", "REMOVE", "ADD", "DELETE"]
        };
        let (mut actions, mut seen) = (Vec::new(), Vec::new());
        while let Some(keyword) = keywords.iter().find(|keyword| parser.accept(keyword)) {
            if seen.contains(keyword) && !parser.is_partiql() {
                return Err(format!(
                    "The \"{keyword}\" section can only be used once in an update expression;"
                ));
            }
            seen.push(*keyword);
            actions.extend(parser.separated(",", |parser| parse_action(parser, keyword))?);
        }
        if actions.is_empty() {
            return Err(parser.syntax_error());
        }
        Self::new(actions)
    }

    /// Returns the top-level attributes that the update changes.
    pub(crate) fn attributes(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(path, _)| &*path.attribute)
    }

    /// Returns the top-level attributes that the update changes or reads.
    pub(crate) fn named_attributes(&self) -> Vec<&str> {
        let (mut names, mut terms) = (Vec::from_iter(self.attributes()), Vec::new());
        for (_, action) in &self.0 {
            if let UpdateAction::Set(term) = action {
                terms.push(term);
            }
        }
        while let Some(term) = terms.pop() {
            match term {
                Term::Path(path) => names.push(&path.attribute),
                Term::Value(_) => {}
                Term::IfNotExists(path, default) => {
                    names.push(&path.attribute);
                    terms.push(default);
                }
                Term::ListAppend(both) | Term::Sum(both) | Term::Difference(both) => {
                    terms.extend(both.iter());
                }
            }
        }
        names
    }

    /// Whether the update can only take something from an item. Then it creates none.
    pub(crate) fn only_removes(&self) -> bool {
        let removes = |(_, action): &(Path, UpdateAction)| {
            matches!(action, UpdateAction::Remove | UpdateAction::Delete(_))
        };
        !self.0.is_empty() && self.0.iter().all(removes)
    }

    /// Returns the parts of an item at the paths of the update.
    pub(crate) fn project(&self, item: &Item) -> Item {
        project(
            item,
            &self.0.iter().map(|(path, _)| path).collect::<Vec<_>>(),
        )
    }

    /// Returns the updated item. It allocates little more than two items of the largest size.
    ///
    /// # Errors
    /// An operand is missing or has a wrong type, a path has no parent, or the item gets too large.
    pub(crate) fn apply(&self, old: &Item) -> Result<Item> {
        let copies = Allowance::new(COPIES_MAX_BYTES);
        let mut changes = Vec::with_capacity(self.0.len());
        for (path, action) in &self.0 {
            let value = action.evaluate(path.resolve(old), old, &copies)?;
            if let Some(value) = &value {
                check_name(match path.steps.last() {
                    Some(Step::Name(name)) => name,
                    Some(Step::Index(_)) | None => &path.attribute,
                })?;
                value.check(path.steps.len() + 1)?;
            }
            changes.push((path, value));
        }

        // Indexes refer to the old lists. So elements are removed last, and from the end.
        let (mut new, mut removals) = (old.clone(), Vec::new());
        for (path, value) in changes {
            let place = Place::find(&mut new, path)?;
            match value {
                Some(value) => place.set(value),
                None if path.resolve(old).is_some() => removals.push(path),
                None => {}
            }
        }
        for path in removals.into_iter().rev() {
            Place::find(&mut new, path)?.remove();
        }
        if new.size() > ITEM_MAX_BYTES {
            return Err(too_large());
        }
        Ok(new)
    }
}

fn parse_action(parser: &mut Parser<'_>, keyword: &str) -> ParseResult<(Path, UpdateAction)> {
    let path = parser.path()?;
    let action = match keyword {
        "REMOVE" => UpdateAction::Remove,
        "SET" => {
            parser.expect("=")?;
            match parser.sum()? {
                Node::Call(function, nodes)
                    if parser.is_partiql() && function.starts_with("set_") =>
                {
                    set_function(&path, &function, nodes)?
                }
                node => UpdateAction::Set(Term::assigned(node)?),
            }
        }
        _ => {
            let value = parser.value()?;
            match (keyword, value.type_name()) {
                ("ADD", "N" | "SS" | "NS" | "BS") => UpdateAction::Add(value),
                ("DELETE", "SS" | "NS" | "BS") => UpdateAction::Delete(value),
                (_, type_name) => return Err(wrong_operand_type(keyword, type_name)),
            }
        }
    };
    Ok((path, action))
}

/// Translates PartiQL's `path = set_add(path, set)` or `set_delete`.
fn set_function(target: &Path, function: &str, nodes: Vec<Node>) -> ParseResult<UpdateAction> {
    let action = match function {
        "set_add" => UpdateAction::Add,
        "set_delete" => UpdateAction::Delete,
        _ => return Err(format!("Invalid function name; function: {function}")),
    };
    match operands(function, nodes)? {
        [Node::Path(path), Node::Value(set)]
            if path == *target && matches!(*set, AttributeValue::Set(_)) =>
        {
            Ok(action(set))
        }
        _ => Err(format!(
            "The arguments to {function} must be the assigned path and a value with type SET"
        )),
    }
}

impl UpdateAction {
    /// Returns the new value for a path that has the value `current`. `None` removes it.
    fn evaluate(
        &self,
        current: Option<&AttributeValue>,
        item: &Item,
        copies: &Allowance,
    ) -> Result<Option<AttributeValue>> {
        use AttributeValue::{List, Set};

        Ok(match (self, current) {
            (Self::Set(term), _) => Some(term.evaluate(item, copies)?),
            (Self::Remove, _) | (Self::Delete(_), None) => None,
            (Self::Add(value), None) => Some(copy(value, copies)?),
            (Self::Add(value) | Self::Delete(value), Some(current))
                if value.type_name() != current.type_name() =>
            {
                return Err(wrong_type());
            }
            (Self::Add(value), Some(current)) => Some(match (copy(current, copies)?, &**value) {
                (Set(mut elements), Set(more)) => {
                    let is_new = |one: &&Scalar| elements.binary_search(one).is_err();
                    let more: Vec<&Scalar> = more.iter().filter(is_new).collect();
                    let bytes = more.iter().map(|one| one.size()).sum();
                    copies.spend(bytes).map_err(|_| too_large())?;
                    elements.extend(more.into_iter().cloned());
                    elements.sort();
                    Set(elements)
                }
                (list @ List(_), more) => append(list, copy(more, copies)?)?,
                (number, more) => calculate(&number, more, Number::add)?,
            }),
            (Self::Delete(value), Some(current)) => {
                let (Set(elements), Set(removed)) = (current, &**value) else {
                    return Err(wrong_type());
                };
                let kept = elements
                    .iter()
                    .filter(|one| removed.binary_search(one).is_err());
                let kept: Vec<Scalar> = kept.cloned().collect();
                (!kept.is_empty()).then_some(Set(kept))
            }
        })
    }
}

impl Term {
    /// Builds the whole right side, which is the only place for arithmetic.
    fn assigned(node: Node) -> ParseResult<Self> {
        match node {
            Node::Call(sign, nodes) if sign == "+" => Self::pair("+", "N", nodes).map(Self::Sum),
            Node::Call(sign, nodes) if sign == "-" => {
                Self::pair("-", "N", nodes).map(Self::Difference)
            }
            node => Self::new(node),
        }
    }

    fn new(node: Node) -> ParseResult<Self> {
        match node {
            Node::Path(path) => Ok(Self::Path(path)),
            Node::Value(value) => Ok(Self::Value(value)),
            Node::Call(function, nodes) if function == "list_append" => {
                // AWS allows `if_not_exists` as an operand, but not this function itself.
                let is_nested =
                    |node: &&Node| matches!(node, Node::Call(inner, _) if *inner == function);
                if let Some(nested) = nodes.iter().find(is_nested) {
                    return Err(misplaced(nested));
                }
                Self::pair(&function, "L", nodes).map(Self::ListAppend)
            }
            Node::Call(function, nodes) if function == "if_not_exists" => {
                let [Node::Path(path), fallback] = operands(&function, nodes)? else {
                    return Err(requires_path(&function));
                };
                Ok(Self::IfNotExists(path, Self::new(fallback)?.into()))
            }
            other => Err(misplaced(&other)),
        }
    }

    /// Builds the operands of an operator that needs two of one type.
    fn pair(operator: &str, type_name: &str, nodes: Vec<Node>) -> ParseResult<Box<[Self; 2]>> {
        let [left, right] = operands(operator, nodes)?;
        let both = [Self::new(left)?, Self::new(right)?];
        for term in &both {
            if let Self::Value(value) = term
                && value.type_name() != type_name
            {
                return Err(wrong_operand_type(operator, value.type_name()));
            }
        }
        Ok(both.into())
    }

    fn evaluate(&self, item: &Item, copies: &Allowance) -> Result<AttributeValue> {
        let operand = |term: &Self| term.evaluate(item, copies);
        match self {
            Self::Path(path) => match path.resolve(item) {
                Some(value) => copy(value, copies),
                None => Err(invalid(
                    "The provided expression refers to an attribute that does not exist in the item",
                )),
            },
            Self::Value(value) => copy(value, copies),
            Self::IfNotExists(path, fallback) => match path.resolve(item) {
                Some(value) => copy(value, copies),
                None => operand(fallback),
            },
            Self::ListAppend(both) => append(operand(&both[0])?, operand(&both[1])?),
            Self::Sum(both) => calculate(&operand(&both[0])?, &operand(&both[1])?, Number::add),
            Self::Difference(both) => {
                calculate(&operand(&both[0])?, &operand(&both[1])?, Number::subtract)
            }
        }
    }
}

/// The place of a path's value in its parent.
enum Place<'a> {
    Member(&'a mut Item, &'a str),
    Element(&'a mut Vec<AttributeValue>, usize),
}

impl<'a> Place<'a> {
    fn find(item: &'a mut Item, path: &'a Path) -> Result<Self> {
        let Some((last, steps)) = path.steps.split_last() else {
            return Ok(Self::Member(item, &path.attribute));
        };
        let attribute = item.get_mut(&path.attribute);
        let parent = steps
            .iter()
            .fold(attribute, |value, step| step.resolve_mut(value?));
        match (parent, last) {
            (Some(AttributeValue::Map(members)), Step::Name(name)) => {
                Ok(Self::Member(members, name))
            }
            (Some(AttributeValue::List(elements)), Step::Index(index)) => {
                Ok(Self::Element(elements, *index))
            }
            _ => Err(invalid(
                "The document path provided in the update expression is invalid for update",
            )),
        }
    }

    /// An index after the end of a list appends the value.
    fn set(self, value: AttributeValue) {
        match self {
            Self::Member(members, name) => members.insert(name, value),
            Self::Element(elements, index) if index < elements.len() => elements[index] = value,
            Self::Element(elements, _) => elements.push(value),
        }
    }

    fn remove(self) {
        match self {
            Self::Member(members, name) => members.remove(name),
            Self::Element(elements, index) if index < elements.len() => {
                drop(elements.remove(index))
            }
            Self::Element(..) => {}
        }
    }
}

fn copy(value: &AttributeValue, copies: &Allowance) -> Result<AttributeValue> {
    copies.spend(value.size()).map_err(|_| too_large())?;
    Ok(value.clone())
}

fn append(left: AttributeValue, right: AttributeValue) -> Result<AttributeValue> {
    let (AttributeValue::List(mut elements), AttributeValue::List(more)) = (left, right) else {
        return Err(wrong_type());
    };
    elements.extend(more);
    Ok(AttributeValue::List(elements))
}

fn calculate(
    left: &AttributeValue,
    right: &AttributeValue,
    operation: fn(&Number, &Number) -> ParseResult<Number>,
) -> Result<AttributeValue> {
    match (left.as_scalar(), right.as_scalar()) {
        (Some(Scalar::Number(left)), Some(Scalar::Number(right))) => {
            operation(left, right).map(Into::into).map_err(invalid)
        }
        _ => Err(wrong_type()),
    }
}

fn wrong_type() -> RequestError {
    invalid("An operand in the update expression has an incorrect data type")
}

fn too_large() -> RequestError {
    invalid("Item size to update has exceeded the maximum allowed size")
}
