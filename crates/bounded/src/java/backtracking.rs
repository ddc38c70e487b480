//! A backtracking matcher whose time and memory are limited by a count of its steps.

use fancy_regex::{Assertion, Expr, LookAround};
use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, HirKind};

use super::Groups;
use crate::regex::Error;
use crate::{Allowance, LimitExceeded};

/// Maximum number of syntax tree nodes that are compiled. The body of a counted repetition such as
/// `a{100}` counts once per repetition.
const NODES_MAX: usize = 10_000;
/// The maximum number of backtracking stack entries, 24 bytes each.
const STACK_MAX: usize = 250_000;
/// The value of a register that was not set.
const UNSET: usize = usize::MAX;

#[derive(Clone, Debug)]
enum Instruction {
    /// Consumes one character if it belongs to the character class with this index.
    Class(usize),
    Assert(Assertion),
    /// Continues at the first instruction index, and backtracks to the second if that path fails.
    Split(usize, usize),
    Jump(usize),
    /// Stores the current text position in the register with this index.
    Save(usize),
    /// Exits a loop if the current iteration has consumed no text. The register holds the position
    /// at which the iteration started.
    ExitIfEmpty {
        register: usize,
        exit: usize,
    },
    Backref {
        group: usize,
        ignores_case: bool,
    },
    /// A look-around, or an atomic group if `look` is `None`. It runs the following instructions up
    /// to their own `Match`, and never backtracks into them afterwards.
    Nested {
        look: Option<LookAround>,
        next: usize,
        max_chars: usize,
    },
    Match,
}

/// A compiled pattern. Group `n` has the registers `2n` and `2n + 1`, and loops have the later ones.
#[derive(Clone, Debug, Default)]
pub(super) struct Program {
    instructions: Vec<Instruction>,
    classes: Vec<ClassUnicode>,
    groups: usize,
    registers: usize,
}

fn count_groups(expression: &Expr) -> usize {
    let below: usize = expression.children_iter().map(count_groups).sum();
    below + usize::from(matches!(expression, Expr::Group(_)))
}

fn unsupported() -> Error {
    Error::Syntax("the pattern has a construct that Java does not have".to_owned())
}

struct Compiler {
    program: Program,
    /// Maps each character class's source text to its index, so that a repeated class is compiled
    /// only once.
    class_indices: std::collections::HashMap<String, usize>,
    next_group: usize,
    nodes: usize,
}

impl Compiler {
    fn push(&mut self, instruction: Instruction) -> usize {
        self.program.instructions.push(instruction);
        self.program.len() - 1
    }

    /// Adds a placeholder instruction and returns its index. The caller replaces it once the jump
    /// target is known.
    fn reserve(&mut self) -> usize {
        self.push(Instruction::Match)
    }

    fn compile(&mut self, expression: &Expr) -> Result<(), Error> {
        self.nodes += 1;
        if self.nodes > NODES_MAX {
            return Err(Error::CompiledTooBig(NODES_MAX));
        }
        match expression {
            Expr::Empty => {}
            Expr::Any { .. } | Expr::Delegate { .. } => self.class(expression)?,
            Expr::Literal { val, casei } => val.chars().try_for_each(|character| {
                self.class(&Expr::Literal {
                    val: character.into(),
                    casei: *casei,
                })
            })?,
            Expr::Assertion(assertion) => _ = self.push(Instruction::Assert(*assertion)),
            Expr::Concat(parts) => parts.iter().try_for_each(|part| self.compile(part))?,
            Expr::Alt(choices) => self.alternation(choices)?,
            Expr::Group(body) => {
                let group = self.next_group;
                self.next_group += 1;
                self.push(Instruction::Save(2 * group));
                self.compile(body)?;
                self.push(Instruction::Save(2 * group + 1));
            }
            Expr::Repeat {
                child,
                lo,
                hi,
                greedy,
            } => self.repetition(child, *lo..=*hi, *greedy)?,
            Expr::LookAround(body, look) => self.nested(body, Some(*look))?,
            Expr::AtomicGroup(body) => self.nested(body, None)?,
            Expr::Backref { group, casei } if *group < self.program.groups => {
                self.push(Instruction::Backref {
                    group: *group,
                    ignores_case: *casei,
                });
            }
            _ => return Err(unsupported()),
        }
        Ok(())
    }

