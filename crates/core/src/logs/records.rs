//! The internal log groups that store records of invocations and traces (docs/internals/adr/0053).

use super::{GroupName, LogGroup, StreamName};
use crate::ids::UnixMs;
use crate::name::FunctionName;

/// The retention of records that belong to no function. It is that of X-Ray's traces.
const DEFAULT_RETENTION_MS: u64 = 30 * 86_400_000;

/// An internal log group. Each account has its own. Their names are not valid in requests, so
/// clients can neither read nor write them through CloudWatch Logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordGroup {
    /// Failed invocations. They are stored apart, so that a search for them reads nothing else.
    Failures,
    Successes,
    /// Calls to AWS services, and spans from tracing SDKs.
    Spans,
    Payloads,
}

impl RecordGroup {
    const ALL: [Self; 4] = [Self::Failures, Self::Successes, Self::Spans, Self::Payloads];

    fn as_str(self) -> &'static str {
        match self {
            Self::Failures => "hearth:failures",
            Self::Successes => "hearth:successes",
            Self::Spans => "hearth:spans",
            Self::Payloads => "hearth:payloads",
        }
    }

    /// Returns the name in the log store.
    pub fn name(self) -> GroupName {
        GroupName(self.as_str().into())
    }

    /// Returns the internal group with a name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|one| one.as_str() == name)
    }
}

/// A stream of an internal group. Its name is that of a function, a space, and that of the
/// function's log group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordStream(StreamName);

impl RecordStream {
    /// Returns the stream of a function. If the names are too long for one stream name, the records
    /// have the default retention.
    pub fn new(function: &FunctionName, log_group: &GroupName) -> Self {
        let name = format!("{function} {log_group}").parse();
        // Harmless: the name is too long, and the shorter one still identifies the function.
        Self(name.unwrap_or_else(|_| Self::prefix(function)))
    }

    /// Returns the stream of the spans that services and clients send.
    pub fn without_function() -> Self {
        Self(StreamName("@".into()))
    }

    /// Returns the name in the log store.
    pub fn name(&self) -> &StreamName {
        &self.0
    }

    /// Returns the prefix of all streams of a function.
    pub fn prefix(function: &FunctionName) -> StreamName {
        StreamName(format!("{function} ").into())
    }

    /// Returns the log group in the name of a stream.
    pub fn log_group(stream: &str) -> Option<&str> {
        let (_, group) = stream.split_once(' ')?;
        (!group.is_empty()).then_some(group)
    }

    /// Returns the time before which a stream's records have expired. `settings` are those of its
    /// log group.
    pub fn expiry_cutoff(stream: &str, settings: Option<&LogGroup>, now: UnixMs) -> UnixMs {
        if Self::log_group(stream).is_none() {
            return UnixMs(now.0.saturating_sub(DEFAULT_RETENTION_MS));
        }
        let retention = settings.and_then(|group| group.retention);
        retention.map_or(UnixMs(0), |days| days.expiry_cutoff(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_request_can_name_an_internal_group() {
        for group in RecordGroup::ALL {
            assert!(group.as_str().parse::<GroupName>().is_err());
            assert_eq!(GroupName::from_stored(group.as_str()), Ok(group.name()));
        }
    }
}
