//! Limits the size in bytes of one page of a list response.

use std::io;

use serde::Serialize;

/// Maximum page size, bytes: half of the largest gRPC message.
const PAGE_BYTES: usize = 4 * 1024 * 1024;

/// The free space of a page, bytes.
#[derive(Debug)]
pub(super) struct PageBudget(usize);

impl PageBudget {
    pub(super) fn new() -> Self {
        Self(PAGE_BYTES)
    }

    /// Charges a document to the page, and returns whether it fits. The first document that does
    /// not fit ends the page. Measuring stops as soon as the document exceeds the free space.
    pub(super) fn try_add(&mut self, document: &impl Serialize) -> bool {
        serde_json::to_writer(&mut *self, document).is_ok()
    }
}

impl io::Write for PageBudget {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let left = self.0.checked_sub(bytes.len());
        self.0 = left.unwrap_or(0);
        left.map(|_| bytes.len())
            .ok_or_else(|| io::ErrorKind::WriteZero.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_ends_with_the_first_that_does_not_fit() {
        let half = "x".repeat(PAGE_BYTES / 2 - 2);
        let mut page = PageBudget::new();
        assert!(page.try_add(&half));
        assert!(!page.try_add(&"x".repeat(PAGE_BYTES)));
        assert!(!page.try_add(&"small"));
    }
}