    /// Compiles an expression that matches one character.
    fn class(&mut self, expression: &Expr) -> Result<(), Error> {
        let mut source = String::new();
        expression.to_str(&mut source, 0);
        if let Some(index) = self.class_indices.get(&source) {
            self.push(Instruction::Class(*index));
            return Ok(());
        }
        let tree =
            regex_syntax::parse(&source).map_err(|error| Error::Syntax(error.to_string()))?;
        let class = match tree.into_kind() {
            HirKind::Class(Class::Unicode(class)) => class,
            HirKind::Class(Class::Bytes(class)) => {
                class.to_unicode_class().ok_or_else(unsupported)?
            }
            HirKind::Literal(literal) => {
                let text = String::from_utf8_lossy(&literal.0);
                ClassUnicode::new(text.chars().map(|one| ClassUnicodeRange::new(one, one)))
            }
            _ => return Err(unsupported()),
        };
        let index = self.program.classes.len();
        self.program.classes.push(class);
        self.class_indices.insert(source, index);
        self.push(Instruction::Class(index));
        Ok(())
    }

    fn alternation(&mut self, choices: &[Expr]) -> Result<(), Error> {
        let Some((last, others)) = choices.split_last() else {
            return Ok(());
        };
        let mut jumps = Vec::new();
        for choice in others {
            let split = self.reserve();
            self.compile(choice)?;
            jumps.push(self.reserve());
            self.program.instructions[split] = Instruction::Split(split + 1, self.program.len());
        }
        self.compile(last)?;
        for jump in jumps {
            self.program.instructions[jump] = Instruction::Jump(self.program.len());
        }
        Ok(())
    }

    fn repetition(
        &mut self,
        body: &Expr,
        counts: std::ops::RangeInclusive<usize>,
        is_greedy: bool,
    ) -> Result<(), Error> {
        let first_group = self.next_group;
        let copy = |compiler: &mut Self| {
            compiler.next_group = first_group;
            compiler.compile(body)
        };
        (0..*counts.start()).try_for_each(|_| copy(self))?;
        let mut splits = Vec::new();
        if *counts.end() == usize::MAX {
            let (split, register) = (self.reserve(), self.program.registers);
            let consumes = matches!(
                body,
                Expr::Any { .. } | Expr::Delegate { .. } | Expr::Literal { .. }
            );
            if consumes {
                copy(self)?;
            } else {
                self.program.registers += 1;
                self.push(Instruction::Save(register));
                copy(self)?;
                self.push(Instruction::ExitIfEmpty {
                    register,
                    exit: self.program.len() + 2,
                });
            }
            self.push(Instruction::Jump(split));
            splits.push(split);
        } else {
            for _ in *counts.start()..*counts.end() {
                splits.push(self.reserve());
                copy(self)?;
            }
        }
        let exit = self.program.len();
        for split in splits {
            self.program.instructions[split] = if is_greedy {
                Instruction::Split(split + 1, exit)
            } else {
                Instruction::Split(exit, split + 1)
            };
        }
        self.next_group = first_group + count_groups(body);
        Ok(())
    }

    fn nested(&mut self, body: &Expr, look: Option<LookAround>) -> Result<(), Error> {
        let start = self.reserve();
        self.compile(body)?;
        let next = self.push(Instruction::Match) + 1;
        let is_unbounded = body.has_descendant_or_self(|part| {
            matches!(
                part,
                Expr::Repeat { hi: usize::MAX, .. } | Expr::Backref { .. }
            )
        });
        // Bound the length of the group's match. Without an unbounded repetition or a back
        // reference, each instruction consumes at most one character.
        let max_chars = if is_unbounded {
            usize::MAX
        } else {
            next - start
        };
        self.program.instructions[start] = Instruction::Nested {
            look,
            next,
            max_chars,
        };
        Ok(())
    }
}

