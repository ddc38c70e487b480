//! Builds the names of the S3 objects that Firehose writes. Source:
//! <https://docs.aws.amazon.com/firehose/latest/dev/s3-prefixes.html>.

use time::OffsetDateTime;

/// The part of a name that AWS adds to a prefix without expressions: `YYYY/MM/dd/HH/`.
const HOUR: &str = "!{timestamp:yyyy/MM/dd/HH}/";

/// The values that the expressions in an S3 prefix can refer to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PrefixVariables<'a> {
    pub(crate) at: OffsetDateTime,
    /// The reason for which records could not be delivered, such as `processing-failed`.
    pub(crate) error: Option<&'a str>,
    /// At least eleven random letters and digits.
    pub(crate) random: &'a str,
}

/// Returns the prefix of an object.
pub(crate) fn prefix(prefix: &str, error_prefix: &str, variables: PrefixVariables<'_>) -> String {
    match variables.error {
        None if prefix.contains("!{") => evaluate(prefix, variables),
        None => evaluate(&format!("{prefix}{HOUR}"), variables),
        Some(_) if error_prefix.contains("!{") => evaluate(error_prefix, variables),
        Some(error) if error_prefix.is_empty() && !prefix.contains("!{") => {
            evaluate(&format!("{prefix}{error}/{HOUR}"), variables)
        }
        Some(error) => evaluate(&format!("{error_prefix}{error}/{HOUR}"), variables),
    }
}

/// Replaces the expressions `!{namespace:value}`. Unknown ones are left as they are.
fn evaluate(text: &str, variables: PrefixVariables<'_>) -> String {
    let mut done = String::new();
    let mut rest = text;
    while let Some((before, (expression, after))) = rest
        .split_once("!{")
        .and_then(|(before, behind)| Some((before, behind.split_once('}')?)))
    {
        done += before;
        match expression.split_once(':') {
            Some(("timestamp", pattern)) => done += &date(pattern, variables.at),
            Some(("firehose", "random-string")) => {
                done.extend(variables.random.chars().take(11));
            }
            Some(("firehose", "error-output-type")) => done += variables.error.unwrap_or_default(),
            _ => done += &format!("!{{{expression}}}"),
        }
        rest = after;
    }
    done + rest
}

/// Formats a time with a pattern of Java's `DateTimeFormatter`. Quoted letters are literal.
fn date(pattern: &str, at: OffsetDateTime) -> String {
    let mut text = String::new();
    let mut is_quoted = false;
    let mut letters = pattern.chars().peekable();
    while let Some(letter) = letters.next() {
        if letter == '\'' {
            is_quoted = !is_quoted;
            continue;
        }
        let number = match letter {
            'y' | 'Y' | 'u' => i64::from(at.year()),
            'M' | 'L' => i64::from(u8::from(at.month())),
            'd' => i64::from(at.day()),
            'D' => i64::from(at.ordinal()),
            'H' => i64::from(at.hour()),
            'm' => i64::from(at.minute()),
            's' => i64::from(at.second()),
            _ => {
                text.push(letter);
                continue;
            }
        };
        if is_quoted {
            text.push(letter);
            continue;
        }
        let mut width = 1;
        while letters.next_if_eq(&letter).is_some() {
            width += 1;
        }
        let number = if width == 2 { number % 100 } else { number };
        text += &format!("{number:0width$}");
    }
    text
}

/// Returns the last part of the name of an object.
pub(crate) fn file(stream: &str, version: u32, at: OffsetDateTime, id: &str) -> String {
    let at = date("yyyy-MM-dd-HH-mm-ss", at);
    format!("{stream}-{version}-{at}-{id}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_of_prefixes_are_replaced() {
        let at = OffsetDateTime::from_unix_timestamp(1_700_000_000).unwrap();
        for (own, of_errors, error, requested) in [
            ("", "", None, "2023/11/14/22/"),
            ("logs/", "", None, "logs/2023/11/14/22/"),
            (
                "y=!{timestamp:yyyy}/d=!{timestamp:dd}/",
                "",
                None,
                "y=2023/d=14/",
            ),
            (
                "!{firehose:random-string}/!{timestamp:yy'y'}",
                "",
                None,
                "abcdefghijk/23y",
            ),
            (
                "a/",
                "",
                Some("processing-failed"),
                "a/processing-failed/2023/11/14/22/",
            ),
            (
                "a/",
                "e/!{firehose:error-output-type}/",
                Some("processing-failed"),
                "e/processing-failed/",
            ),
            ("!{open", "", None, "!{open"),
        ] {
            let variables = PrefixVariables {
                at,
                error,
                random: "abcdefghijklmno",
            };
            assert_eq!(
                prefix(own, of_errors, variables),
                requested,
                "{own} {of_errors}"
            );
        }
        assert_eq!(file("s", 1, at, "id"), "s-1-2023-11-14-22-13-20-id");
    }
}
