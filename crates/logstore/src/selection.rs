//! The streams of a group that a request selects.

use std::collections::BTreeSet;

use hearth_core::error::Error;
use hearth_core::logs::ConstraintViolation;
use hearth_core::logs::name::StreamName;

/// The maximum number of names or prefixes in a request: `InputLogStreamNames` of the service
/// model.
pub const STREAMS_MAX: usize = 100;

/// Why a request's stream selection is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StreamsError {
    /// A name is not valid, or there are too many.
    #[error(transparent)]
    Violation(#[from] ConstraintViolation),
    /// FilterLogEvents: "If you specify a value for both logStreamNames and logStreamNamePrefix,
    /// the action returns an InvalidParameterException error." StartLiveTail: "If you specify this
    /// field, you can't also specify the logStreamNamePrefixes field."
    #[error(
        "logStreamNames and {0} are mutually exclusive. Only one of these parameters can be passed."
    )]
    Both(&'static str),
    /// "You can specify this parameter only if you specify only one log group in
    /// logGroupIdentifiers."
    #[error("{0} can be specified only with one log group")]
    ManyGroups(&'static str),
}

impl From<StreamsError> for Error {
    fn from(error: StreamsError) -> Self {
        Self::invalid(error.to_string())
    }
}

/// A selection of streams of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamSelection {
    /// All streams.
    All,
    /// The streams with these names.
    Named(BTreeSet<StreamName>),
    /// The streams with a name that starts with one of these prefixes.
    Prefixed(Vec<StreamName>),
}

impl StreamSelection {
    /// Parses the fields of FilterLogEvents. An empty list counts as absent.
    pub fn from_filter_request(names: &[&str], prefix: Option<&str>) -> Result<Self, StreamsError> {
        let prefixes: Vec<&str> = prefix.into_iter().collect();
        Self::read(names, &prefixes, "logStreamNamePrefix")
    }

    /// Parses the fields of StartLiveTail.
    pub fn from_tail_request(
        names: &[&str],
        prefixes: &[&str],
        groups: usize,
    ) -> Result<Self, StreamsError> {
        let streams = Self::read(names, prefixes, "logStreamNamePrefixes")?;
        match &streams {
            Self::Named(_) if groups != 1 => Err(StreamsError::ManyGroups("logStreamNames")),
            Self::Prefixed(_) if groups != 1 => {
                Err(StreamsError::ManyGroups("logStreamNamePrefixes"))
            }
            Self::All | Self::Named(_) | Self::Prefixed(_) => Ok(streams),
        }
    }

    fn read(
        names: &[&str],
        prefixes: &[&str],
        prefix_member: &'static str,
    ) -> Result<Self, StreamsError> {
        for (member, list) in [("logStreamNames", names), (prefix_member, prefixes)] {
            if list.len() > STREAMS_MAX {
                let value = format!("{} names", list.len());
                return Err(ConstraintViolation::too_long(member, value, STREAMS_MAX).into());
            }
        }
        let parse = |list: &[&str]| list.iter().map(|name| name.parse()).collect::<Vec<_>>();
        match (names, prefixes) {
            ([], []) => Ok(Self::All),
            (names, []) => {
                let names: Result<_, ConstraintViolation> = parse(names).into_iter().collect();
                Ok(Self::Named(names?))
            }
            ([], prefixes) => {
                let prefixes: Result<_, ConstraintViolation> =
                    parse(prefixes).into_iter().collect();
                Ok(Self::Prefixed(prefixes?))
            }
            (_, _) => Err(StreamsError::Both(prefix_member)),
        }
    }

    /// Whether the selection includes a stream.
    pub fn includes(&self, stream: &StreamName) -> bool {
        match self {
            Self::All => true,
            Self::Named(names) => names.contains(stream),
            Self::Prefixed(prefixes) => prefixes
                .iter()
                .any(|prefix| stream.as_str().starts_with(prefix.as_str())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn includes(streams: &StreamSelection, name: &str) -> bool {
        streams.includes(&name.parse().unwrap())
    }

    #[test]
    fn streams_are_all_or_named_or_have_a_prefix() {
        let all = StreamSelection::from_filter_request(&[], None).unwrap();
        assert!(includes(&all, "a"));
        let named = StreamSelection::from_filter_request(&["a", "b"], None).unwrap();
        assert!(includes(&named, "a") && !includes(&named, "ab"));
        let prefixed = StreamSelection::from_filter_request(&[], Some("a")).unwrap();
        assert!(includes(&prefixed, "ab") && !includes(&prefixed, "ba"));
    }

    #[test]
    fn names_and_a_prefix_are_too_much() {
        assert_eq!(
            StreamSelection::from_filter_request(&["a"], Some("b")),
            Err(StreamsError::Both("logStreamNamePrefix"))
        );
        assert!(StreamSelection::from_filter_request(&["a:b"], None).is_err());
        assert!(StreamSelection::from_filter_request(&[], Some("")).is_err());
        assert!(StreamSelection::from_filter_request(&["a"; 100], None).is_ok());
        assert!(StreamSelection::from_filter_request(&["a"; 101], None).is_err());
    }

    #[test]
    fn a_tail_of_many_groups_has_all_streams() {
        assert_eq!(
            StreamSelection::from_tail_request(&[], &[], 3),
            Ok(StreamSelection::All)
        );
        assert!(StreamSelection::from_tail_request(&["a"], &[], 1).is_ok());
        let many = |members| Err(StreamsError::ManyGroups(members));
        assert_eq!(
            StreamSelection::from_tail_request(&["a"], &[], 2),
            many("logStreamNames")
        );
        assert_eq!(
            StreamSelection::from_tail_request(&[], &["a"], 2),
            many("logStreamNamePrefixes")
        );
    }
}
