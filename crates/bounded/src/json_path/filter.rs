//! Filters of JSONPath: `[?(@.price < 10 && @.kind == 'book')]`.

use super::{JsonPath, NodeView, Selection, SyntaxError, Tree, deeper};
use crate::cursor::Cursor;

#[derive(Clone, Debug)]
pub(super) enum Filter {
    Or(Vec<Filter>),
    And(Vec<Filter>),
    Not(Box<Filter>),
    /// True if the operand's value exists.
    Has(Operand),
    Compare(Operand, Comparison, Operand),
    /// True if the operand's text matches the regular expression.
    Matches(Operand, String),
}

#[derive(Clone, Debug)]
pub(super) enum Operand {
    /// A path from the value that is filtered (`@`).
    Here(JsonPath),
    /// A path from the document (`$`).
    Root(JsonPath),
    Text(String),
    Number(f64),
    Bool(bool),
    Null,
    List(Vec<Operand>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    Equal,
    NotEqual,
    LessOrEqual,
    GreaterOrEqual,
    Less,
    Greater,
    In,
    NotIn,
}

const COMPARISONS: [(&str, Comparison); 8] = [
    ("==", Comparison::Equal),
    ("!=", Comparison::NotEqual),
    ("<=", Comparison::LessOrEqual),
    (">=", Comparison::GreaterOrEqual),
    ("<", Comparison::Less),
    (">", Comparison::Greater),
    ("in ", Comparison::In),
    ("nin ", Comparison::NotIn),
];

/// Reads a filter with its parentheses.
pub(super) fn read(cursor: &mut Cursor<'_>, depth: usize) -> Result<Filter, SyntaxError> {
    cursor.skip_spaces();
    if cursor.peek() != Some('(') {
        return Err(broken(cursor));
    }
    either(cursor, depth)
}

fn broken(cursor: &Cursor<'_>) -> SyntaxError {
    let rest: String = cursor.rest().chars().take(20).collect();
    SyntaxError::new(format!(
        "The filter of a JSONPath is not supported at '{rest}'"
    ))
}

fn either(cursor: &mut Cursor<'_>, depth: usize) -> Result<Filter, SyntaxError> {
    let depth = deeper(depth)?;
    let mut filters = vec![both(cursor, depth)?];
    while eat(cursor, "||") {
        filters.push(both(cursor, depth)?);
    }
    Ok(Filter::Or(filters))
}

fn both(cursor: &mut Cursor<'_>, depth: usize) -> Result<Filter, SyntaxError> {
    let mut filters = vec![term(cursor, depth)?];
    while eat(cursor, "&&") {
        filters.push(term(cursor, depth)?);
    }
    Ok(Filter::And(filters))
}

fn eat(cursor: &mut Cursor<'_>, text: &str) -> bool {
    cursor.skip_spaces();
    cursor.eat(text)
}

fn term(cursor: &mut Cursor<'_>, depth: usize) -> Result<Filter, SyntaxError> {
    let depth = deeper(depth)?;
    if eat(cursor, "!") {
        return Ok(Filter::Not(Box::new(term(cursor, depth)?)));
    }
    if eat(cursor, "(") {
        let filter = either(cursor, depth)?;
        return if eat(cursor, ")") {
            Ok(filter)
        } else {
            Err(broken(cursor))
        };
    }
    let left = operand(cursor, depth)?;
    if eat(cursor, "=~") {
        cursor.skip_spaces();
        return pattern(cursor).map(|pattern| Filter::Matches(left, pattern));
    }
    let found = COMPARISONS.iter().find(|(sign, _)| eat(cursor, sign));
    match found {
        Some((_, comparison)) => Ok(Filter::Compare(left, *comparison, operand(cursor, depth)?)),
        None => Ok(Filter::Has(left)),
    }
}

/// Reads `/pattern/` or `/pattern/i`.
fn pattern(cursor: &mut Cursor<'_>) -> Result<String, SyntaxError> {
    let text = if cursor.eat("/") {
        cursor.take_until("/")
    } else {
        None
    };
    let text = text.ok_or_else(|| broken(cursor))?;
    let flags = if cursor.eat("i") { "(?i)" } else { "" };
    Ok(format!("{flags}^(?:{text})$"))
}

fn operand(cursor: &mut Cursor<'_>, depth: usize) -> Result<Operand, SyntaxError> {
    let depth = deeper(depth)?;
    cursor.skip_spaces();
    if let Some(text) = quoted(cursor)? {
        return Ok(Operand::Text(text));
    }
    if cursor.eat("@") {
        return JsonPath::read(cursor, depth).map(Operand::Here);
    }
    if cursor.eat("$") {
        return JsonPath::read(cursor, depth).map(Operand::Root);
    }
    if cursor.eat("[") {
        let mut items = Vec::new();
        while !eat(cursor, "]") {
            items.push(operand(cursor, depth)?);
            eat(cursor, ",");
        }
        return Ok(Operand::List(items));
    }
    let mut ahead = cursor.clone();
    let word = ahead.take(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '+'));
    let operand = match word {
        "true" | "false" => Operand::Bool(word == "true"),
        "null" => Operand::Null,
        _ => Operand::Number(word.parse().map_err(|_| broken(cursor))?),
    };
    *cursor = ahead;
    Ok(operand)
}