impl Program {
    pub(super) fn compile(expression: &Expr) -> Result<Self, Error> {
        let groups = 1 + count_groups(expression);
        let mut compiler = Compiler {
            program: Self {
                groups,
                registers: 2 * groups,
                ..Self::default()
            },
            class_indices: std::collections::HashMap::new(),
            next_group: 1,
            nodes: 0,
        };
        compiler.compile(expression)?;
        compiler.push(Instruction::Match);
        Ok(compiler.program)
    }

    /// Returns the number of instructions.
    pub(super) fn len(&self) -> usize {
        self.instructions.len()
    }

    /// Returns the first match that starts at the byte `from` or later.
    pub(super) fn find(
        &self,
        text: &str,
        from: usize,
        steps: &Allowance,
    ) -> Result<Option<Groups>, LimitExceeded> {
        steps.spend(self.registers)?;
        let mut matcher = Matcher {
            program: self,
            text,
            steps,
            registers: vec![UNSET; self.registers],
            stack: Vec::new(),
        };
        let is_anchored = matches!(
            self.instructions[0],
            Instruction::Assert(Assertion::StartText)
        );
        let last = if is_anchored { 0 } else { text.len() };
        for start in (from..=last).filter(|start| text.is_char_boundary(*start)) {
            if let Some(end) = matcher.run(0, start, None)? {
                matcher.registers[..2].copy_from_slice(&[start, end]);
                return Ok(Some(
                    (0..self.groups).map(|group| matcher.group(group)).collect(),
                ));
            }
        }
        Ok(None)
    }
}

/// An entry of the backtracking stack.
enum Frame {
    Alternative { instruction: usize, position: usize },
    Undo { register: usize, value: usize },
}

struct Matcher<'a> {
    program: &'a Program,
    text: &'a str,
    steps: &'a Allowance,
    registers: Vec<usize>,
    stack: Vec<Frame>,
}

