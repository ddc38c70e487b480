//! Parses text and directives.
//!
//! The rules are those of Velocity 1.7's grammar (`src/parser/Parser.jjt` in Apache's repository).
//! That grammar decides which spaces and line ends belong to a directive and are not printed.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::syntax::{Block, Call, Expression, Macro, Node, Reference};
use super::{MARKS_MAX, NAME_MAX, TEMPLATE_MAX, VtlError, deeper};
use hearth_core::bounded::cursor::{Cursor, is_word_char};

/// The directive names before which `\#` is an escape sequence.
const DIRECTIVES: [&str; 14] = [
    "set", "if", "elseif", "else", "end", "foreach", "define", "macro", "break", "stop",
    "evaluate", "include", "parse", "literal",
];

/// Characters that can start something other than plain text.
const SPECIAL: [char; 3] = ['$', '#', '\\'];

/// Parses a whole template, and adds its macros to `macros`. If the text is embedded in another
/// template, `origin` is its byte offset there, and is reported as the position of all its nodes
/// and errors.
pub(super) fn template(
    text: &str,
    macros: &mut BTreeMap<String, Macro>,
    origin: Option<usize>,
) -> Result<Block, VtlError> {
    if text.len() > TEMPLATE_MAX {
        return Err(VtlError::new("The template is larger than 300 KB"));
    }
    if text.matches(['$', '#']).count() > MARKS_MAX {
        return Err(VtlError::new(
            "The template has too many references and directives",
        ));
    }
    let mut parser = Parser {
        cursor: Cursor::new(text),
        macros,
        depth: 0,
        origin,
    };
    parser.whole()
}

pub(super) struct Parser<'t, 'm> {
    pub(super) cursor: Cursor<'t>,
    pub(super) macros: &'m mut BTreeMap<String, Macro>,
    /// The nesting depth of blocks and expressions at the cursor.
    pub(super) depth: usize,
    /// While a quoted string is being parsed, its byte offset in the template.
    pub(super) origin: Option<usize>,
}

/// The token that terminates a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BlockTerminator {
    Text,
    End,
    Else,
    ElseIf,
}

impl Parser<'_, '_> {
    /// Reads to the end of the text.
    pub(super) fn whole(&mut self) -> Result<Block, VtlError> {
        let (nodes, ending) = self.block()?;
        match ending {
            BlockTerminator::Text => Ok(nodes),
            BlockTerminator::End | BlockTerminator::Else | BlockTerminator::ElseIf => {
                Err(self.error_at_cursor("A directive ends a block that was not opened"))
            }
        }
    }

    pub(super) fn error_at_cursor(&self, message: &str) -> VtlError {
        VtlError::new(message).at(self.at())
    }

    /// Returns the byte offset in the template.
    pub(super) fn at(&self) -> usize {
        self.origin.unwrap_or_else(|| self.cursor.at())
    }

    pub(super) fn expect(&mut self, text: &str) -> Result<(), VtlError> {
        self.cursor.skip_spaces();
        if self.cursor.eat(text) {
            return Ok(());
        }
        Err(self.error_at_cursor(&format!("Expected '{text}'")))
    }

    fn block(&mut self) -> Result<(Block, BlockTerminator), VtlError> {
        self.depth = deeper(self.depth).map_err(|error| error.at(self.at()))?;
        let mut nodes = Vec::new();
        let ending = loop {
            if self.eat_set() {
                nodes.push(self.set()?);
                continue;
            }
            match self.cursor.peek() {
                None => break BlockTerminator::Text,
                Some('$') => self.dollar(&mut nodes)?,
                Some('\\') => self.backslashes(&mut nodes)?,
                Some('#') => {
                    if let Some(ending) = self.hash(&mut nodes)? {
                        break ending;
                    }
                }
                Some(_) => add(&mut nodes, self.cursor.take(|c| !SPECIAL.contains(&c))),
            }
        };
        self.depth -= 1;
        Ok((nodes.into(), ending))
    }

    /// Reads a block that must end with `#end`.
    fn block_to_end(&mut self) -> Result<Block, VtlError> {
        match self.block()? {
            (nodes, BlockTerminator::End) => Ok(nodes),
            (_, BlockTerminator::Text | BlockTerminator::Else | BlockTerminator::ElseIf) => {
                Err(self.error_at_cursor("Expected #end"))
            }
        }
    }

    /// Consumes `#set(` and any blanks before it, if it is next. Blanks that follow other text
    /// belong to that text instead.
    fn eat_set(&mut self) -> bool {
        let mut ahead = self.cursor.clone();
        ahead.take(|c| matches!(c, ' ' | '\t'));
        let found = ahead.eat("#set") || ahead.eat("#{set}");
        ahead.take(|c| c == ' ');
        let found = found && ahead.eat("(");
        if found {
            self.cursor = ahead;
        }
        found
    }

