//! The severity of a printed line in a JSON-format log.

use serde::Deserialize;

/// `SystemLogLevel`: "Lambda only sends system logs at the selected level of detail and lower,
/// where DEBUG is the highest level and WARN is the lowest."
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum SystemLevel {
    /// All records.
    Debug,
    /// Records of normal operation.
    #[default]
    Info,
    /// Records of failures.
    Warn,
}

/// `ApplicationLogLevel` of the service model.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum ApplicationLevel {
    /// "The most fine-grained information used to trace the path of your code's execution".
    Trace,
    /// "Detailed information for system debugging".
    Debug,
    /// "Messages that record the normal operation of your function".
    #[default]
    Info,
    /// "Messages about potential errors that may lead to unexpected behavior if unaddressed".
    Warn,
    /// "Messages about problems that prevent the code from performing as expected".
    Error,
    /// "Messages about serious errors that cause the application to stop functioning".
    Fatal,
}

/// The field of a log line that holds its level.
#[derive(Deserialize)]
struct LevelField<'a> {
    #[serde(borrow)]
    level: std::borrow::Cow<'a, str>,
}

impl ApplicationLevel {
    /// Parses a level name, in upper or lower case.
    pub fn from_name(name: &str) -> Option<Self> {
        let all = [
            ("TRACE", Self::Trace),
            ("DEBUG", Self::Debug),
            ("INFO", Self::Info),
            ("WARN", Self::Warn),
            ("ERROR", Self::Error),
            ("FATAL", Self::Fatal),
        ];
        let found = all.iter().find(|(one, _)| one.eq_ignore_ascii_case(name));
        found.map(|(_, level)| *level)
    }

    /// Returns the level's name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Trace => "TRACE",
            Self::Debug => "DEBUG",
            Self::Info => "INFO",
            Self::Warn => "WARN",
            Self::Error => "ERROR",
            Self::Fatal => "FATAL",
        }
    }

    /// Whether a log line passes this minimum level: "your function code must output log events as
    /// JSON formatted objects to stdout or stderr [..] containing a key value pair with the key
    /// "level" [..] If the "level" value field is invalid or missing, Lambda will assign the log
    /// output the level INFO"
    /// (<https://docs.aws.amazon.com/lambda/latest/dg/monitoring-cloudwatchlogs-log-level.html>).
    pub fn includes(self, line: &[u8]) -> bool {
        let is_object = line.trim_ascii_start().starts_with(b"{");
        // Harmless: a function may print anything, and a line without a level counts as INFO.
        let leveled = is_object
            .then(|| serde_json::from_slice::<LevelField<'_>>(line).ok())
            .flatten();
        let level = leveled.and_then(|leveled| Self::from_name(&leveled.level));
        level.unwrap_or_default() >= self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_the_level_it_says() {
        use ApplicationLevel::{Debug, Error, Fatal, Info, Trace, Warn};
        for (line, level) in [
            ("{\"level\": \"debug\", \"msg\": \"a\"}\n", Debug),
            (
                " {\"msg\": {\"level\": \"FATAL\"}, \"level\": \"Warn\"}",
                Warn,
            ),
            ("{\"level\": \"\\u0045RROR\"}", Error),
            ("{\"level\": \"FATAL\"}", Fatal),
            ("{\"level\": \"loud\"}", Info),
            ("{\"level\": 7}", Info),
            ("{\"level\": \"DEBUG\"", Info),
            ("plain", Info),
            ("", Info),
        ] {
            for chosen in [Trace, Debug, Info, Warn, Error, Fatal] {
                let is_in = chosen.includes(line.as_bytes());
                assert_eq!(is_in, level >= chosen, "{line} {chosen:?}");
                assert_eq!(ApplicationLevel::from_name(chosen.as_str()), Some(chosen));
            }
        }
    }
}
