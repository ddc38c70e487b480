//! The regular expressions of one rendering, compiled once and charged to its limits.

use std::collections::HashMap;
use std::sync::Arc;

use hearth_core::bounded::java::JavaRegex;

use super::VtlError;
use super::memory::MemoryTracker;

/// The base work charged for compiling a regular expression, which may take a millisecond. Each
/// position in the pattern adds more.
const COMPILING: usize = 20_000;
const COMPILING_POSITION: usize = 500;
/// The base size in bytes of a compiled pattern with its caches. Each pattern position adds more.
const PATTERN_BYTES: usize = 32 << 10;
const POSITION_BYTES: usize = 2 << 10;

/// The patterns that a rendering has used.
#[derive(Debug, Default)]
pub(super) struct RegexCache(HashMap<String, Arc<JavaRegex>>);

impl RegexCache {
    /// Returns the compiled pattern, and the work for matching it against a text of this length.
    pub(super) fn get(
        &mut self,
        java: &str,
        length: usize,
        memory: &MemoryTracker,
    ) -> Result<(Arc<JavaRegex>, usize), VtlError> {
        let work = |pattern: &JavaRegex| 1 + java.len() / 8 + pattern.work(length) / 8;
        if let Some(pattern) = self.0.get(java) {
            return Ok((Arc::clone(pattern), work(pattern)));
        }
        let message = |_| VtlError::new(format!("The pattern {java} is not supported"));
        let pattern = Arc::new(JavaRegex::new(java).map_err(message)?);
        let positions = pattern.work(0) + java.len() / 8;
        memory.reserve(PATTERN_BYTES + (positions * POSITION_BYTES).min(2 << 20))?;
        self.0.insert(java.to_owned(), Arc::clone(&pattern));
        let work = work(&pattern) + COMPILING + positions * COMPILING_POSITION;
        Ok((pattern, work))
    }
}
