//! ARNs of groups and streams, and the ways in which a request names a group.

use std::fmt;
use std::str::FromStr;

use hearth_core::Arn;
use hearth_core::error::{Error, ErrorCode};
use hearth_core::ids::AccountId;
use hearth_core::logs::ConstraintViolation;
use hearth_core::logs::name::{GroupName, StreamName};

/// The pattern of `LogGroupIdentifier` in AWS's API model.
const IDENTIFIER_PATTERN: &str = r"[\w#+=/:,.@-]*";
const IDENTIFIER_MAX: usize = 2_048;

/// Why a request's log group is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// A name or identifier is not valid.
    #[error(transparent)]
    Violation(#[from] ConstraintViolation),
    /// An ARN is not that of a group.
    #[error("{0} is not the ARN of a log group")]
    Arn(String),
    /// The request has both or neither of the two members: "You must include either
    /// logGroupIdentifier or logGroupName, but not both."
    #[error("You must include either logGroupIdentifier or logGroupName, but not both.")]
    NotOne,
    /// The group belongs to another account or region.
    #[error("The specified log group does not exist.")]
    Elsewhere,
}

impl From<GroupError> for Error {
    fn from(error: GroupError) -> Self {
        let code = match error {
            GroupError::Violation(_) | GroupError::Arn(_) | GroupError::NotOne => {
                ErrorCode::InvalidParameterValue
            }
            GroupError::Elsewhere => ErrorCode::NotFound,
        };
        Self::new(code, error.to_string())
    }
}

/// The ARN of a group or stream.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LogArn {
    /// The region, for example `us-east-1`.
    pub region: String,
    /// The account that owns the group.
    pub account: AccountId,
    /// The name of the log group.
    pub group: GroupName,
    /// The stream, if the ARN is that of a stream.
    pub stream: Option<StreamName>,
}

impl LogArn {
    /// Builds the ARN of a group.
    pub(crate) fn group(region: impl Into<String>, account: AccountId, group: GroupName) -> Self {
        Self {
            region: region.into(),
            account,
            group,
            stream: None,
        }
    }

    /// Builds the ARN of a stream of the same group.
    #[must_use]
    pub(crate) fn with_stream(mut self, stream: StreamName) -> Self {
        self.stream = Some(stream);
        self
    }

    /// Returns `logGroupArn`: "This version of the ARN doesn't include a trailing :* after the log
    /// group name."
    pub(crate) fn plain(&self) -> String {
        let Self {
            region,
            account,
            group,
            ..
        } = self;
        format!("arn:aws:logs:{region}:{account}:log-group:{group}")
    }

    /// Returns `arn` of a group: "This version of the ARN includes a trailing :* after the log
    /// group name. Use this version to refer to the ARN in IAM policies when specifying permissions
    /// for most API actions."
    pub(crate) fn with_wildcard(&self) -> String {
        format!("{}:*", self.plain())
    }
}

/// Writes the `arn` in the descriptions of groups and streams.
impl fmt::Display for LogArn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.stream {
            None => f.write_str(&self.with_wildcard()),
            Some(stream) => write!(f, "{}:log-stream:{stream}", self.plain()),
        }
    }
}

/// Parses both forms of a group's ARN, and the ARN of a stream.
impl FromStr for LogArn {
    type Err = GroupError;
    fn from_str(text: &str) -> Result<Self, GroupError> {
        let none = || GroupError::Arn(text.to_owned());
        let arn = Arn::parse_for("logs", text).filter(|arn| arn.partition == "aws");
        let arn = arn.ok_or_else(none)?;
        let path = arn.id("log-group").ok_or_else(none)?;
        let region = Some(arn.region).filter(|region| !region.is_empty());
        let account = arn.owner();
        let (name, stream) = match path.split_once(':') {
            None | Some((_, "*")) => (path.strip_suffix(":*").unwrap_or(path), None),
            Some((name, stream)) => {
                let stream = stream.strip_prefix("log-stream:").ok_or_else(none)?;
                (name, Some(stream.parse()?))
            }
        };
        Ok(Self {
            region: region.ok_or_else(none)?.to_owned(),
            account: account.ok_or_else(none)?,
            group: name.parse()?,
            stream,
        })
    }
}

/// The name or ARN of a group in a request: "Specify either the name or ARN of the log group to
/// view."
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GroupIdentifier {
    /// The name of a group in the caller's account.
    Name(GroupName),
    /// An ARN without an asterisk.
    Arn(LogArn),
}