/// Parses a quoted string, if one is next.
pub(super) fn quoted(cursor: &mut Cursor<'_>) -> Result<Option<String>, SyntaxError> {
    let Some(quote @ ('\'' | '"')) = cursor.peek() else {
        return Ok(None);
    };
    cursor.next();
    let mut text = String::new();
    loop {
        text.push_str(cursor.take(|c| c != quote && c != '\\'));
        match cursor.next() {
            None => return Err(SyntaxError::new("A JSONPath has a text without its end")),
            Some('\\') => text.extend(cursor.next()),
            Some(_) => return Ok(Some(text)),
        }
    }
}

/// Whether a value passes the filter.
pub(super) fn holds<T: Tree>(
    tree: &mut T,
    filter: &Filter,
    root: &T::Node,
    here: &T::Node,
) -> Result<bool, T::Error> {
    tree.spend(0, 0)?;
    match filter {
        Filter::Or(filters) | Filter::And(filters) => {
            let decisive = matches!(filter, Filter::Or(_));
            for filter in filters {
                if holds(tree, filter, root, here)? == decisive {
                    return Ok(decisive);
                }
            }
            Ok(!decisive)
        }
        Filter::Not(filter) => holds(tree, filter, root, here).map(|holds| !holds),
        Filter::Has(operand) => Ok(evaluate(tree, operand, root, here)?.is_some()),
        Filter::Matches(operand, pattern) => {
            let term = evaluate(tree, operand, root, here)?;
            let Some(NodeView::Text(text)) = term.as_ref().map(|term| term.view(tree)) else {
                return Ok(false);
            };
            let text = text.to_owned();
            tree.is_match(pattern, &text)
        }
        Filter::Compare(left, comparison, right) => {
            let left = evaluate(tree, left, root, here)?;
            match left.zip(evaluate(tree, right, root, here)?) {
                Some((left, right)) => compare(tree, &left, *comparison, &right),
                // A missing value is not equal to anything, not even `null`.
                None => Ok(matches!(
                    comparison,
                    Comparison::NotEqual | Comparison::NotIn
                )),
            }
        }
    }
}

/// The value of an operand.
#[derive(Clone)]
enum Term<'a, N> {
    Node(N),
    Scalar(NodeView<'a>),
    List(Vec<Term<'a, N>>),
}

impl<N: Clone> Term<'_, N> {
    #[expect(clippy::cast_precision_loss, reason = "lengths are far below 2^53")]
    fn from_selection(selection: Selection<N>) -> Self {
        match selection {
            Selection::Node(node) => Self::Node(node),
            Selection::Length(length) => Self::Scalar(NodeView::Number(length as f64)),
            Selection::Members(all) => {
                Self::List(all.into_iter().map(|(_, node)| Self::Node(node)).collect())
            }
            Selection::List(all) => Self::List(all.into_iter().map(Self::from_selection).collect()),
        }
    }

    fn view<'a, T: Tree<Node = N>>(&'a self, tree: &'a T) -> NodeView<'a> {
        match self {
            Self::Node(node) => tree.view(node),
            Self::Scalar(view) => *view,
            Self::List(items) => NodeView::List(items.len()),
        }
    }

    /// Returns the items of a list. Other values have none.
    fn items<T: Tree<Node = N>>(&self, tree: &T) -> Vec<Self> {
        match (self, self.view(tree)) {
            (Self::Node(node), NodeView::List(_)) => {
                tree.children(node).into_iter().map(Self::Node).collect()
            }
            (Self::List(items), _) => items.clone(),
            _ => Vec::new(),
        }
    }
}

