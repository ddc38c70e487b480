//! Parsers and matchers for untrusted input, with limits on memory, depth and work.
//!
//! A request may raise a node's memory by at most 8 times its size plus 16 MB, and may hold a
//! thread for at most a second. This crate has one entry point for each format, and
//! `tests/tests/source_tree/untrusted_input.rs` rejects direct calls of the libraries behind them.
//!
//! - [`json`] and [`yaml`] parse documents.
//! - [`json_path`] selects parts of documents.
//! - [`regex`] and [`wildcard`] match text.
//! - [`schema`] bounds the work of a JSON Schema validator.
//! - [`cache`] bounds what a node remembers.
//! - [`Allowance`] counts the memory or work of an evaluator.

pub mod cache;
pub mod cursor;
pub mod java;
pub mod json;
pub mod json_path;
mod json_text;
pub mod regex;
pub mod schema;
pub mod wildcard;
pub mod yaml;

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// Returns the maximum number of bytes that the parsed form of an input of `input_bytes` may use.
/// The rest of a request's memory is for the input itself and for the response.
#[must_use]
pub const fn memory_limit(input_bytes: usize) -> usize {
    input_bytes.saturating_mul(5).saturating_add(12 << 20)
}

/// The error for an input that needs more memory, depth or work than its limit allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the input is too large or too complex")]
pub struct LimitExceeded;

/// The remaining budget of bytes or steps for one evaluation. It is atomic so that a future can
/// hold a shared reference to it and still be `Send`.
#[derive(Debug)]
pub struct Allowance(AtomicUsize);

impl Allowance {
    #[must_use]
    pub const fn new(amount: usize) -> Self {
        Self(AtomicUsize::new(amount))
    }

    /// Subtracts an amount from the budget.
    ///
    /// # Errors
    /// The amount exceeds the remaining budget, which is then zero.
    pub fn spend(&self, amount: usize) -> Result<(), LimitExceeded> {
        let left = self.left().checked_sub(amount);
        self.0.store(left.unwrap_or(0), Relaxed);
        left.map(drop).ok_or(LimitExceeded)
    }

    #[must_use]
    pub fn left(&self) -> usize {
        self.0.load(Relaxed)
    }
}
