//! The tree of a template.
//!
//! Operators of the same precedence are one flat `Chain`, so a long sum is not a deep tree.

use std::sync::Arc;

/// A part of a template that is rendered in order.
pub(super) type Block = Arc<[Node]>;

#[derive(Debug)]
pub(super) enum Node {
    /// Text that is copied.
    Text(String),
    /// `$name.field`, which prints its value.
    Print(Reference),
    /// `#set($target = value)`.
    Set(Reference, Expression),
    /// `#if`, with its conditions in order, and `#else`.
    If(Vec<(Expression, Block)>, Option<Block>),
    /// `#foreach($name in list)`.
    ForEach(Arc<str>, Expression, Block),
    /// `#define($name)`: the block is rendered again wherever the name is printed.
    Define(Arc<str>, Block),
    /// `#name(arguments)`.
    Call(Call),
    /// `#evaluate(text)`: the value is a template.
    Evaluate(Expression),
    /// `#break`, optionally with the loop to exit.
    Break(Option<Expression>),
    /// `#stop`.
    Stop,
}

/// A macro call.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) name: String,
    pub(super) arguments: Vec<Expression>,
    /// The block of `#@name(arguments) ... #end`, which is `$bodyContent` inside the macro.
    pub(super) body: Option<Block>,
    /// The call as it was written. It is printed if there is no macro of the name.
    pub(super) source: String,
}

/// `#macro(name $parameters) ... #end`.
#[derive(Debug)]
pub(super) struct Macro {
    pub(super) parameters: Vec<Arc<str>>,
    pub(super) body: Block,
}

/// A variable reference such as `$a.b[0]`: the variable, and the property, method and index steps
/// applied to it.
#[derive(Debug)]
pub(super) struct Reference {
    pub(super) name: Arc<str>,
    pub(super) steps: Vec<Step>,
    /// The byte offset in the template.
    pub(super) at: usize,
}

#[derive(Debug)]
pub(super) enum Step {
    /// `.name`
    Field(Arc<str>),
    /// `.name(arguments)`
    Method(String, Vec<Expression>),
    /// `[index]`
    Index(Expression),
}

#[derive(Debug)]
pub(super) enum Expression {
    Null,
    Text(Arc<str>),
    /// Text in double quotes with references or directives.
    Template(Block),
    Int(i128),
    Float(f64),
    Bool(bool),
    Reference(Reference),
    List(Vec<Expression>),
    Range(Box<(Expression, Expression)>),
    Map(Vec<(Expression, Expression)>),
    Not(Box<Expression>),
    /// The first value, then operators of one precedence level with their right sides.
    Chain(Box<Expression>, Vec<(Operator, Expression)>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operator {
    Or,
    And,
    Equal,
    NotEqual,
    LessOrEqual,
    GreaterOrEqual,
    Less,
    Greater,
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

/// The operators by precedence, each with its two spellings. Those that bind tightest are last. A
/// symbol is listed before any symbol that is its prefix.
pub(super) const OPERATORS: [&[(&str, &str, Operator)]; 6] = [
    &[("||", "or", Operator::Or)],
    &[("&&", "and", Operator::And)],
    &[
        ("==", "eq", Operator::Equal),
        ("!=", "ne", Operator::NotEqual),
    ],
    &[
        ("<=", "le", Operator::LessOrEqual),
        (">=", "ge", Operator::GreaterOrEqual),
        ("<", "lt", Operator::Less),
        (">", "gt", Operator::Greater),
    ],
    &[("+", "", Operator::Add), ("-", "", Operator::Subtract)],
    &[
        ("*", "", Operator::Multiply),
        ("/", "", Operator::Divide),
        ("%", "", Operator::Remainder),
    ],
];
