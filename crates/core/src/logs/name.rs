//! The names of log groups and log streams, and the names that Lambda generates.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use super::records::RecordGroup;
use super::violation::ConstraintViolation;
use crate::error::Error;
use crate::ids::{UnixMs, Version};
use crate::name::FunctionName;

/// Longest name of a group or stream, characters: "Log group names can be between 1 and 512
/// characters long."
pub const NAME_MAX: usize = 512;

/// The pattern of `LogGroupName` in the CloudWatch Logs API model.
const GROUP_PATTERN: &str = r"[\.\-_/#A-Za-z0-9]+";
/// The pattern of `LogStreamName` in the CloudWatch Logs API model.
const STREAM_PATTERN: &str = "[^:*]*";
/// The name prefix of a function's default group.
const FUNCTION_GROUP: &str = "/aws/lambda/";

/// Name of a log group: "Log group names consist of the following characters: a-z, A-Z, 0-9, '_'
/// (underscore), '-' (hyphen), '/' (forward slash), '.' (period), and '#' (number sign)".
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct GroupName(pub(super) Arc<str>);

/// Name of a log stream: "Don't use ':' (colon) or '*' (asterisk) characters."
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct StreamName(pub(super) Arc<str>);

/// The error for a new group with a reserved name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Log groups starting with AWS/ are reserved for AWS.")]
pub struct ReservedGroupError;

impl From<ReservedGroupError> for Error {
    fn from(error: ReservedGroupError) -> Self {
        Self::invalid(error.to_string())
    }
}

fn is_of_group(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | '/' | '#')
}

fn is_of_stream(c: char) -> bool {
    !matches!(c, ':' | '*')
}

impl GroupName {
    /// Returns the name's text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the group of a function unless its `LoggingConfig` names another: "By default,
    /// Lambda functions send logs to a default log group named `/aws/lambda/<function name>`."
    pub fn for_function(name: &FunctionName) -> Self {
        // No validation is needed, because a function's name has at most 64 characters and all of
        // them are valid in a group's name.
        Self(format!("{FUNCTION_GROUP}{name}").into())
    }

    /// Returns the group that a function writes to: the group of its `LoggingConfig`, or its
    /// default group.
    pub fn configured_or_default(
        name: &FunctionName,
        configured: Option<&str>,
    ) -> Result<Self, ConstraintViolation> {
        configured.map_or_else(|| Ok(Self::for_function(name)), str::parse)
    }

    /// Parses a name from a disk or from another node, which may be that of a [`RecordGroup`].
    pub fn from_stored(name: &str) -> Result<Self, ConstraintViolation> {
        RecordGroup::from_name(name).map_or_else(|| name.parse(), |group| Ok(group.name()))
    }

    /// Rejects a reserved name for a new group: "Log group names can't start with the string aws/".
    pub fn check_new(&self) -> Result<(), ReservedGroupError> {
        let start = self.0.get(..4).unwrap_or_default();
        if start.eq_ignore_ascii_case("aws/") {
            return Err(ReservedGroupError);
        }
        Ok(())
    }
}

impl StreamName {
    /// Returns the name's text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for GroupName {
    type Err = ConstraintViolation;
    fn from_str(s: &str) -> Result<Self, ConstraintViolation> {
        ConstraintViolation::check_text("logGroupName", s, NAME_MAX, GROUP_PATTERN, is_of_group)?;
        Ok(Self(s.into()))
    }
}

impl FromStr for StreamName {
    type Err = ConstraintViolation;
    fn from_str(s: &str) -> Result<Self, ConstraintViolation> {
        ConstraintViolation::check_text(
            "logStreamName",
            s,
            NAME_MAX,
            STREAM_PATTERN,
            is_of_stream,
        )?;
        Ok(Self(s.into()))
    }
}

macro_rules! text {
    ($($name:ident),*) => {$(
        impl TryFrom<String> for $name {
            type Error = ConstraintViolation;
            fn try_from(value: String) -> Result<Self, ConstraintViolation> { value.parse() }
        }
        impl From<$name> for String {
            fn from(name: $name) -> Self { name.0.as_ref().to_owned() }
        }
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result { f.write_str(&self.0) }
        }
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result { f.write_str(&self.0) }
        }
    )*};
}
text!(GroupName, StreamName);

