//! The Amazon States Language, without IO. Source: <https://states-language.net/spec.html>, and
//! the Step Functions Developer Guide for JSONata, variables and distributed `Map`.
//!
//! - `definition`, `parse`, `fields`, `resource`: a state machine, and how it is read and validated.
//! - `expression`, `intrinsics`, `jsonata`, `choice`: the two query languages.
//! - `run`: the state of an execution, a tree of branches.
//! - `step`, `task`, `fan_out`: the interpreter. A step takes a run, the time and random numbers, and
//!   returns history events and the calls to make.
//! - `items`: the items of a `Map`. `probe`: the observations of `TestState`.
//! - `meter`: the memory of a state, which it reserves before it allocates.

mod choice;
pub(crate) mod data;
pub(crate) mod definition;
pub(crate) mod expression;
mod fan_out;
mod fields;
pub(crate) mod history;
mod intrinsics;
pub(crate) mod items;
pub(crate) mod jsonata;
mod meter;
pub(crate) mod parse;
pub(crate) mod probe;
pub(crate) mod resource;
pub(crate) mod run;
pub(crate) mod step;
mod task;