fn evaluate<'a, T: Tree>(
    tree: &mut T,
    operand: &'a Operand,
    root: &T::Node,
    here: &T::Node,
) -> Result<Option<Term<'a, T::Node>>, T::Error> {
    Ok(match operand {
        Operand::Here(path) => path.find_from(tree, root, here)?.map(Term::from_selection),
        Operand::Root(path) => path.find(tree, root)?.map(Term::from_selection),
        Operand::Text(text) => Some(Term::Scalar(NodeView::Text(text))),
        Operand::Number(number) => Some(Term::Scalar(NodeView::Number(*number))),
        Operand::Bool(value) => Some(Term::Scalar(NodeView::Bool(*value))),
        Operand::Null => Some(Term::Scalar(NodeView::Null)),
        Operand::List(operands) => {
            tree.spend(operands.len(), operands.len())?;
            let mut items = Vec::new();
            for operand in operands {
                items.extend(evaluate(tree, operand, root, here)?);
            }
            Some(Term::List(items))
        }
    })
}

fn compare<T: Tree>(
    tree: &T,
    left: &Term<'_, T::Node>,
    comparison: Comparison,
    right: &Term<'_, T::Node>,
) -> Result<bool, T::Error> {
    let order = || match (left.view(tree), right.view(tree)) {
        (NodeView::Number(left), NodeView::Number(right)) => Ok(left.partial_cmp(&right)),
        (NodeView::Text(left), NodeView::Text(right)) => tree
            .spend(left.len() / TEXT_BYTES_PER_NODE, 0)
            .map(|()| Some(left.cmp(right))),
        _ => Ok(None),
    };
    let is_in = || {
        let items = right.items(tree);
        tree.spend(items.len(), items.len())?;
        items.iter().try_fold(
            false,
            |found, item| Ok(found || is_equal(tree, left, item)?),
        )
    };
    Ok(match comparison {
        Comparison::Equal => is_equal(tree, left, right)?,
        Comparison::NotEqual => !is_equal(tree, left, right)?,
        Comparison::LessOrEqual => order()?.is_some_and(|order| order.is_le()),
        Comparison::GreaterOrEqual => order()?.is_some_and(|order| order.is_ge()),
        Comparison::Less => order()?.is_some_and(|order| order.is_lt()),
        Comparison::Greater => order()?.is_some_and(|order| order.is_gt()),
        Comparison::In => is_in()?,
        Comparison::NotIn => !is_in()?,
    })
}

/// The length of a text whose comparison costs as much as the visit of a node.
const TEXT_BYTES_PER_NODE: usize = 64;

fn is_equal<T: Tree>(
    tree: &T,
    left: &Term<'_, T::Node>,
    right: &Term<'_, T::Node>,
) -> Result<bool, T::Error> {
    let view = left.view(tree);
    if let NodeView::Text(text) = view {
        tree.spend(text.len() / TEXT_BYTES_PER_NODE, 0)?;
    }
    match (left, right, view) {
        _ if view != right.view(tree) => Ok(false),
        (Term::Node(left), Term::Node(right), NodeView::List(_) | NodeView::Object(_)) => {
            tree.is_equal(left, right)
        }
        (_, _, NodeView::List(length)) => {
            tree.spend(length, length)?;
            let mut pairs = left.items(tree).into_iter().zip(right.items(tree));
            pairs.try_fold(true, |all, (left, right)| {
                Ok(all && is_equal(tree, &left, &right)?)
            })
        }
        _ => Ok(true),
    }
}
