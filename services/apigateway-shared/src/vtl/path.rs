//! JSONPath, as `$input.path()` and `$input.json()` read it.
//!
//! The rules are those of the Java library JsonPath, which differ from RFC 9535: names may have
//! hyphens, the `$.` at the start may be missing, and a path that can match only one value returns
//! the value instead of a list. That is why no general library is used.

use indexmap::IndexMap;

use super::cursor::Cursor;
use super::filter::{self, Filter};
use super::value::{Heap, Key, List, Value};
use super::{VtlError, deeper};

/// The maximum length of a JSONPath expression, in bytes. A limit is needed because the expression
/// may come from the client's request.
const PATH_MAX: usize = 8 << 10;

#[derive(Debug)]
pub(super) struct Path {
    tokens: Vec<Token>,
}

#[derive(Debug)]
pub(super) enum Token {
    /// `.name` or `['name', 'other']`
    Names(Vec<Key>),
    /// `[0]` or `[0, -1]`
    Positions(Vec<i64>),
    /// `[1:3]`
    Slice(Option<i64>, Option<i64>),
    /// `.*` or `[*]`
    All,
    /// `..`: recursive descent. The next token is applied at all nesting levels.
    Deep,
    /// `[?(...)]`
    Where(Filter),
    /// `.length()`
    Length,
}

impl Token {
    /// Whether the token finds at most one value.
    fn is_definite(&self) -> bool {
        match self {
            Self::Names(names) => names.len() == 1,
            Self::Positions(positions) => positions.len() == 1,
            Self::Length => true,
            Self::Slice(..) | Self::All | Self::Deep | Self::Where(_) => false,
        }
    }
}

impl Path {
    /// Reads a path.
    pub(super) fn parse(text: &str) -> Result<Self, VtlError> {
        if text.len() > PATH_MAX {
            return Err(VtlError::new("The JSONPath is too long"));
        }
        let text = text.trim();
        let mut cursor = Cursor::new(text);
        let path = if cursor.eat("$") || cursor.eat("@") {
            Self::read(&mut cursor, 0)?
        } else {
            let text = format!("$.{text}");
            let mut cursor = Cursor::new(&text);
            cursor.eat("$");
            return Self::read(&mut cursor, 0)?.check(&cursor, &text);
        };
        path.check(&cursor, text)
    }

    fn check(self, cursor: &Cursor<'_>, text: &str) -> Result<Self, VtlError> {
        if cursor.rest().is_empty() {
            return Ok(self);
        }
        let message = format!(
            "The JSONPath {text} is invalid at character {}",
            cursor.at() + 1
        );
        Err(VtlError::new(message))
    }

    /// Parses as many path steps as follow `$` or `@`.
    pub(super) fn read(cursor: &mut Cursor<'_>, depth: usize) -> Result<Self, VtlError> {
        let depth = deeper(depth)?;
        let mut tokens = Vec::new();
        loop {
            let mut ahead = cursor.clone();
            if ahead.eat("..") {
                tokens.push(Token::Deep);
            } else if !ahead.eat(".") && ahead.peek() != Some('[') {
                return Ok(Self { tokens });
            }
            let token = match ahead.peek() {
                Some('[') => brackets(&mut ahead, depth)?,
                _ => name(&mut ahead),
            };
            let Some(token) = token else {
                return Err(VtlError::new("A JSONPath must not end with a dot"));
            };
            tokens.push(token);
            *cursor = ahead;
        }
    }

    /// Returns the value that the path finds, or a list if it can find several.
    pub(super) fn find(&self, heap: &mut Heap, root: &Value) -> Result<Option<Value>, VtlError> {
        self.find_from(heap, root, root)
    }

    /// Like `find`, but starts at a value inside the document `root`. This serves the paths in
    /// filters.
    pub(super) fn find_from(
        &self,
        heap: &mut Heap,
        root: &Value,
        start: &Value,
    ) -> Result<Option<Value>, VtlError> {
        let mut found = vec![start.clone()];
        let mut is_definite = true;
        for (i, token) in self.tokens.iter().enumerate() {
            let is_last = i + 1 == self.tokens.len();
            let joins_names = is_last && matches!(token, Token::Names(_));
            let mut next = Vec::new();
            for value in &found {
                heap.spend(1)?;
                heap.memory
                    .check((found.len() + next.len()) * size_of::<Value>())?;
                if joins_names {
                    next.extend(select(heap, value, token)?);
                } else {
                    step(heap, root, value, token, &mut next)?;
                }
            }
            if next.is_empty() && is_definite && (token.is_definite() || joins_names) {
                return Ok(None);
            }
            is_definite = is_definite && (token.is_definite() || joins_names);
            found = next;
        }
        if is_definite {
            return Ok(found.pop());
        }
        heap.spend_entries(found.len())?;
        let list = List {
            items: found,
            is_json: true,
        };
        heap.add_list(list).map(Some)
    }
}

/// Returns the value of a name, or a map of the values of several names.
fn select(heap: &mut Heap, value: &Value, token: &Token) -> Result<Option<Value>, VtlError> {
    let (Value::Map(map), Token::Names(names)) = (value, token) else {
        return Ok(None);
    };
    heap.spend(names.len())?;
    let entries = &heap[*map].entries;
    if let [name] = names.as_slice() {
        return Ok(entries.get(name).cloned());
    }
    let chosen: IndexMap<_, _> = names
        .iter()
        .filter_map(|name| Some((name.clone(), entries.get(name)?.clone())))
        .collect();
    heap.new_map(chosen).map(|map| Some(Value::Map(map)))
}

