//! Parses the JAR manifests of signed archives. A manifest has one section of attributes for the
//! whole archive, and one for each file.

use std::borrow::Cow;
use std::collections::BTreeMap;

use aws_lc_rs::digest::{self, Algorithm, Digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_core::limits::ZIP_ENTRIES_MAX;

/// The accepted digests, strongest first.
const ALGORITHMS: [(&str, &Algorithm); 3] = [
    ("sha-512", &digest::SHA512),
    ("sha-384", &digest::SHA384),
    ("sha-256", &digest::SHA256),
];

/// The attribute with the name of a section's file.
const NAME: &str = "name";

/// A parsed manifest.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Manifest {
    pub(super) main: Section,
    pub(super) files: BTreeMap<String, Section>,
}

/// One section of a manifest, with only the attributes that verification needs. Attribute names are
/// case-insensitive, so they are stored in lowercase.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Section(BTreeMap<String, String>);

/// The digest that a file or manifest must have.
#[derive(Debug)]
pub(super) struct ExpectedDigest {
    pub(super) algorithm: &'static Algorithm,
    bytes: Vec<u8>,
}

impl ExpectedDigest {
    pub(super) fn is(&self, digest: &Digest) -> bool {
        digest.as_ref() == self.bytes
    }

    pub(super) fn is_of(&self, bytes: &[u8]) -> bool {
        self.is(&digest::digest(self.algorithm, bytes))
    }
}

impl Section {
    /// Returns the digest with the strongest algorithm among this section's attributes of one
    /// `kind`: `digest` for a file, or `digest-manifest` for a whole manifest.
    pub(super) fn expected(&self, kind: &str) -> Option<ExpectedDigest> {
        let mut found = ALGORITHMS.iter().filter_map(|(name, algorithm)| {
            let text = self.0.get(&format!("{name}-{kind}"))?;
            Some((*algorithm, text))
        });
        let (algorithm, text) = found.next()?;
        let bytes = STANDARD.decode(text).ok()?;
        Some(ExpectedDigest { algorithm, bytes })
    }

    /// Returns the first section of a text, which describes the whole archive.
    pub(super) fn first(text: &[u8]) -> Option<Self> {
        let mut first = Self::default();
        for line in Lines(text) {
            let line = line?;
            if line.is_empty() {
                break;
            }
            first.add(&line)?;
        }
        Some(first)
    }

    /// Parses a line as an attribute, and keeps the attribute if verification needs it.
    fn add(&mut self, line: &[u8]) -> Option<()> {
        let (name, value) = std::str::from_utf8(line).ok()?.split_once(": ")?;
        let name = name.to_ascii_lowercase();
        let kind = ALGORITHMS.iter().find_map(|(algorithm, _)| {
            let kind = name.strip_prefix(algorithm)?;
            kind.strip_prefix('-')
        });
        if name == NAME || matches!(kind, Some("digest" | "digest-manifest")) {
            self.0.insert(name, value.to_owned());
        }
        Some(())
    }
}

impl Manifest {
    /// Parses a manifest. Returns `None` for an invalid manifest, for one with two sections about
    /// one file, and for one with more files than an archive may have.
    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        let mut manifest = Self::default();
        let mut section: Option<Section> = None;
        let lines = Lines(text).chain([Some(Cow::Borrowed(&b""[..]))]);
        for line in lines.skip_while(|line| line.as_ref().is_some_and(|line| !line.is_empty())) {
            let line = line?;
            if !line.is_empty() {
                section.get_or_insert_default().add(&line)?;
            } else if let Some(mut completed) = section.take() {
                let name = completed.0.remove(NAME)?;
                let before = manifest.files.insert(name, completed);
                if before.is_some() || manifest.files.len() > ZIP_ENTRIES_MAX {
                    return None;
                }
            }
        }
        manifest.main = Section::first(text)?;
        Some(manifest)
    }
}

/// An iterator over the logical lines of a manifest. A line longer than 72 bytes is continued on
/// the next line after a space, and may be split within a character. An item is `None` if the text
/// starts with a continuation line.
struct Lines<'a>(&'a [u8]);

impl<'a> Lines<'a> {
    /// Returns the next physical line, without joining continuation lines.
    fn cut(&mut self) -> &'a [u8] {
        let end = self.0.iter().position(|byte| *byte == b'\n');
        let (line, rest) = match end {
            Some(end) => (&self.0[..end], &self.0[end + 1..]),
            None => (self.0, &[][..]),
        };
        self.0 = rest;
        line.strip_suffix(b"\r").unwrap_or(line)
    }
}

impl<'a> Iterator for Lines<'a> {
    type Item = Option<Cow<'a, [u8]>>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let mut line = Cow::Borrowed(self.cut());
        if line.starts_with(b" ") {
            return Some(None);
        }
        while !line.is_empty() && self.0.starts_with(b" ") {
            line.to_mut().extend_from_slice(&self.cut()[1..]);
        }
        Some(Some(line))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_go_on_in_the_next_line_even_within_a_character() {
        let text = "Manifest-Version: 1.0\r\n\r\nName: aé.py\r\nSHA-256-Digest: AAAA\r\n\r\n";
        let whole = Manifest::parse(text.as_bytes()).unwrap();
        let (first, second) = text.as_bytes().split_at(text.find('é').unwrap() + 1);
        let folded = [first, b"\r\n ", second].concat();
        assert_eq!(Manifest::parse(&folded), Some(whole));
    }

    #[test]
    fn malformed_and_ambiguous_manifests_are_not_read() {
        for bad in [
            " a: b",
            "a",
            "a: b\n\nc: d\n",
            "a: b\n\nName: f\n\nName: f\n",
            "a: b\n\n  c: d\n",
        ] {
            assert_eq!(Manifest::parse(bad.as_bytes()), None, "{bad}");
        }
    }

    #[test]
    fn the_best_digest_counts() {
        let text = "SHA1-Digest: AAAA\nSHA-256-Digest: AAAA\nsha-512-digest: AQID\n";
        let section = Manifest::parse(text.as_bytes()).unwrap().main;
        let expected = section.expected("digest").unwrap();
        assert_eq!(expected.bytes, [1, 2, 3]);
        assert_eq!(expected.algorithm, &digest::SHA512);
        assert!(section.expected("digest-manifest").is_none());
    }
}