    fn set(&mut self) -> Result<Node, VtlError> {
        self.cursor.skip_spaces();
        let Some(target) = self.reference()? else {
            return Err(self.error_at_cursor("Expected a reference"));
        };
        self.expect("=")?;
        let value = self.expression()?;
        self.close()?;
        Ok(Node::Set(target, value))
    }

    /// Consumes a directive's closing parenthesis and the line ending.
    fn close(&mut self) -> Result<(), VtlError> {
        self.expect(")")?;
        self.cursor.skip_line_end();
        Ok(())
    }

    fn dollar(&mut self, nodes: &mut Vec<Node>) -> Result<(), VtlError> {
        match self.reference()? {
            Some(reference) => nodes.push(Node::Print(reference)),
            None => {
                self.cursor.eat("$");
                add(nodes, "$");
                // Velocity drops the `!` of `$!` if plain text follows.
                let after = self.cursor.rest().strip_prefix('!');
                if after.is_some_and(|after| !after.is_empty() && !after.starts_with(SPECIAL)) {
                    self.cursor.eat("!");
                }
            }
        }
        Ok(())
    }

    /// Parses a run of backslashes. They act as escapes only before a reference or a directive.
    fn backslashes(&mut self, nodes: &mut Vec<Node>) -> Result<(), VtlError> {
        let slashes = self.cursor.take(|c| c == '\\');
        let (half, is_escaped) = (&slashes[..slashes.len() / 2], slashes.len() % 2 == 1);
        let start = self.cursor.at();
        if let Some(reference) = self.reference()? {
            add(nodes, half);
            if is_escaped {
                add(nodes, self.cursor.since(start));
            } else {
                nodes.push(Node::Print(reference));
            }
            return Ok(());
        }
        let mut ahead = self.cursor.clone();
        let name = if ahead.eat("#") {
            word(&mut ahead)
        } else {
            None
        };
        let is_directive =
            name.is_some_and(|name| DIRECTIVES.contains(&name) || self.macros.contains_key(name));
        let halves = is_directive && (is_escaped || name != Some("set"));
        add(nodes, if halves { half } else { slashes });
        if is_escaped && name.is_some() {
            self.cursor = ahead;
            add(nodes, self.cursor.since(start));
        }
        Ok(())
    }

    /// Parses a comment, a directive or plain text at `#`. Returns the block terminator, if the
    /// directive is one.
    fn hash(&mut self, nodes: &mut Vec<Node>) -> Result<Option<BlockTerminator>, VtlError> {
        let start = self.cursor.at();
        if self.cursor.eat("##") {
            self.cursor.take(|c| !matches!(c, '\n' | '\r'));
            self.cursor.skip_line_end();
            return Ok(None);
        }
        if self.cursor.eat("#[[") {
            let text = self.cursor.take_until("]]#");
            let text = text.ok_or_else(|| self.error_at_cursor("Expected ']]#'"))?;
            add(nodes, text);
            return Ok(None);
        }
        if self.cursor.eat("#*") {
            if self.cursor.take_until("*#").is_none() {
                self.cursor.take(|_| true);
            }
            return Ok(None);
        }
        self.cursor.eat("#");
        let Some(name) = word(&mut self.cursor) else {
            add(nodes, "#");
            return Ok(None);
        };
        let ending = match name {
            "end" => BlockTerminator::End,
            "else" => BlockTerminator::Else,
            "elseif" => return Ok(Some(BlockTerminator::ElseIf)),
            _ => {
                let node = self.directive(name, start)?;
                nodes.extend(node);
                return Ok(None);
            }
        };
        self.cursor.skip_line_end();
        Ok(Some(ending))
    }

    fn directive(&mut self, name: &str, start: usize) -> Result<Option<Node>, VtlError> {
        match name {
            "if" => return self.condition().map(Some),
            "stop" => return Ok(Some(Node::Stop)),
            "foreach" | "define" | "macro" | "evaluate" | "literal" => self.expect("(")?,
            "include" | "parse" => {
                return Err(self.error_at_cursor(&format!("#{name} has no files to read here")));
            }
            _ => return self.call(name, start).map(Some),
        }
        let node = match name {
            "foreach" => {
                let item = self.parameter_name()?;
                self.cursor.skip_spaces();
                if !self.cursor.eat_word("in") {
                    return Err(self.error_at_cursor("Expected 'in'"));
                }
                let list = self.operand()?;
                self.close()?;
                Node::ForEach(item, list, self.block_to_end()?)
            }
            "define" => {
                let name = self.parameter_name()?;
                self.close()?;
                Node::Define(name, self.block_to_end()?)
            }
            "evaluate" => {
                let text = self.operand()?;
                self.close()?;
                Node::Evaluate(text)
            }
            "literal" => {
                self.close()?;
                return self.literal().map(Some);
            }
            _ => {
                self.define_macro()?;
                return Ok(None);
            }
        };
        Ok(Some(node))
    }