impl FromStr for GroupIdentifier {
    type Err = GroupError;
    fn from_str(text: &str) -> Result<Self, GroupError> {
        // This also rejects asterisks, which the pattern does not allow: "If you specify an ARN,
        // the ARN can't end with an asterisk (*)."
        ConstraintViolation::check_text(
            "logGroupIdentifier",
            text,
            IDENTIFIER_MAX,
            IDENTIFIER_PATTERN,
            |c| c.is_ascii_alphanumeric() || "_#+=/:,.@-".contains(c),
        )?;
        if !text.starts_with("arn:") {
            return Ok(Self::Name(text.parse()?));
        }
        let arn: LogArn = text.parse()?;
        if arn.stream.is_some() {
            return Err(GroupError::Arn(text.to_owned()));
        }
        Ok(Self::Arn(arn))
    }
}

impl GroupIdentifier {
    /// Returns the group's name, if the group belongs to this region and account.
    pub(crate) fn within(self, region: &str, account: &AccountId) -> Result<GroupName, GroupError> {
        match self {
            Self::Name(name) => Ok(name),
            Self::Arn(arn) if arn.region == region && arn.account == *account => Ok(arn.group),
            Self::Arn(_) => Err(GroupError::Elsewhere),
        }
    }
}

/// Returns the group of a request that has `logGroupName` and `logGroupIdentifier`: "You must
/// include one of these two parameters, but you can't include both."
pub(crate) fn one_group(
    name: Option<&str>,
    identifier: Option<&str>,
    region: &str,
    account: &AccountId,
) -> Result<GroupName, GroupError> {
    match (name, identifier) {
        (Some(name), None) => Ok(name.parse()?),
        (None, Some(identifier)) => identifier
            .parse::<GroupIdentifier>()?
            .within(region, account),
        (None, None) | (Some(_), Some(_)) => Err(GroupError::NotOne),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &str = "arn:aws:logs:us-east-1:123456789012:log-group:/aws/lambda/f";

    fn account() -> AccountId {
        "123456789012".parse().unwrap()
    }

    #[test]
    fn a_group_has_two_arns_and_both_are_read() {
        let arn: LogArn = PLAIN.parse().unwrap();
        assert_eq!(
            (arn.plain(), arn.with_wildcard()),
            (PLAIN.into(), format!("{PLAIN}:*"))
        );
        assert_eq!(arn.to_string().parse::<LogArn>().unwrap(), arn);
        assert_eq!(arn.group.as_str(), "/aws/lambda/f");
    }

    #[test]
    fn a_stream_is_below_its_group() {
        let text = format!("{PLAIN}:log-stream:2030/01/02/[$LATEST]ab");
        let arn: LogArn = text.parse().unwrap();
        assert_eq!(
            arn.stream.as_ref().unwrap().as_str(),
            "2030/01/02/[$LATEST]ab"
        );
        assert_eq!(arn.to_string(), text);
    }

    #[test]
    fn arns_of_other_resources_are_rejected() {
        for text in [
            "",
            "arn:aws:s3:::b",
            "arn:aws:logs:us-east-1:123456789012:log-group",
            "arn:aws:logs:us-east-1:123456789012:log-group:",
            "arn:aws:logs:us-east-1:1:log-group:g",
            "arn:aws:logs::123456789012:log-group:g",
            "arn:aws:logs:us-east-1:123456789012:destination:g",
            "arn:aws:logs:us-east-1:123456789012:log-group:g:stream",
            "arn:aws:logs:us-east-1:123456789012:log-group:g:log-stream:",
            "arn:aws:logs:us-east-1:123456789012:log-group:g:*:*",
        ] {
            assert!(text.parse::<LogArn>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_request_names_one_group_of_here() {
        let one = |name, identifier| one_group(name, identifier, "us-east-1", &account());
        assert_eq!(one(Some("g"), None).unwrap().as_str(), "g");
        assert_eq!(one(None, Some("g")).unwrap().as_str(), "g");
        assert_eq!(one(None, Some(PLAIN)).unwrap().as_str(), "/aws/lambda/f");
        assert_eq!(one(None, None), Err(GroupError::NotOne));
        assert_eq!(one(Some("g"), Some("g")), Err(GroupError::NotOne));
        let other = PLAIN.replace("us-east-1", "eu-west-1");
        assert_eq!(one(None, Some(&other)), Err(GroupError::Elsewhere));
        let starred = format!("{PLAIN}:*");
        assert!(matches!(
            one(None, Some(&starred)),
            Err(GroupError::Violation(_))
        ));
    }
}
