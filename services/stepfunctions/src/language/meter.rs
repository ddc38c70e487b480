//! The memory and the work of one state. Memory is reserved before it is allocated.

use std::cell::Cell;

use hearth_core::bounded::json_path::JsonPath;
use hearth_core::bounded::{Allowance, LimitExceeded};
use hearth_core::json;
use serde_json::Value;

use super::data::{Fault, Payload, Sources};

/// The work and memory of one state's paths and functions, in bytes. The densest payload takes
/// 38 MiB when it is parsed. The limit is Hearth's own.
const STATE_BYTES: usize = 96 << 20;
/// The least that the first attempt of a search may use.
const SEARCH_MIN_BYTES: usize = 64 << 10;

pub(super) struct Meter<'a> {
    sources: &'a dyn Sources,
    /// The bytes of the values that expressions have computed. They count for [`STATE_BYTES`].
    spent: Cell<usize>,
    /// The bytes of parsed payloads, their copies, and intermediate values.
    held: Cell<usize>,
}

/// A part of an evaluation. What it holds is released on drop.
pub(super) struct Temporary<'a> {
    held: &'a Cell<usize>,
    before: usize,
}

impl Drop for Temporary<'_> {
    fn drop(&mut self) {
        self.held.set(self.before);
    }
}

impl<'a> Meter<'a> {
    pub(super) fn new(sources: &'a dyn Sources) -> Self {
        Self {
            sources,
            spent: Cell::new(0),
            held: Cell::new(0),
        }
    }

    /// Renews the limit, once the computed values are dropped.
    pub(super) fn renew(&self) {
        self.spent.set(0);
    }

    pub(super) fn temporary(&self) -> Temporary<'_> {
        Temporary {
            held: &self.held,
            before: self.held.get(),
        }
    }

    /// Counts a value that an expression computes.
    pub(super) fn spend(&self, bytes: usize) -> Result<(), Fault> {
        self.spent.set(self.spent.get().saturating_add(bytes));
        if self.spent.get() > STATE_BYTES {
            return Err(LimitExceeded.into());
        }
        self.hold(0)
    }

    /// Counts other data that is about to be allocated.
    pub(super) fn hold(&self, bytes: usize) -> Result<(), Fault> {
        if bytes > STATE_BYTES {
            return Err(LimitExceeded.into());
        }
        self.held.set(self.held.get() + bytes);
        let has_room = self.sources.reserve(self.held.get() + self.spent.get());
        has_room.then_some(()).ok_or_else(Fault::no_memory)
    }

    pub(super) fn parse(&self, payload: &Payload) -> Result<Value, Fault> {
        self.hold(payload.parsed_bytes())?;
        payload.parse()
    }

    pub(super) fn copy(&self, value: &Value) -> Result<Value, Fault> {
        self.hold(json::size_of(value))?;
        Ok(value.clone())
    }

    /// Returns what a path finds. Its size is not known in advance, so the search is repeated with
    /// twice the memory until it fits. The first attempt has room for a copy of most inputs.
    pub(super) fn search(&self, path: &JsonPath, document: &Value) -> Result<Option<Value>, Fault> {
        let left = STATE_BYTES.saturating_sub(self.spent.get());
        let mut bytes = left.min(SEARCH_MIN_BYTES + self.held.get() / 2);
        loop {
            let (attempt, allowance) = (self.temporary(), Allowance::new(bytes));
            self.hold(bytes)?;
            let found = path.find_in(document, &allowance);
            drop(attempt);
            if found.is_ok() || allowance.left() > 0 || bytes == left {
                self.spend(bytes - allowance.left())?;
                return Ok(found?);
            }
            bytes = left.min(2 * bytes);
        }
    }
}