    /// Reads `#literal() ... #end`, which prints its block as it was written.
    fn literal(&mut self) -> Result<Node, VtlError> {
        let start = self.cursor.at();
        self.block_to_end()?;
        let text = self.cursor.since(start);
        let end = text.rfind('#').unwrap_or(text.len());
        Ok(Node::Text(text[..end].to_owned()))
    }

    fn condition(&mut self) -> Result<Node, VtlError> {
        let mut branches = Vec::new();
        loop {
            self.expect("(")?;
            let condition = self.expression()?;
            self.close()?;
            let (block, ending) = self.block()?;
            branches.push((condition, block));
            match ending {
                BlockTerminator::ElseIf => {}
                BlockTerminator::End => return Ok(Node::If(branches, None)),
                BlockTerminator::Else => return Ok(Node::If(branches, Some(self.block_to_end()?))),
                BlockTerminator::Text => return Err(self.error_at_cursor("Expected #end")),
            }
        }
    }

    /// Reads `$name`.
    fn parameter_name(&mut self) -> Result<Arc<str>, VtlError> {
        self.cursor.skip_spaces();
        match self.reference()? {
            Some(Reference { name, steps, .. }) if steps.is_empty() => Ok(name),
            _ => Err(self.error_at_cursor("Expected a variable")),
        }
    }

    fn define_macro(&mut self) -> Result<(), VtlError> {
        self.cursor.skip_spaces();
        let Some(name) = word(&mut self.cursor) else {
            return Err(self.error_at_cursor("Expected the name of the macro"));
        };
        let mut parameters = Vec::new();
        self.skip_separators();
        while self.cursor.peek() == Some('$') {
            parameters.push(self.parameter_name()?);
            self.skip_separators();
        }
        self.close()?;
        let body = self.block_to_end()?;
        let new = Macro { parameters, body };
        self.macros.entry(name.to_owned()).or_insert(new);
        Ok(())
    }

    /// Skips spaces and commas between arguments.
    fn skip_separators(&mut self) {
        self.cursor
            .take(|c| matches!(c, ' ' | '\t' | '\n' | '\r' | ','));
    }

    /// Reads `#break`, a macro's call, or text that looks like one, for example `#fff`.
    fn call(&mut self, name: &str, start: usize) -> Result<Node, VtlError> {
        let mut ahead = self.cursor.clone();
        ahead.skip_spaces();
        let has_arguments = ahead.eat("(");
        let mut arguments = Vec::new();
        if has_arguments {
            self.cursor = ahead;
            self.skip_separators();
            while self.cursor.peek() != Some(')') {
                arguments.push(self.argument()?);
                self.skip_separators();
            }
            self.close()?;
        }
        if name == "break" {
            return Ok(Node::Break(arguments.pop()));
        }
        let inner = name.strip_prefix('@').filter(|_| has_arguments);
        let body = inner.map(|_| self.block_to_end()).transpose()?;
        Ok(Node::Call(Call {
            name: inner.unwrap_or(name).to_owned(),
            arguments,
            body,
            source: self.cursor.since(start).to_owned(),
        }))
    }

    /// Reads an argument. Plain words are allowed, because a call may turn out to be text.
    fn argument(&mut self) -> Result<Expression, VtlError> {
        match self.cursor.peek() {
            Some(c) if c.is_ascii_alphabetic() => {
                let word = self.cursor.take(is_word_char);
                Ok(match word {
                    "true" | "false" => Expression::Bool(word == "true"),
                    _ => Expression::Text(word.into()),
                })
            }
            _ => self.operand(),
        }
    }
}

/// Reads the name of a directive, `name` or `{name}`.
fn word<'t>(cursor: &mut Cursor<'t>) -> Option<&'t str> {
    let mut ahead = cursor.clone();
    let is_formal = ahead.eat("{");
    let name = ahead.take(is_word_char);
    let is_name = name.starts_with(|c: char| !c.is_ascii_digit()) && name.len() <= NAME_MAX;
    if !is_name || (is_formal && !ahead.eat("}")) {
        return None;
    }
    *cursor = ahead;
    Some(name)
}

/// Adds text to a block.
fn add(nodes: &mut Vec<Node>, text: &str) {
    match nodes.last_mut() {
        Some(Node::Text(last)) => last.push_str(text),
        _ if text.is_empty() => {}
        _ => nodes.push(Node::Text(text.to_owned())),
    }
}
