//! XML documents, on quick-xml. No function reads a DTD or expands an entity that one defines.

use std::borrow::Cow;

use quick_xml::Reader;
use quick_xml::escape::unescape;
pub use quick_xml::escape::{escape, partial_escape};
use quick_xml::events::Event;

use crate::{ApiError, ErrorCode};

/// The maximum number of elements: 1,000 objects to delete with five members each.
const ELEMENTS_MAX: usize = 6_002;
const DEPTH_MAX: usize = 8;

/// An element of an S3 document. Its attributes are dropped.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Element {
    pub name: String,
    pub text: String,
    pub children: Vec<Element>,
}

pub fn malformed() -> ApiError {
    let text = "The XML you provided was not well-formed or did not validate against our \
                published schema";
    ApiError::new(ErrorCode::new("MalformedXML", 400), text)
}

/// Returns the characters of an event. `None` if it is markup or an unknown entity.
fn characters(event: Event<'_>) -> Option<Cow<'_, str>> {
    match event {
        Event::Text(text) => Some(text.into_inner()),
        Event::CData(text) => Some(text.into_inner()),
        Event::GeneralRef(name) => {
            let reference = format!("&{};", name.into_inner());
            // Harmless: `None` is the documented result for an unknown entity.
            Some(unescape(&reference).ok()?.into_owned().into())
        }
        _ => None,
    }
}

/// Returns the texts of the elements with a name, at any depth. It reads a server's response up to
/// the first syntax error, because even a truncated error document has hints for an operator.
pub fn texts(document: &str, name: &str) -> Vec<String> {
    let mut reader = Reader::from_str(document);
    reader.config_mut().allow_dangling_amp = true;
    let (mut found, mut open) = (Vec::new(), None::<String>);
    loop {
        match reader.read_event() {
            // Harmless: the texts before a syntax error are the documented result.
            Ok(Event::Eof) | Err(_) => return found,
            Ok(Event::Start(start)) => {
                open = (start.name().into_inner() == name).then(String::new);
            }
            Ok(Event::End(_)) => found.extend(open.take()),
            Ok(other) => {
                if let Some(text) = &mut open {
                    text.extend(characters(other));
                }
            }
        }
    }
}

/// Returns the first of [`texts`], trimmed.
pub fn first_text(document: &str, name: &str) -> Option<String> {
    Some(texts(document, name).first()?.trim().to_owned())
}

impl Element {
    pub fn leaf(name: &str, text: &str) -> Self {
        Self {
            name: name.to_owned(),
            text: text.to_owned(),
            children: Vec::new(),
        }
    }

    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        Self::parse_up_to(body, ELEMENTS_MAX)
    }

    /// Parses a document with another limit on its elements.
    pub fn parse_up_to(body: &[u8], elements_max: usize) -> Result<Self, ApiError> {
        Self::read(body, elements_max).ok_or_else(malformed)
    }

    fn read(body: &[u8], elements_max: usize) -> Option<Self> {
        let mut reader = Reader::from_str(std::str::from_utf8(body).ok()?);
        reader.config_mut().expand_empty_elements = true;
        // The first entry is the document, whose only child is the root.
        let (mut open, mut count) = (vec![Self::default()], 0);
        loop {
            // Harmless: after `None`, the caller rejects the document as malformed.
            let text = match reader.read_event().ok()? {
                Event::Start(start) if open.len() <= DEPTH_MAX && count < elements_max => {
                    let name = Some(start.name().into_inner())
                        .filter(|name| name.chars().all(char::is_alphanumeric))?;
                    open.push(Self::leaf(name, ""));
                    count += 1;
                    continue;
                }
                Event::End(_) => {
                    let closed = open.pop()?;
                    open.last_mut()?.children.push(closed);
                    continue;
                }
                Event::Decl(_) | Event::Comment(_) => continue,
                Event::Eof => break,
                other => characters(other)?,
            };
            open.last_mut()?.text.push_str(&text);
        }
        let [document] = <[Self; 1]>::try_from(open).ok()?;
        let [root] = <[Self; 1]>::try_from(document.children).ok()?;
        Some(root)
    }

    /// Returns the text of the child with a name. It must be unique and have no children.
    pub fn member(&self, name: &str) -> Result<Option<&str>, ApiError> {
        let mut named = self.children.iter().filter(|child| child.name == name);
        match (named.next(), named.next()) {
            (None, _) => Ok(None),
            (Some(child), None) if child.children.is_empty() => Ok(Some(&child.text)),
            _ => Err(malformed()),
        }
    }

    /// Checks that all children have one of these names.
    pub fn check_child_names(&self, names: &[&str]) -> Result<(), ApiError> {
        let is_known = |child: &Self| names.contains(&&*child.name);
        let is_valid = self.children.iter().all(is_known);
        is_valid.then_some(()).ok_or_else(malformed)
    }

    /// Returns the tags of a `Tagging` document.
    pub fn tags(&self) -> Result<Vec<(String, String)>, ApiError> {
        self.check_child_names(&["TagSet"])?;
        let mut tags = Vec::new();
        for set in &self.children {
            set.check_child_names(&["Tag"])?;
            for tag in &set.children {
                tag.check_child_names(&["Key", "Value"])?;
                let key = tag.member("Key")?.ok_or_else(malformed)?;
                let value = tag.member("Value")?.unwrap_or_default();
                tags.push((key.to_owned(), value.to_owned()));
            }
        }
        Ok(tags)
    }

    pub fn document(&self) -> String {
        let Self { name, .. } = self;
        let mut out = format!(r#"<{name} xmlns="http://s3.amazonaws.com/doc/2006-03-01/">"#);
        self.write_content(&mut out);
        out
    }

    /// Serializes the element as an XML document without a namespace.
    pub fn plain_document(&self) -> String {
        let mut out = format!("<{}>", self.name);
        self.write_content(&mut out);
        out
    }

    fn write_content(&self, out: &mut String) {
        if self.children.is_empty() {
            // Parsers would change a literal carriage return to a line feed.
            out.push_str(&escape(&self.text).replace('\r', "&#13;"));
        }
        for child in &self.children {
            out.extend(["<", &child.name, ">"]);
            child.write_content(out);
        }
        out.extend(["</", &self.name, ">"]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_a_key_is_the_same_key() {
        for key in [
            "hide/it",
            "h&#105;de/it",
            "<![CDATA[hide]]>/it",
            "hi<!-- -->de/it",
        ] {
            let object = Element::parse(format!("<Object><Key>{key}</Key></Object>").as_bytes());
            let object = object.unwrap();
            assert_eq!(object.member("Key").unwrap(), Some("hide/it"));
            assert!(object.document().ends_with("><Key>hide/it</Key></Object>"));
        }
    }

    #[test]
    fn texts_are_unescaped_and_defined_entities_are_not_expanded() {
        let document =
            r#"<!DOCTYPE a [<!ENTITY e "x">]><a><b c="d">&#39;&amp;</b><b>1&e;</b><b>cut"#;
        assert_eq!(texts(document, "b"), ["'&", "1"]);
        assert_eq!(first_text(document, "c"), None);
    }

    #[test]
    fn ambiguous_and_oversized_documents_are_rejected() {
        for body in [
            "<!DOCTYPE a [<!ENTITY b \"c\">]><a>&b;</a>",
            "<a><x:Key>k</x:Key></a>",
            "<a/><a/>",
            "<a>",
            &"<a>".repeat(100),
            &format!("<a>{}</a>", "<b/>".repeat(ELEMENTS_MAX)),
        ] {
            assert!(Element::parse(body.as_bytes()).is_err(), "{body:.40}");
        }
        let twice = Element::parse(b"<a><Key>1</Key><Key>2</Key></a>").unwrap();
        assert!(twice.member("Key").is_err());
    }
}