/// The components of a sandbox's log stream name.
#[derive(Clone, Copy, Debug)]
pub struct SandboxStreamInfo<'a> {
    /// When the sandbox was created. The stream name keeps this date permanently.
    pub born: UnixMs,
    /// The function's unqualified name.
    pub function: &'a FunctionName,
    /// The function's version: `$LATEST` or a number.
    pub version: &'a Version,
    /// The sandbox's unique id, 32 hexadecimal digits.
    pub instance: &'a str,
}

impl SandboxStreamInfo<'_> {
    /// Returns the name of the sandbox's stream in a group: `YYYY/MM/DD/[version]instance` in the
    /// function's default group. In another group the name has the function's name as well: "The
    /// log stream naming format for custom log groups follows this convention:
    /// `YYYY/MM/DD/<function_name>[<function_version>][<execution_environment_GUID>]`"
    /// (<https://docs.aws.amazon.com/lambda/latest/dg/monitoring-cloudwatchlogs-loggroups.html>).
    /// The real names have no brackets around the last part.
    pub fn stream_in(&self, group: &GroupName) -> Result<StreamName, ConstraintViolation> {
        let Self {
            born,
            function,
            version,
            instance,
        } = self;
        let (year, month, day) = calendar_date(*born);
        let is_own = *group == GroupName::for_function(function);
        let name = if is_own { "" } else { function.as_str() };
        format!("{year:04}/{month:02}/{day:02}/{name}[{version}]{instance}").parse()
    }
}

/// Returns the year, month and day of a timestamp, or 1970-01-01 if the timestamp is out of range.
fn calendar_date(at: UnixMs) -> (i32, u8, u8) {
    let seconds = i64::try_from(at.0 / 1_000).unwrap_or(i64::MAX);
    let day = OffsetDateTime::from_unix_timestamp(seconds)
        .unwrap_or(OffsetDateTime::UNIX_EPOCH)
        .date();
    (day.year(), day.month().into(), day.day())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_have_the_characters_of_the_model() {
        for name in ["/aws/lambda/f", "a", "a.b-c_d/e#9", &"x".repeat(512)] {
            assert_eq!(name.parse::<GroupName>().unwrap().as_str(), name);
        }
        let error = |name: &str| name.parse::<GroupName>().unwrap_err().to_string();
        assert_eq!(
            error("a b"),
            r"1 validation error detected: Value 'a b' at 'logGroupName' failed to satisfy constraint: Member must satisfy regular expression pattern: [\.\-_/#A-Za-z0-9]+"
        );
        assert!(error("").ends_with("Member must have length greater than or equal to 1"));
        let long = error(&"x".repeat(513));
        assert!(long.ends_with("Member must have length less than or equal to 512"));
    }

    #[test]
    fn streams_are_anything_without_colon_and_asterisk() {
        for name in ["2030/01/02/[$LATEST]ab", "é ü", "a/b", &"é".repeat(512)] {
            assert_eq!(name.parse::<StreamName>().unwrap().as_str(), name);
        }
        let long = "é".repeat(513);
        for name in ["", "a:b", "a*", long.as_str()] {
            assert!(name.parse::<StreamName>().is_err(), "{name}");
        }
    }

    #[test]
    fn group_names_of_aws_are_reserved() {
        let check = |name: &str| name.parse::<GroupName>().unwrap().check_new();
        assert_eq!(check("aws/f"), Err(ReservedGroupError));
        assert_eq!(check("AWS/f"), Err(ReservedGroupError));
        assert_eq!(check("/aws/lambda/f"), Ok(()));
        assert_eq!(check("aws"), Ok(()));
    }

    #[test]
    fn a_sandbox_names_its_function_where_others_write_too() {
        let function: FunctionName = "my-function".parse().unwrap();
        let instance = "0123456789abcdef0123456789abcdef";
        let own = GroupName::configured_or_default(&function, None).unwrap();
        assert_eq!(own.as_str(), "/aws/lambda/my-function");
        let other = GroupName::configured_or_default(&function, Some("all")).unwrap();
        let name = |version: &str, group| {
            let info = SandboxStreamInfo {
                // 2024-02-29T23:59:59.999Z
                born: UnixMs(1_709_251_199_999),
                function: &function,
                version: &version.parse().unwrap(),
                instance,
            };
            info.stream_in(group).unwrap().to_string()
        };
        assert_eq!(
            name("$LATEST", &own),
            format!("2024/02/29/[$LATEST]{instance}")
        );
        assert_eq!(
            name("12", &other),
            format!("2024/02/29/my-function[12]{instance}")
        );
    }
}
