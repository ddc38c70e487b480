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
    Object(Vec<(String, Operand)>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    /// A number also equals the text of that number.
    Equal,
    NotEqual,
    /// Equal, and of the same type.
    Identical,
    NotIdentical,
    LessOrEqual,
    GreaterOrEqual,
    Less,
    Greater,
    In,
    NotIn,
    SubsetOf,
    AnyOf,
    NoneOf,
    All,
    /// A list has the item, or a text has the part.
    Contains,
    Size,
    Empty,
}

const COMPARISONS: [(&str, Comparison); 18] = [
    ("==", Comparison::Equal),
    ("!=", Comparison::NotEqual),
    ("<>", Comparison::NotEqual),
    ("===", Comparison::Identical),
    ("!==", Comparison::NotIdentical),
    ("<=", Comparison::LessOrEqual),
    (">=", Comparison::GreaterOrEqual),
    ("<", Comparison::Less),
    (">", Comparison::Greater),
    ("in", Comparison::In),
    ("nin", Comparison::NotIn),
    ("subsetof", Comparison::SubsetOf),
    ("anyof", Comparison::AnyOf),
    ("noneof", Comparison::NoneOf),
    ("all", Comparison::All),
    ("contains", Comparison::Contains),
    ("size", Comparison::Size),
    ("empty", Comparison::Empty),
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
    let start = cursor.clone();
    let left = operand(cursor, depth)?;
    // A text without quotes is most likely a path without its `@.`.
    if matches!(left, Operand::Text(_)) && !start.rest().starts_with(['\'', '"']) {
        return Err(broken(&start));
    }
    if eat(cursor, "=~") {
        cursor.skip_spaces();
        return pattern(cursor).map(|pattern| Filter::Matches(left, pattern));
    }
    let start = cursor.clone();
    let sign = match cursor.take(|c| "=!<>".contains(c)) {
        "" => cursor.take(|c| c.is_ascii_alphabetic()),
        sign => sign,
    };
    if sign.is_empty() {
        return Ok(Filter::Has(left));
    }
    let mut known = COMPARISONS.iter();
    let found = known.find(|(name, _)| name.eq_ignore_ascii_case(sign));
    let (_, comparison) = found.ok_or_else(|| broken(&start))?;
    Ok(Filter::Compare(left, *comparison, operand(cursor, depth)?))
}

/// Reads `/pattern/`, with flags such as `i`.
fn pattern(cursor: &mut Cursor<'_>) -> Result<String, SyntaxError> {
    if !cursor.eat("/") {
        return Err(broken(cursor));
    }
    let mut text = String::new();
    loop {
        text.push_str(cursor.take(|c| c != '/' && c != '\\'));
        match cursor.next() {
            None => return Err(broken(cursor)),
            Some('/') => break,
            Some(_) if cursor.eat("/") => text.push('/'),
            Some(backslash) => text.extend([backslash].into_iter().chain(cursor.next())),
        }
    }
    Ok(match cursor.take(|c| "imsx".contains(c)) {
        "" => format!(r"\A(?:{text})\z"),
        flags => format!(r"(?{flags})\A(?:{text})\z"),
    })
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
    if cursor.eat("{") {
        let mut members = Vec::new();
        while !eat(cursor, "}") {
            let name = quoted(cursor)?.filter(|_| eat(cursor, ":"));
            members.push((name.ok_or_else(|| broken(cursor))?, operand(cursor, depth)?));
            eat(cursor, ",");
        }
        return Ok(Operand::Object(members));
    }
    let ends = |c: char| c.is_whitespace() || "()[]{}=!<>&|,'\"".contains(c);
    Ok(match cursor.take(|c| !ends(c)) {
        "" => return Err(broken(cursor)),
        "true" => Operand::Bool(true),
        "false" => Operand::Bool(false),
        "null" => Operand::Null,
        // Step Functions reads any other word as a text, as the library did until its version 2.0.
        word => number(word).map_or_else(|| Operand::Text(word.to_owned()), Operand::Number),
    })
}

/// Returns the number that a text is. Words such as `inf` are none.
fn number(text: &str) -> Option<f64> {
    // Harmless: `None` is the result for any other text.
    text.parse().ok().filter(|number: &f64| number.is_finite())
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
            Some('\\') => text.push_str(&escaped(cursor)?),
            Some(_) => return Ok(Some(text)),
        }
    }
}

/// Reads what follows a backslash in a quoted string, as Java does.
fn escaped(cursor: &mut Cursor<'_>) -> Result<String, SyntaxError> {
    let mut units = Vec::new();
    while cursor.eat(if units.is_empty() { "u" } else { "\\u" }) {
        let digits = cursor.rest().get(..4).unwrap_or_default();
        units.push(u16::from_str_radix(digits, 16).map_err(|_| broken(cursor))?);
        cursor.skip(digits.len());
    }
    if !units.is_empty() {
        return Ok(String::from_utf16_lossy(&units));
    }
    let unescape = |c| match c {
        'b' => '\u{8}',
        'f' => '\u{c}',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        other => other,
    };
    Ok(cursor.next().map(unescape).into_iter().collect())
}

/// Whether a value passes the filter.
pub(super) fn holds<T: Tree>(
    tree: &mut T,
    filter: &Filter,
    root: &T::Node,
    here: &T::Node,
) -> Result<bool, T::Error> {
    tree.spend(1, 0)?;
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
            term.map_or(Ok(false), |term| is_match(tree, pattern, term))
        }
        Filter::Compare(left, comparison, right) => {
            let left = evaluate(tree, left, root, here)?;
            match left.zip(evaluate(tree, right, root, here)?) {
                Some((left, right)) => compare(tree, &left, *comparison, &right),
                // A missing value is not equal to anything, not even `null`.
                None => Ok(matches!(
                    comparison,
                    Comparison::NotEqual | Comparison::NotIdentical | Comparison::NotIn
                )),
            }
        }
    }
}

