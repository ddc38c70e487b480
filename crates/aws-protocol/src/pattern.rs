//! Matches the Java regular expressions of API models with the `regex` crate. That crate has no
//! look-around, so patterns that use it are rewritten.

use std::sync::OnceLock;

use regex::Regex;

/// A regular expression that a whole value has to match.
#[derive(Debug)]
pub struct Pattern {
    /// The original Java pattern from the API model, which error messages quote.
    pub java: &'static str,
    compiled: OnceLock<Matcher>,
}

#[derive(Debug)]
struct Matcher {
    /// The pattern that the whole value must match.
    whole: Regex,
    /// The pattern that the whole value must not match.
    unless: Option<Regex>,
}

impl Pattern {
    pub(crate) const fn new(java: &'static str) -> Self {
        Self {
            java,
            compiled: OnceLock::new(),
        }
    }

    /// Whether the whole value matches, as Java's `matches()` checks it.
    pub fn matches(&self, value: &str) -> bool {
        let matcher = self.compiled.get_or_init(|| {
            let (regex, unless) = translated(self.java);
            let whole = |text: &str| {
                Regex::new(&format!(r"\A(?:{text})\z"))
                    .expect("a test compiles the patterns of all models")
            };
            Matcher {
                whole: whole(&regex),
                unless: unless.map(whole),
            }
        });
        let is_excepted = matcher
            .unless
            .as_ref()
            .is_some_and(|unless| unless.is_match(value));
        matcher.whole.is_match(value) && !is_excepted
    }
}

const ARN_PREFIX: &str = r"(arn:(aws[a-zA-Z-]*)?:lambda:)?((eusc-)?[a-z]{2}((-gov)|(-iso([a-z]?)))?-[a-z]+-\d{1}:)?(\d{12}:)?(function:)?";
/// Matches a string of word characters and hyphens that does not consist only of digits.
const NOT_NUMERIC: &str = "[0-9]*[a-zA-Z_-][0-9a-zA-Z_-]*";

/// Translates a Java pattern for the `regex` crate. Returns the pattern that values must match, and
/// optionally one that they must not match.
///
/// Patterns with look-around have hand-written translations that match exactly the same strings.
pub(crate) fn translated(java: &str) -> (String, Option<&'static str>) {
    let url_name = format!(
        "{ARN_PREFIX}{}",
        r"([a-zA-Z0-9-_]{1,64})(:((?!\d+$)[0-9a-zA-Z-_]+))?"
    );
    if java == url_name {
        let regex = format!("{ARN_PREFIX}([a-zA-Z0-9-_]{{1,64}})(:{NOT_NUMERIC})?");
        return (ascii_classes(&regex), None);
    }
    match java {
        "(?!^[0-9]+$)([a-zA-Z0-9-_]+)" | r"((?!^\d+$)^[0-9a-zA-Z-_]+$)" => {
            (NOT_NUMERIC.to_owned(), None)
        }
        r"^(?=.*[a-zA-Z_\-\.])[a-zA-Z0-9_\-\.]+$" => {
            (r"[0-9]*[a-zA-Z_\-.][a-zA-Z0-9_\-.]*".to_owned(), None)
        }
        "^[a-z0-9]([a-z0-9]|-(?!-)){1,61}[a-z0-9]$" => {
            ("[a-z0-9][a-z0-9-]{1,61}[a-z0-9]".to_owned(), Some(".*--.*"))
        }
        r"[0-9A-Za-z\.\-_]*(?<!\.)" | r"^[0-9A-Za-z\.\-_]*(?<!\.)$" => {
            (r"([0-9A-Za-z.\-_]*[0-9A-Za-z\-_])?".to_owned(), None)
        }
        r"^(?!\s*$).+" | r"(?!\s*$).+|(\$(\.[\w/_-]+(\[(\d+|\*)\])*)*)" => {
            (".+".to_owned(), Some(r"[ \t\n\x0B\f\r]*"))
        }
        r"(^(?!(system\x2e)))(^[_a-zA-Z0-9])([^$]*)" => {
            ("[_a-zA-Z0-9][^$]*".to_owned(), Some(r"system\.[\s\S]*"))
        }
        r"(?=[/\.\-_A-Za-z0-9]+)((?!aws\.).*)|(\$(\.[\w_-]+(\[(\d+|\*)\])*)*)" => {
            let regex = r"[/.\-_A-Za-z0-9].*|\$(\.[\w-]+(\[(\d+|\*)\])*)*";
            (ascii_classes(regex), Some(r"aws\.[\s\S]*"))
        }
        r".*(?=[/\.\-_A-Za-z0-9]+)((?!aws\.).*)|(\$(\.[\w/_-]+(\[(\d+|\*)\])*)*).*" => {
            (r".*[/.\-_A-Za-z0-9].*|\$.*".to_owned(), None)
        }
        r"^(?!aws:)[\p{L}\p{Z}\p{N}_.:\/=+\-@%]*$" => {
            let regex = r"[\p{L}\p{Z}\p{N}_.:/=+\-@%]*";
            (regex.to_owned(), Some(r"aws:[\s\S]*"))
        }
        r"^(?! )[\p{L}\p{N}\p{Z}-_]*(?<! )$" => {
            let regex = r"[\p{L}\p{N}\p{Z}_-]*";
            (regex.to_owned(), Some(r" [\s\S]*|[\s\S]* "))
        }
        _ => {
            let label = "[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?";
            let java = java.replace("(?!-)[A-Za-z0-9-]{1,63}(?<!-)", label);
            (ascii_classes(&java), None)
        }
    }
}

/// Replaces `\d`, `\s` and `\w` by their ASCII characters. In Java these classes are ASCII, but in
/// the regex crate they are Unicode.
fn ascii_classes(java: &str) -> String {
    let mut out = String::new();
    let mut in_class = false;
    let mut chars = java.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            in_class = (in_class || c == '[') && c != ']';
            out.push(c);
            continue;
        }
        match (chars.next().unwrap_or('\\'), in_class) {
            ('d', false) => out.push_str("[0-9]"),
            ('d', true) => out.push_str("0-9"),
            ('w', false) => out.push_str("[a-zA-Z0-9_]"),
            ('w', true) => out.push_str("a-zA-Z0-9_"),
            // Do not narrow `\s` if the pattern also has `\S`, because `[\s\S]` matches any
            // character only while the two classes are complements.
            ('s', true) if !java.contains(r"\S") => out.push_str(r" \t\n\x0B\f\r"),
            (other, _) => {
                out.push('\\');
                out.push(other);
            }
        }
    }
    out
}
