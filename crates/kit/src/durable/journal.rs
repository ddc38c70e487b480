//! Journals: lists of entries that only grow. Each page is a document, and a large one is a blob.

use futures::future::try_join_all;
use hearth_core::store::Blob;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Content, INLINE_MAX_BYTES};
use crate::{Context, DocumentType, Error, NewDocument, StoredDocument, TransactionBuilder};

/// The number of pages that one transaction deletes.
const DELETED_PAGES: usize = 96;

/// The entry of one kind of journal.
pub trait Entry: Serialize + DeserializeOwned + Send + Sync {
    /// The kind of the documents that hold the pages.
    const KIND: &'static str;
}

/// Consecutive entries of a journal.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Page<E> {
    /// The position of the page. Later pages have higher numbers, which need not be consecutive.
    pub number: u32,
    pub entries: Content<Vec<E>>,
}

impl<E: Entry> DocumentType for Page<E> {
    const KIND: &'static str = E::KIND;

    fn blobs(&self) -> Vec<Blob> {
        Vec::from_iter(self.entries.blob())
    }
}

impl<E: Entry> Page<E> {
    /// Creates a page, and stores its entries in a blob if they are large.
    ///
    /// # Errors
    /// The blob store fails.
    pub async fn new(cx: &Context, number: u32, entries: Vec<E>) -> Result<Self, Error> {
        let entries = Content::store(cx, entries, INLINE_MAX_BYTES).await?;
        Ok(Self { number, entries })
    }

    /// Adds the page to the journal with the id `journal`.
    ///
    /// # Errors
    /// The page cannot be serialized.
    pub fn append_to(&self, journal: &str, plan: &mut TransactionBuilder) -> Result<(), Error> {
        plan.write(NewDocument::new(&name(journal, self.number), self))
    }
}

fn name(journal: &str, number: u32) -> String {
    format!("{journal}/{number:010}")
}

/// Returns the first `count` pages of a journal, without reading their blobs. The execution's
/// document has the count, so pages that were written after it was read are left out.
///
/// # Errors
/// The store fails, or the journal was archived or deleted meanwhile.
pub async fn pages<E: Entry>(
    cx: &Context,
    journal: &str,
    count: u32,
) -> Result<Vec<Page<E>>, Error> {
    let mut pages = Vec::new();
    if count > 0 {
        let visit = |page: StoredDocument<Page<E>>| pages.push(page.value);
        cx.each(&format!("{journal}/"), visit).await?;
    }
    if pages.len() < count as usize {
        return Err(Error::service_unavailable(
            "The history has just moved. Try again.",
        ));
    }
    pages.truncate(count as usize);
    Ok(pages)
}

/// Returns the first page of a journal whose number is greater than `number`.
///
/// # Errors
/// The store fails.
pub async fn page_after<E: Entry>(
    cx: &Context,
    journal: &str,
    number: u32,
) -> Result<Option<Page<E>>, Error> {
    let (mut found, _) = cx
        .scan::<Page<E>>(&format!("{journal}/"), Some(&name(journal, number)), 1)
        .await?;
    Ok(found.pop().map(|page| page.value))
}

/// Returns the entries of the first `count` pages of a journal.
///
/// # Errors
/// Those of [`pages`], or the blob store fails.
pub async fn entries<E: Entry>(cx: &Context, journal: &str, count: u32) -> Result<Vec<E>, Error> {
    let mut entries = Vec::new();
    for page in pages::<E>(cx, journal, count).await? {
        entries.extend(page.entries.load(cx).await?);
    }
    Ok(entries)
}

/// Deletes all pages of a journal.
///
/// # Errors
/// The store fails.
pub async fn delete<E: Entry>(cx: &Context, journal: &str) -> Result<(), Error> {
    delete_all::<E>(cx, vec![journal]).await
}

/// Deletes all pages of some journals, which share transactions.
///
/// # Errors
/// The store fails.
pub async fn delete_all<E: Entry>(cx: &Context, mut journals: Vec<&str>) -> Result<(), Error> {
    while !journals.is_empty() {
        let prefixes: Vec<_> = journals.iter().map(|id| format!("{id}/")).collect();
        // Each journal gets an equal part of the transaction.
        let limit = (DELETED_PAGES / journals.len()).max(1);
        let scans = prefixes
            .iter()
            .take(DELETED_PAGES)
            .map(|prefix| cx.scan::<Page<E>>(prefix, None, limit));
        let (found, mut plan) = (try_join_all(scans).await?, cx.plan());
        for page in found.iter().flat_map(|(pages, _)| pages) {
            plan.remove::<Page<E>>(&page.name);
        }
        if found.iter().any(|(pages, _)| !pages.is_empty()) {
            cx.commit(plan).await?;
        }
        let mut found = found.iter();
        journals.retain(|_| found.next().is_none_or(|(_, has_more)| *has_more));
    }
    Ok(())
}
