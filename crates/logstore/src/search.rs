//! The search for texts in the messages of events.

use memchr::memmem::Finder;

/// Accepts the messages that contain one of some texts. Without texts, it accepts all.
#[derive(Clone, Debug, Default)]
pub struct TextSearch(Vec<Finder<'static>>);

impl TextSearch {
    /// Prepares the search.
    pub fn new(any_of: &[String]) -> Self {
        Self(
            any_of
                .iter()
                .map(|text| Finder::new(text).into_owned())
                .collect(),
        )
    }

    /// Whether the message is accepted.
    pub fn matches(&self, message: &[u8]) -> bool {
        self.0.is_empty() || self.0.iter().any(|text| text.find(message).is_some())
    }
}