/// Whether a regular expression matches a scalar's text, or that of any item of a list.
fn is_match<T: Tree>(
    tree: &mut T,
    pattern: &str,
    term: Term<'_, T::Node>,
) -> Result<bool, T::Error> {
    let candidates = match term.view(tree) {
        NodeView::List(_) => term.items(tree),
        _ => vec![term],
    };
    tree.spend(candidates.len(), candidates.len())?;
    for candidate in candidates {
        let text = match candidate.view(tree) {
            NodeView::Text(text) => text.to_owned(),
            NodeView::Number(number) => number.to_string(),
            NodeView::Bool(value) => value.to_string(),
            NodeView::Null | NodeView::List(_) | NodeView::Object(_) => continue,
        };
        if tree.is_match(pattern, &text)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The value of an operand.
#[derive(Clone)]
enum Term<'a, N> {
    Node(N),
    Scalar(NodeView<'a>),
    List(Vec<Term<'a, N>>),
    Object(Vec<(&'a str, Term<'a, N>)>),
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
            Self::Object(members) => NodeView::Object(members.len()),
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
        Operand::Object(operands) => {
            tree.spend(operands.len(), operands.len())?;
            let mut members = Vec::new();
            for (name, operand) in operands {
                let term = evaluate(tree, operand, root, here)?;
                members.extend(term.map(|term| (name.as_str(), term)));
            }
            Some(Term::Object(members))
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
    let views = (left.view(tree), right.view(tree));
    let are_lists = matches!(views, (NodeView::List(_), NodeView::List(_)));
    let length = || match views.0 {
        NodeView::Text(text) => tree
            .spend(text.len() / TEXT_BYTES_PER_NODE, 0)
            .map(|()| Some(text.encode_utf16().count())),
        NodeView::List(length) => Ok(Some(length)),
        _ => Ok(None),
    };
    Ok(match comparison {
        Comparison::Equal => is_similar(tree, left, right)?,
        Comparison::NotEqual => !is_similar(tree, left, right)?,
        Comparison::Identical => is_equal(tree, left, right)?,
        Comparison::NotIdentical => !is_equal(tree, left, right)?,
        Comparison::LessOrEqual => order()?.is_some_and(|order| order.is_le()),
        Comparison::GreaterOrEqual => order()?.is_some_and(|order| order.is_ge()),
        Comparison::Less => order()?.is_some_and(|order| order.is_lt()),
        Comparison::Greater => order()?.is_some_and(|order| order.is_gt()),
        Comparison::In => has_item(tree, right, left)?,
        Comparison::NotIn => !has_item(tree, right, left)?,
        Comparison::SubsetOf => are_lists && !is_any_item(tree, left, right, false)?,
        Comparison::All => are_lists && !is_any_item(tree, right, left, false)?,
        Comparison::AnyOf => are_lists && is_any_item(tree, left, right, true)?,
        Comparison::NoneOf => are_lists && !is_any_item(tree, left, right, true)?,
        Comparison::Contains => match views {
            (NodeView::Text(text), NodeView::Text(part)) => {
                tree.spend((text.len() + part.len()) / TEXT_BYTES_PER_NODE, 0)?;
                text.contains(part)
            }
            _ => has_item(tree, left, right)?,
        },
        Comparison::Size => length()?.is_some_and(|length| {
            Term::from_selection(Selection::Length(length)).view(tree) == views.1
        }),
        Comparison::Empty => length()?.is_some_and(|length| NodeView::Bool(length == 0) == views.1),
    })
}

fn has_item<T: Tree>(
    tree: &T,
    list: &Term<'_, T::Node>,
    wanted: &Term<'_, T::Node>,
) -> Result<bool, T::Error> {
    let items = list.items(tree);
    tree.spend(items.len(), items.len())?;
    let mut items = items.iter();
    items.try_fold(false, |found, item| {
        Ok(found || is_similar(tree, wanted, item)?)
    })
}

/// Whether any item of `list` is in `other`, or, without `is_inside`, is missing from it.
fn is_any_item<T: Tree>(
    tree: &T,
    list: &Term<'_, T::Node>,
    other: &Term<'_, T::Node>,
    is_inside: bool,
) -> Result<bool, T::Error> {
    let items = list.items(tree);
    tree.spend(items.len(), items.len())?;
    let mut items = items.iter();
    items.try_fold(false, |found, item| {
        Ok(found || has_item(tree, other, item)? == is_inside)
    })
}

/// Like [`is_equal`], but a number also equals its text.
fn is_similar<T: Tree>(
    tree: &T,
    left: &Term<'_, T::Node>,
    right: &Term<'_, T::Node>,
) -> Result<bool, T::Error> {
    match (left.view(tree), right.view(tree)) {
        (NodeView::Number(value), NodeView::Text(text))
        | (NodeView::Text(text), NodeView::Number(value)) => {
            tree.spend(text.len() / TEXT_BYTES_PER_NODE, 0)?;
            Ok(number(text) == Some(value))
        }
        _ => is_equal(tree, left, right),
    }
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
        (Term::Object(members), Term::Node(node), _)
        | (Term::Node(node), Term::Object(members), _) => {
            members
                .iter()
                .try_fold(true, |all, (name, term)| match tree.member(node, name) {
                    Some(member) if all => is_equal(tree, term, &Term::Node(member)),
                    _ => Ok(false),
                })
        }
        (_, _, view) => Ok(!matches!(view, NodeView::Object(_))),
    }
}
