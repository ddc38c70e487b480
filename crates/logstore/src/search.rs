//! The search for texts in the messages of events.

use memchr::memmem::Finder;

use crate::id_filter::id_hashes;

/// Accepts the messages that contain one of some texts. Without texts, it accepts all.
#[derive(Clone, Debug, Default)]
pub struct TextSearch {
    texts: Vec<Finder<'static>>,
    /// The hashes of the ids in each text.
    ids: Vec<Vec<u32>>,
}

impl TextSearch {
    /// Prepares the search.
    pub fn new(any_of: &[String]) -> Self {
        let finder = |text: &String| Finder::new(text).into_owned();
        let ids = |text: &String| id_hashes(text.as_bytes()).collect();
        Self {
            texts: any_of.iter().map(finder).collect(),
            ids: any_of.iter().map(ids).collect(),
        }
    }

    /// Whether a segment with these hashes of ids may have an accepted message. A segment without
    /// hashes has no filter.
    pub fn may_match(&self, hashes: &[u32]) -> bool {
        let has_ids = |ids: &Vec<u32>| ids.iter().all(|id| hashes.contains(id));
        self.texts.is_empty() || hashes.is_empty() || self.ids.iter().any(has_ids)
    }

    /// Whether the message is accepted.
    pub fn matches(&self, message: &[u8]) -> bool {
        self.texts.is_empty() || self.texts.iter().any(|text| text.find(message).is_some())
    }
}
