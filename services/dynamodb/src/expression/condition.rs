//! Conditions and filters. A wrong type is an error in a constant, and makes a predicate false in an
//! item. Source:
//! <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/Expressions.OperatorsAndFunctions.html>

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use super::parser::Node;
use super::path::Path;
use super::{ParseResult, STEP_WORK, operands, requires_path, wrong_operand_type};
use crate::{AttributeValue, Item, Number, Scalar};

const IN_OPERANDS_MAX: usize = 100;
const TYPE_NAMES: [&str; 10] = ["B", "BOOL", "BS", "L", "M", "N", "NS", "NULL", "S", "SS"];
const PREDICATES: [&str; 5] = [
    "attribute_exists",
    "attribute_not_exists",
    "attribute_type",
    "begins_with",
    "contains",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Comparator {
    pub(super) fn from_symbol(symbol: &str) -> Option<Self> {
        Some(match symbol {
            "=" => Self::Equal,
            "<>" | "!=" => Self::NotEqual,
            "<" => Self::Less,
            "<=" => Self::LessOrEqual,
            ">" => Self::Greater,
            ">=" => Self::GreaterOrEqual,
            _ => return None,
        })
    }

    pub(crate) fn symbol(self) -> &'static str {
        match self {
            Self::Equal => "=",
            Self::NotEqual => "<>",
            Self::Less => "<",
            Self::LessOrEqual => "<=",
            Self::Greater => ">",
            Self::GreaterOrEqual => ">=",
        }
    }

    /// Returns the comparator that has the same meaning when the operands change sides.
    pub(crate) fn mirrored(self) -> Self {
        match self {
            Self::Equal | Self::NotEqual => self,
            Self::Less => Self::Greater,
            Self::LessOrEqual => Self::GreaterOrEqual,
            Self::Greater => Self::Less,
            Self::GreaterOrEqual => Self::LessOrEqual,
        }
    }

    /// A missing value is unequal to everything, and neither less nor greater.
    fn holds(self, left: Option<&AttributeValue>, right: Option<&AttributeValue>) -> bool {
        let is_equal = || left.is_some() && left == right;
        let has_order = |test: fn(Ordering) -> bool| {
            same_scalars(left, right).is_some_and(|(left, right)| test(left.cmp(right)))
        };
        match self {
            Self::Equal => is_equal(),
            Self::NotEqual => !is_equal(),
            Self::Less => has_order(Ordering::is_lt),
            Self::LessOrEqual => has_order(Ordering::is_le),
            Self::Greater => has_order(Ordering::is_gt),
            Self::GreaterOrEqual => has_order(Ordering::is_ge),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Operand {
    Path(Path),
    Value(Arc<AttributeValue>),
    /// `size()` of a path or a value.
    Size(Box<Self>),
}

impl Operand {
    fn new(node: Node) -> ParseResult<Self> {
        match node {
            Node::Path(path) => Ok(Self::Path(path)),
            Node::Value(value) => Ok(Self::Value(value)),
            Node::Call(function, all) if function == "size" => {
                let [operand] = operands("size", all)?;
                let operand = Self::new(operand)?;
                operand.check_type("size", |name| !matches!(name, "N" | "BOOL" | "NULL"))?;
                Ok(Self::Size(operand.into()))
            }
            other => Err(misplaced(&other)),
        }
    }

    pub(crate) fn as_value(&self) -> Option<&AttributeValue> {
        match self {
            Self::Value(value) => Some(value),
            Self::Path(_) | Self::Size(_) => None,
        }
    }

    /// Returns the path that the operand reads.
    fn path(&self) -> Option<&Path> {
        match self {
            Self::Path(path) => Some(path),
            Self::Value(_) => None,
            Self::Size(operand) => operand.path(),
        }
    }

    /// Rejects an operand whose type is known without an item, unless that type is allowed.
    fn check_type(&self, operator: &str, is_allowed: fn(&str) -> bool) -> ParseResult<()> {
        let type_name = match self {
            Self::Path(_) => return Ok(()),
            Self::Value(value) => value.type_name(),
            Self::Size(_) => "N",
        };
        if is_allowed(type_name) {
            Ok(())
        } else {
            Err(wrong_operand_type(operator, type_name))
        }
    }

    fn evaluate<'a>(&'a self, item: &'a Item) -> Option<Cow<'a, AttributeValue>> {
        match self {
            Self::Path(path) => path.resolve(item).map(Cow::Borrowed),
            Self::Value(value) => Some(Cow::Borrowed(value)),
            Self::Size(operand) => {
                let size = match &*operand.evaluate(item)? {
                    // AWS counts as Java does.
                    AttributeValue::Scalar(Scalar::String(text)) if !text.is_ascii() => {
                        text.encode_utf16().count()
                    }
                    AttributeValue::Scalar(scalar) => scalar.bytes()?.len(),
                    AttributeValue::Set(elements) => elements.len(),
                    AttributeValue::List(elements) => elements.len(),
                    AttributeValue::Map(members) => members.len(),
                    AttributeValue::Bool(_) | AttributeValue::Null => return None,
                };
                Some(Cow::Owned(Number::from(size as u64).into()))
            }
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Condition {
    Compare(Comparator, [Operand; 2]),
    /// A value with its lower and its upper bound.
    Between(Box<[Operand; 3]>),
    In(Operand, Vec<Operand>),
    Exists(Path),
    /// The second operand is a type descriptor.
    HasType([Operand; 2]),
    BeginsWith([Operand; 2]),
    Contains([Operand; 2]),
    Not(Box<Self>),
    And(Vec<Self>),
    Or(Vec<Self>),
}

impl Condition {
    pub(super) fn new(node: Node) -> ParseResult<Self> {
        match node {
            Node::Not(node) => Self::new(*node).map(Self::negated),
            Node::And(nodes) => Self::all(nodes).map(Self::And),
            Node::Or(nodes) => Self::all(nodes).map(Self::Or),
            predicate => Self::predicate(predicate),
        }
    }

    pub(super) fn negated(self) -> Self {
        Self::Not(self.into())
    }

    pub(super) fn between(all: [Operand; 3]) -> ParseResult<Self> {
        for operand in &all {
            operand.check_type("BETWEEN", is_ordered)?;
        }
        let [lower, upper] = [&all[1], &all[2]].map(|bound| bound.as_value()?.as_scalar());
        if let Some((lower, upper)) = lower.zip(upper)
            && (lower.kind() != upper.kind() || lower > upper)
        {
            let rule = if lower.kind() == upper.kind() {
                "upper bound to be greater than or equal to lower bound"
            } else {
                "same data type for lower and upper bounds"
            };
            let [lower, upper] = [lower, upper].map(|one| format!("{}:{one}", one.kind().name()));
            return Err(format!(
                "The BETWEEN operator requires {rule}; lower bound operand: AttributeValue: \
                 {{{lower}}}, upper bound operand: AttributeValue: {{{upper}}}"
            ));
        }
        Ok(Self::Between(all.into()))
    }

    /// Evaluates the condition. An item that does not exist is one without attributes.
    pub(crate) fn holds(&self, item: &Item) -> bool {
        let test = |[left, right]: &[Operand; 2],
                    holds: fn(&AttributeValue, &AttributeValue) -> bool| {
            let both = left.evaluate(item).zip(right.evaluate(item));
            both.is_some_and(|(left, right)| holds(&left, &right))
        };
        let compare = |comparator: Comparator, left: &Operand, right: &Operand| {
            comparator.holds(
                left.evaluate(item).as_deref(),
                right.evaluate(item).as_deref(),
            )
        };
        match self {
            Self::Compare(comparator, [left, right]) => compare(*comparator, left, right),
            Self::Between(all) => {
                compare(Comparator::GreaterOrEqual, &all[0], &all[1])
                    && compare(Comparator::LessOrEqual, &all[0], &all[2])
            }
            Self::In(operand, candidates) => operand.evaluate(item).is_some_and(|value| {
                let mut candidates = candidates.iter().filter_map(|one| one.evaluate(item));
                candidates.any(|candidate| candidate == value)
            }),
            Self::Exists(path) => path.resolve(item).is_some(),
            Self::HasType(both) => test(both, |value, name| *name == value.type_name().into()),
            Self::BeginsWith(both) => test(both, begins_with),
            Self::Contains(both) => test(both, contains),
            Self::Not(condition) => !condition.holds(item),
            Self::And(all) => all.iter().all(|one| one.holds(item)),
            Self::Or(all) => all.iter().any(|one| one.holds(item)),
        }
    }

    /// Returns the conditions that must all hold, which are those that only `AND` joins.
    pub(crate) fn terms(&self) -> Vec<&Self> {
        match self {
            Self::And(all) => all.iter().flat_map(Self::terms).collect(),
            term => vec![term],
        }
    }

    /// Returns the top-level attributes that the condition reads.
    pub(crate) fn attributes(&self) -> BTreeSet<&str> {
        let mut names = BTreeSet::new();
        self.for_each_predicate(&mut |predicate| {
            let paths = predicate.operands().into_iter().filter_map(Operand::path);
            names.extend(paths.map(|path| &*path.attribute));
            if let Self::Exists(path) = predicate {
                names.insert(&path.attribute);
            }
        });
        names
    }

    /// Returns the work of an evaluation that does not depend on the item, in examined bytes. A
    /// constant counts only where it is read whole, even if the item's value is small.
    pub(crate) fn fixed_work(&self) -> usize {
        let mut work = 0;
        self.for_each_predicate(&mut |predicate| {
            work += STEP_WORK;
            for (number, operand) in predicate.operands().into_iter().enumerate() {
                let scanned = match operand {
                    Operand::Size(inner) => inner.as_value(),
                    _ => operand.as_value().filter(|_| number == 0),
                };
                work += STEP_WORK + scanned.map_or(0, AttributeValue::size);
            }
            if let Self::In(Operand::Value(value), candidates) = predicate {
                work += value.size() * candidates.len();
            }
        });
        work
    }

    fn for_each_predicate<'a>(&'a self, visit: &mut impl FnMut(&'a Self)) {
        match self {
            Self::Not(condition) => condition.for_each_predicate(visit),
            Self::And(all) | Self::Or(all) => {
                all.iter().for_each(|one| one.for_each_predicate(visit))
            }
            predicate => visit(predicate),
        }
    }

    fn operands(&self) -> Vec<&Operand> {
        match self {
            Self::Compare(_, both)
            | Self::HasType(both)
            | Self::BeginsWith(both)
            | Self::Contains(both) => both.iter().collect(),
            Self::Between(all) => all.iter().collect(),
            Self::In(operand, candidates) => [operand].into_iter().chain(candidates).collect(),
            Self::Exists(_) | Self::Not(_) | Self::And(_) | Self::Or(_) => Vec::new(),
        }
    }

    fn all(nodes: Vec<Node>) -> ParseResult<Vec<Self>> {
        let mut all = Vec::with_capacity(nodes.len());
        for node in nodes {
            all.push(Self::new(node)?);
        }
        Ok(all)
    }

    fn predicate(node: Node) -> ParseResult<Self> {
        match node {
            Node::Compare(comparator, nodes) => {
                let both = distinct_operands(comparator.symbol(), Vec::from(*nodes))?;
                if !matches!(comparator, Comparator::Equal | Comparator::NotEqual) {
                    for operand in &both {
                        operand.check_type(comparator.symbol(), is_ordered)?;
                    }
                }
                Ok(Self::Compare(comparator, both))
            }
            Node::Between(nodes) => Self::between(distinct_operands("BETWEEN", Vec::from(*nodes))?),
            Node::In(_, candidates) if candidates.len() > IN_OPERANDS_MAX => Err(format!(
                "The IN operator is provided with too many operands; number of operands: {}",
                candidates.len()
            )),
            Node::In(operand, candidates) => {
                let candidates = candidates.into_iter().map(Operand::new);
                Ok(Self::In(
                    Operand::new(*operand)?,
                    candidates.collect::<ParseResult<_>>()?,
                ))
            }
            Node::Call(function, nodes) if PREDICATES.contains(&&*function) => {
                Self::call(&function, nodes)
            }
            other => Err(misplaced(&other)),
        }
    }

    /// Builds the call of one of [`PREDICATES`].
    fn call(function: &str, nodes: Vec<Node>) -> ParseResult<Self> {
        if function.ends_with("exists") {
            let [Operand::Path(path)] = distinct_operands(function, nodes)? else {
                return Err(requires_path(function));
            };
            let exists = Self::Exists(path);
            return Ok(if function == "attribute_exists" {
                exists
            } else {
                exists.negated()
            });
        }

        let both: [Operand; 2] = distinct_operands(function, nodes)?;
        match function {
            "begins_with" => {
                for operand in &both {
                    operand.check_type(function, |name| matches!(name, "S" | "B"))?;
                }
                Ok(Self::BeginsWith(both))
            }
            "contains" => Ok(Self::Contains(both)),
            _ => {
                both[1].check_type(function, |name| name == "S")?;
                match both[1].as_value().and_then(AttributeValue::as_scalar) {
                    Some(Scalar::String(name)) if TYPE_NAMES.contains(&&**name) => {
                        Ok(Self::HasType(both))
                    }
                    Some(name) => Err(format!(
                        "Invalid attribute type name found; type: {name}, valid types: {{{}}}",
                        TYPE_NAMES.join(",")
                    )),
                    None => Err(wrong_operand_type(
                        function,
                        "{NS,SS,L,BS,N,M,B,BOOL,NULL,S}",
                    )),
                }
            }
        }
    }
}

fn distinct_operands<const N: usize>(
    operator: &str,
    nodes: Vec<Node>,
) -> ParseResult<[Operand; N]> {
    let all = nodes
        .into_iter()
        .map(Operand::new)
        .collect::<ParseResult<Vec<_>>>()?;
    if let [Operand::Path(first), rest @ ..] = &all[..]
        && rest
            .iter()
            .any(|other| matches!(other, Operand::Path(path) if path == first))
    {
        return Err(format!(
            "The first operand must be distinct from the remaining operands for this operator or \
             function; operator: {operator}, first operand: {first}"
        ));
    }
    operands(operator, all)
}

/// Returns the error for a node that cannot be where it is, in any kind of expression.
pub(super) fn misplaced(node: &Node) -> String {
    const OTHER_FUNCTIONS: [&str; 3] = ["if_not_exists", "list_append", "size"];
    match node {
        Node::Call(sign, _) if sign == "+" || sign == "-" => {
            format!("Syntax error; token: \"{sign}\"")
        }
        Node::Call(function, _)
            if PREDICATES
                .iter()
                .chain(&OTHER_FUNCTIONS)
                .any(|one| one == function) =>
        {
            format!(
                "The function is not allowed to be used this way in an expression; function: {function}"
            )
        }
        Node::Call(function, _) => format!("Invalid function name; function: {function}"),
        Node::Path(_) | Node::Value(_) => "Syntax error; an operand is not a condition".to_owned(),
        Node::Compare(..)
        | Node::Between(_)
        | Node::In(..)
        | Node::Not(_)
        | Node::And(_)
        | Node::Or(_) => "Syntax error; a condition is not an operand".to_owned(),
    }
}

fn is_ordered(type_name: &str) -> bool {
    matches!(type_name, "S" | "N" | "B")
}

/// Returns two values if they are scalars of one type.
fn same_scalars<'a>(
    left: Option<&'a AttributeValue>,
    right: Option<&'a AttributeValue>,
) -> Option<(&'a Scalar, &'a Scalar)> {
    let both = left?.as_scalar().zip(right?.as_scalar());
    both.filter(|(left, right)| left.kind() == right.kind())
}

/// Returns the contents of two strings, or of two binary values.
fn same_bytes<'a>(
    left: &'a AttributeValue,
    right: &'a AttributeValue,
) -> Option<(&'a [u8], &'a [u8])> {
    let (left, right) = same_scalars(Some(left), Some(right))?;
    left.bytes().zip(right.bytes())
}

fn begins_with(value: &AttributeValue, prefix: &AttributeValue) -> bool {
    same_bytes(value, prefix).is_some_and(|(value, prefix)| value.starts_with(prefix))
}

fn contains(value: &AttributeValue, part: &AttributeValue) -> bool {
    match (value, part) {
        (AttributeValue::Set(elements), AttributeValue::Scalar(element)) => {
            elements.binary_search(element).is_ok()
        }
        (AttributeValue::List(elements), element) => elements.contains(element),
        // The length is compared first, because a search takes time for the whole part.
        _ => same_bytes(value, part).is_some_and(|(value, part)| {
            part.len() <= value.len() && memchr::memmem::find(value, part).is_some()
        }),
    }
}