/// Adds the values that one token finds in a value.
fn step(
    heap: &mut Heap,
    root: &Value,
    value: &Value,
    token: &Token,
    next: &mut Vec<Value>,
) -> Result<(), VtlError> {
    match (token, value) {
        (Token::Names(names), Value::Map(map)) => {
            heap.spend_copies(names.len())?;
            let entries = &heap[*map].entries;
            next.extend(names.iter().filter_map(|name| entries.get(name)).cloned());
        }
        (Token::Positions(positions), Value::List(list)) => {
            heap.spend_copies(positions.len())?;
            let items = &heap[*list].items;
            let found = positions
                .iter()
                .filter_map(|position| items.get(index(*position, items.len())?));
            next.extend(found.cloned());
        }
        (Token::Slice(from, to), Value::List(list)) => {
            let items = &heap[*list].items;
            let bound = |position: i64| index(position, items.len()).unwrap_or(0).min(items.len());
            let from = from.map_or(0, bound);
            let to = to.map_or(items.len(), bound);
            heap.spend_copies(to.saturating_sub(from))?;
            next.extend(items.get(from..to).into_iter().flatten().cloned());
        }
        (Token::All, value) => next.extend(children(heap, value)?),
        (Token::Deep, value) => descend(heap, value, next)?,
        (Token::Where(filter), value) => {
            let candidates = match value {
                Value::List(_) => children(heap, value)?,
                value => vec![value.clone()],
            };
            for candidate in candidates {
                if filter::holds(heap, filter, root, &candidate)? {
                    next.push(candidate);
                }
            }
        }
        (Token::Length, Value::List(list)) => {
            next.push(Value::size(heap[*list].items.len()));
        }
        (Token::Length, Value::Map(map)) => next.push(Value::size(heap[*map].entries.len())),
        _ => {}
    }
    Ok(())
}

/// Converts a position to an index in a list of this length. Negative numbers count from the end.
fn index(position: i64, length: usize) -> Option<usize> {
    match usize::try_from(position) {
        Ok(position) => Some(position),
        // Harmless: the conversion fails only for a negative position.
        Err(_) => length.checked_sub(usize::try_from(position.unsigned_abs()).ok()?),
    }
}

fn children(heap: &Heap, value: &Value) -> Result<Vec<Value>, VtlError> {
    let children: Vec<Value> = match value {
        Value::List(list) => heap[*list].items.clone(),
        Value::Map(map) => heap[*map].entries.values().cloned().collect(),
        _ => Vec::new(),
    };
    heap.spend_copies(children.len())?;
    Ok(children)
}

/// Adds a value and all its descendants, in pre-order.
fn descend(heap: &Heap, value: &Value, next: &mut Vec<Value>) -> Result<(), VtlError> {
    let mut waiting = vec![value.clone()];
    while let Some(value) = waiting.pop() {
        heap.spend_copies(1)?;
        heap.memory
            .check((waiting.len() + next.len()) * size_of::<Value>())?;
        waiting.extend(children(heap, &value)?.into_iter().rev());
        next.push(value);
    }
    Ok(())
}

/// Parses the name after a dot. Returns `None` if no name follows.
fn name(cursor: &mut Cursor<'_>) -> Option<Token> {
    if cursor.eat("*") {
        return Some(Token::All);
    }
    if cursor.eat("length()") {
        return Some(Token::Length);
    }
    let ends = |c: char| c.is_whitespace() || ".[]()=!<>&|,".contains(c);
    let name = cursor.take(|c| !ends(c));
    (!name.is_empty()).then(|| Token::Names(vec![Key::text(name)]))
}

fn brackets(cursor: &mut Cursor<'_>, depth: usize) -> Result<Option<Token>, VtlError> {
    cursor.eat("[");
    cursor.skip_spaces();
    let token = match cursor.peek() {
        Some('*') => {
            cursor.next();
            Token::All
        }
        Some('?') => {
            cursor.next();
            Token::Where(filter::read(cursor, depth)?)
        }
        Some('\'' | '"') => {
            let mut names = Vec::new();
            while let Some(name) = filter::quoted(cursor)? {
                names.push(Key::Text(name.into()));
                cursor.take(|c| c == ',' || c.is_whitespace());
            }
            Token::Names(names)
        }
        _ => numbers(cursor.take(|c| c != ']'))?,
    };
    cursor.skip_spaces();
    if !cursor.eat("]") {
        return Err(VtlError::new("Expected ']' in a JSONPath"));
    }
    Ok(Some(token))
}

/// Reads positions `0, 1` or a slice `1:3`.
fn numbers(text: &str) -> Result<Token, VtlError> {
    let broken = || {
        VtlError::new(format!(
            "A JSONPath has [{text}], which is no position or name"
        ))
    };
    let number = |text: &str| text.trim().parse::<i64>().map_err(|_| broken());
    if let Some((from, to)) = text.split_once(':') {
        let bound = |text: &str| match text.trim() {
            "" => Ok(None),
            text => number(text).map(Some),
        };
        return Ok(Token::Slice(bound(from)?, bound(to)?));
    }
    let positions: Result<_, _> = text.split(',').map(number).collect();
    positions.map(Token::Positions)
}
