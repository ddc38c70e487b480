//! Memory accounting for one template rendering.
//!
//! Lists and maps count until the rendering ends. Long strings count only while they are in use,
//! because a loop that appends to a string creates many copies but keeps only one.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use super::VtlError;

/// The minimum length of a string whose memory is tracked, in bytes. A shorter string is covered by
/// the charge for the list or map entry that holds it.
const TRACKED_MIN_BYTES: usize = 48;
/// The overhead of a tracked string, in bytes.
const TEXT_BYTES: usize = 64;

#[derive(Debug)]
pub(super) struct MemoryTracker {
    limit: usize,
    used: Cell<usize>,
    texts: RefCell<Vec<Arc<str>>>,
    /// The number of strings that garbage collection has visited so far.
    visited: Cell<usize>,
}

impl MemoryTracker {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            limit,
            used: Cell::new(0),
            texts: RefCell::default(),
            visited: Cell::new(0),
        }
    }

    /// Fails unless a temporary buffer of this size fits. Unused texts are freed if needed.
    pub(super) fn check(&self, bytes: usize) -> Result<(), VtlError> {
        let fits = || self.used.get().saturating_add(bytes) <= self.limit;
        // Limit the total garbage collection work. Otherwise, near the memory limit, every
        // allocation would scan all strings.
        if !fits() && self.visited.get() < self.limit {
            let mut texts = self.texts.borrow_mut();
            self.visited.set(self.visited.get() + texts.len());
            texts.retain(|text| {
                let is_used = Arc::strong_count(text) > 1;
                if !is_used {
                    self.release(TEXT_BYTES + text.len());
                }
                is_used
            });
        }
        if fits() {
            Ok(())
        } else {
            Err(VtlError::new("The template needs too much memory"))
        }
    }

    pub(super) fn reserve(&self, bytes: usize) -> Result<(), VtlError> {
        self.check(bytes)?;
        self.used.set(self.used.get() + bytes);
        Ok(())
    }

    pub(super) fn release(&self, bytes: usize) {
        self.used.set(self.used.get().saturating_sub(bytes));
    }

    /// Creates a text, which counts until its last user has dropped it.
    pub(super) fn text(&self, text: &str) -> Result<Arc<str>, VtlError> {
        if text.len() < TRACKED_MIN_BYTES {
            return Ok(text.into());
        }
        // Check for twice the length, because the original string exists until the copy is
        // complete.
        self.check(2 * text.len())?;
        self.reserve(TEXT_BYTES + text.len())?;
        let text: Arc<str> = text.into();
        self.texts.borrow_mut().push(Arc::clone(&text));
        Ok(text)
    }
}
