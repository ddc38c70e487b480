//! The header `X-Amzn-Trace-Id`: `Root=1-5759e988-bd862e3fe1be46a994272793;Parent=53995c3f42cd8ad8;Sampled=1`.

use crate::TraceContext;

/// The fields of a trace header. A field that is not well formed counts as absent.
///
/// A gateway generates a header for a request that has none. Runtimes expect all three fields, so
/// that header has `Sampled=0` and repeats the last digits of the root as its parent. Such a header
/// is read as having neither a parent nor a decision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TraceHeader<'a> {
    pub root: Option<&'a str>,
    pub parent: Option<&'a str>,
    /// The sampling decision, if an earlier service made one.
    pub sampled: Option<bool>,
    text: &'a str,
}

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

impl<'a> TraceHeader<'a> {
    /// Parses a header.
    pub fn parse(text: &'a str) -> Self {
        let mut header = Self {
            text,
            ..Self::default()
        };
        for field in text.split(';') {
            match field.trim_ascii().split_once('=') {
                Some(("Root", id)) if Self::start_ms(id).is_some() => header.root = Some(id),
                Some(("Parent", id)) if is_hex(id, 16) => header.parent = Some(id),
                Some(("Sampled", "1")) => header.sampled = Some(true),
                Some(("Sampled", "0")) => header.sampled = Some(false),
                _ => {}
            }
        }
        if let (Some(root), Some(parent), Some(false)) =
            (header.root, header.parent, header.sampled)
            && root.ends_with(parent)
        {
            (header.parent, header.sampled) = (None, None);
        }
        header
    }

    /// Returns the time in a trace id, or `None` if the id is not well formed. An id from a W3C
    /// trace has random digits there.
    pub fn start_ms(trace_id: &str) -> Option<u64> {
        let (seconds, random) = trace_id.strip_prefix("1-")?.split_once('-')?;
        let seconds = (is_hex(seconds, 8) && is_hex(random, 24)).then_some(seconds)?;
        Some(u64::from_str_radix(seconds, 16).ok()? * 1_000)
    }

    /// Returns the header for the children of a span. Other fields, such as `Lineage`, are kept.
    pub fn for_children(&self, span_id: u64, sampled: bool) -> String {
        let mut text = String::with_capacity(self.text.len());
        text.extend(["Root=", self.root.unwrap_or_default(), ";Parent="]);
        let digit = |place: u32| b"0123456789abcdef"[(span_id >> (4 * place) & 0xf) as usize];
        text.extend((0..16).rev().map(digit).map(char::from));
        text.push_str(if sampled { ";Sampled=1" } else { ";Sampled=0" });
        for field in self.text.split(';').map(str::trim_ascii) {
            let replaced = ["Root=", "Parent=", "Sampled="];
            if !field.is_empty() && !replaced.iter().any(|name| field.starts_with(name)) {
                text.extend([";", field]);
            }
        }
        text
    }

    /// Returns the position of a span that received this header.
    pub fn context(&self, span_id: u64, sampled: bool) -> TraceContext {
        TraceContext {
            trace_id: self.root.unwrap_or_default().to_ascii_lowercase(),
            span_id: format!("{span_id:016x}"),
            parent_span_id: self.parent.map(str::to_ascii_lowercase),
            linked_trace_ids: Vec::new(),
            sampled,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOT: &str = "Root=1-5759e988-bd862e3fe1be46a994272793";

    #[test]
    fn children_get_the_span_and_keep_the_lineage() {
        let sent = format!("Sampled=?; {ROOT};Lineage=a87bd80c:1;Parent=x");
        let expected = format!("{ROOT};Parent=00000000000000ab;Sampled=1;Lineage=a87bd80c:1");
        assert_eq!(TraceHeader::parse(&sent).for_children(0xab, true), expected);
    }

    #[test]
    fn only_a_generated_header_is_undecided() {
        let decision =
            |parent| TraceHeader::parse(&format!("{ROOT};Parent={parent};Sampled=0")).sampled;
        assert_eq!(decision("e1be46a994272793"), None);
        assert_eq!(decision("53995c3f42cd8ad8"), Some(false));
        assert_eq!(TraceHeader::parse("Root=1-<b>").root, None);
    }
}