impl Matcher<'_> {
    /// Executes the program from an instruction until it reaches a `Match`, and returns the text
    /// position there. If `end` is given, only a match at that position counts. The recursion is
    /// bounded by the nesting of the pattern's groups, which the parser limits.
    fn run(
        &mut self,
        mut next: usize,
        mut position: usize,
        end: Option<usize>,
    ) -> Result<Option<usize>, LimitExceeded> {
        let base = self.stack.len();
        loop {
            self.steps.spend(1)?;
            if self.stack.len() > STACK_MAX {
                return Err(LimitExceeded);
            }
            let instruction = &self.program.instructions[next];
            if matches!(instruction, Instruction::Match) && end.is_none_or(|end| end == position) {
                // Drop this run's alternatives, but keep the frames that restore registers, because
                // the caller may still backtrack and undo the captures.
                let frames = self.stack.split_off(base);
                self.steps.spend(frames.len() / 8)?;
                self.stack.extend(
                    frames
                        .into_iter()
                        .filter(|frame| matches!(frame, Frame::Undo { .. })),
                );
                return Ok(Some(position));
            }
            next += 1;
            match self.execute(instruction, &mut next, position)? {
                Some(after) => position = after,
                None => match self.backtrack(base) {
                    Some(alternative) => (next, position) = alternative,
                    None => return Ok(None),
                },
            }
        }
    }

    /// Executes one instruction. Returns the position after it, or `None` if it fails.
    fn execute(
        &mut self,
        instruction: &Instruction,
        next: &mut usize,
        position: usize,
    ) -> Result<Option<usize>, LimitExceeded> {
        let rest = &self.text[position..];
        match *instruction {
            Instruction::Class(index) => {
                let ranges = self.program.classes[index].ranges();
                let character = rest.chars().next().filter(|character| {
                    let index = ranges.partition_point(|range| range.end() < *character);
                    ranges
                        .get(index)
                        .is_some_and(|range| range.start() <= *character)
                });
                return Ok(character.map(|character| position + character.len_utf8()));
            }
            Instruction::Assert(assertion) => {
                return Ok(holds(assertion, &self.text[..position], rest).then_some(position));
            }
            Instruction::Split(first, second) => {
                self.stack.push(Frame::Alternative {
                    instruction: second,
                    position,
                });
                *next = first;
            }
            Instruction::Jump(target) => *next = target,
            Instruction::Save(register) => {
                let value = std::mem::replace(&mut self.registers[register], position);
                self.stack.push(Frame::Undo { register, value });
            }
            Instruction::ExitIfEmpty { register, exit } => {
                if self.registers[register] == position {
                    *next = exit;
                }
            }
            Instruction::Backref {
                group,
                ignores_case,
            } => {
                let captured = self.group(group).map(|range| &self.text[range]);
                self.steps.spend(captured.map_or(0, str::len) / 8)?;
                let repeated = captured.and_then(|captured| {
                    let again = rest.get(..captured.len());
                    again.filter(|again| {
                        *again == captured || ignores_case && again.eq_ignore_ascii_case(captured)
                    })
                });
                return Ok(repeated.map(|repeated| position + repeated.len()));
            }
            Instruction::Nested {
                look,
                next: after,
                max_chars,
            } => {
                let body = std::mem::replace(next, after);
                let end = match look {
                    Some(LookAround::LookBehind | LookAround::LookBehindNeg) => {
                        self.look_behind(body, position, max_chars)?
                    }
                    _ => self.run(body, position, None)?,
                };
                let is_negated = matches!(
                    look,
                    Some(LookAround::LookAheadNeg | LookAround::LookBehindNeg)
                );
                return Ok(match look {
                    None => end,
                    Some(_) => (end.is_some() != is_negated).then_some(position),
                });
            }
            Instruction::Match => return Ok(None),
        }
        Ok(Some(position))
    }

    fn look_behind(
        &mut self,
        body: usize,
        end: usize,
        max_chars: usize,
    ) -> Result<Option<usize>, LimitExceeded> {
        let starts = (0..=end)
            .rev()
            .filter(|start| self.text.is_char_boundary(*start));
        for start in starts.take(max_chars) {
            if self.run(body, start, Some(end))?.is_some() {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    /// Unwinds the stack to the most recent alternative above index `base`, and returns its
    /// instruction index and text position.
    fn backtrack(&mut self, base: usize) -> Option<(usize, usize)> {
        while self.stack.len() > base {
            match self.stack.pop()? {
                Frame::Alternative {
                    instruction,
                    position,
                } => return Some((instruction, position)),
                Frame::Undo { register, value } => self.registers[register] = value,
            }
        }
        None
    }

    fn group(&self, group: usize) -> Option<std::ops::Range<usize>> {
        let (start, end) = (self.registers[2 * group], self.registers[2 * group + 1]);
        (start <= end && end != UNSET).then_some(start..end)
    }
}

/// Whether an assertion such as `\b` holds at the position between `before` and `after`. Word
/// characters are ASCII only, as for `\w`.
fn holds(assertion: Assertion, before: &str, after: &str) -> bool {
    let is_word = |character: char| character.is_ascii_alphanumeric() || character == '_';
    let (ends_word, starts_word) = (before.ends_with(is_word), after.starts_with(is_word));
    match assertion {
        Assertion::StartText => before.is_empty(),
        Assertion::EndText => after.is_empty(),
        Assertion::EndTextIgnoreTrailingNewlines { .. } => matches!(after, "" | "\n" | "\r\n"),
        Assertion::StartLine { .. } | Assertion::StartLineOniguruma { .. } => {
            before.is_empty() || before.ends_with('\n')
        }
        Assertion::EndLine { .. } => after.is_empty() || after.starts_with('\n'),
        Assertion::LeftWordBoundary => !ends_word && starts_word,
        Assertion::LeftWordHalfBoundary => !ends_word,
        Assertion::RightWordBoundary => ends_word && !starts_word,
        Assertion::RightWordHalfBoundary => !starts_word,
        Assertion::WordBoundary => ends_word != starts_word,
        Assertion::NotWordBoundary => ends_word == starts_word,
    }
}
