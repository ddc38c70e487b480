//! The groups and streams of a Live Tail, and the choice of the events that it shows.

use hearth_core::error::Error;
use hearth_core::ids::AccountId;
use hearth_core::limits::TAIL_GROUPS_MAX;
use hearth_core::logs::ConstraintViolation;
use hearth_core::logs::name::GroupName;
use hearth_logstore::selection::{StreamSelection, StreamsError};

use crate::arn::{GroupError, GroupIdentifier};

/// "Every second, a LiveTailSessionUpdate object is sent."
pub(crate) const TAIL_PERIOD_MS: u64 = 1_000;
/// "The array of log events contained in a LiveTailSessionUpdate can include as many as 500 log
/// events."
pub(crate) const TAIL_UPDATE_MAX_EVENTS: usize = 500;
/// The maximum number of events buffered per second. "CloudWatch Logs buffers up to 10
/// LiveTailSessionUpdate events or 5000 log events, after which it starts dropping the oldest
/// events."
pub(crate) const TAIL_BUFFER_EVENTS: usize = 5_000;
/// "Live Tail sessions time out after three hours."
pub(crate) const TAIL_SESSION_MS: u64 = 3 * 3_600_000;

/// Reasons for rejecting a Live Tail request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TailError {
    /// There are no groups, or too many.
    #[error(transparent)]
    Violation(#[from] ConstraintViolation),
    /// A group is not valid.
    #[error(transparent)]
    Group(#[from] GroupError),
    /// The selection of log streams is invalid, or is not allowed in this request.
    #[error(transparent)]
    Streams(#[from] StreamsError),
}

impl From<TailError> for Error {
    fn from(error: TailError) -> Self {
        match error {
            TailError::Violation(error) => error.into(),
            TailError::Group(error) => error.into(),
            TailError::Streams(error) => error.into(),
        }
    }
}

/// The groups and streams of a tail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TailScope {
    /// The groups, in the order of the request.
    pub groups: Vec<GroupName>,
    /// The streams of the group, if there is only one group.
    pub streams: StreamSelection,
}

impl TailScope {
    /// Parses the fields of StartLiveTail.
    pub(crate) fn new(
        identifiers: &[&str],
        names: &[&str],
        prefixes: &[&str],
        region: &str,
        account: &AccountId,
    ) -> Result<Self, TailError> {
        let member = "logGroupIdentifiers";
        if identifiers.is_empty() {
            return Err(ConstraintViolation::too_short(member, "[]", 1).into());
        }
        if identifiers.len() > TAIL_GROUPS_MAX {
            let value = format!("{} groups", identifiers.len());
            return Err(ConstraintViolation::too_long(member, value, TAIL_GROUPS_MAX).into());
        }
        let group = |text: &&str| text.parse::<GroupIdentifier>()?.within(region, account);
        let groups = identifiers.iter().map(group).collect::<Result<_, _>>()?;
        let streams = StreamSelection::from_tail_request(names, prefixes, identifiers.len())?;
        Ok(Self { groups, streams })
    }
}

/// Returns the indices of the events to show out of one second's events, in order and evenly
/// spread. "If the number of log events matching the request exceeds 500 per second, the log events
/// are sampled down to 500 log events". The events were sampled if `matched >
/// TAIL_UPDATE_MAX_EVENTS`.
pub(crate) fn sample(matched: usize) -> impl Iterator<Item = usize> {
    let output = matched.min(TAIL_UPDATE_MAX_EVENTS);
    // This computes `n * matched / output` from the quotient and the remainder, so that the
    // multiplication cannot overflow.
    let (each, rest) = (matched / output.max(1), matched % output.max(1));
    (0..output).map(move |n| n * each + n * rest / output)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scope(groups: &[&str], names: &[&str]) -> Result<TailScope, TailError> {
        TailScope::new(
            groups,
            names,
            &[],
            "us-east-1",
            &"123456789012".parse().unwrap(),
        )
    }

    #[test]
    fn a_tail_has_1_to_10_groups() {
        assert!(matches!(scope(&[], &[]), Err(TailError::Violation(_))));
        assert_eq!(scope(&["g"; 10], &[]).unwrap().groups.len(), 10);
        assert!(matches!(
            scope(&["g"; 11], &[]),
            Err(TailError::Violation(_))
        ));
        let arn = "arn:aws:logs:us-east-1:123456789012:log-group:g";
        assert_eq!(scope(&[arn], &["s"]).unwrap().groups[0].as_str(), "g");
        assert!(matches!(
            scope(&[&format!("{arn}:*")], &[]),
            Err(TailError::Group(_))
        ));
        assert!(matches!(
            scope(&["g", "h"], &["s"]),
            Err(TailError::Streams(_))
        ));
    }

    #[test]
    fn all_events_are_shown_up_to_500_and_a_spread_of_500_beyond() {
        assert_eq!(sample(0).count(), 0);
        assert_eq!(sample(3).collect::<Vec<_>>(), [0, 1, 2]);
        assert_eq!(
            sample(500).collect::<Vec<_>>(),
            (0..500).collect::<Vec<_>>()
        );
        for matched in [501, 999, 1_000, 123_457, usize::MAX] {
            let output: Vec<_> = sample(matched).collect();
            assert_eq!(output.len(), 500);
            assert!(output.is_sorted_by(|a, b| a < b) && output[499] < matched);
        }
    }
}
