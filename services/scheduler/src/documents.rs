//! The documents that the Scheduler stores: schedules and schedule groups.

use hearth_kit::DocumentType;
use serde::{Deserialize, Serialize};

use crate::model::Target;

/// The maximum number of groups per account: "Schedule groups: 500".
pub(crate) const GROUPS_MAX: u32 = 500;
/// The maximum number of schedules per account. The limit is Hearth's own.
pub(crate) const SCHEDULES_MAX: u32 = 100_000;

/// When and by which request a document was created.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct CreationInfo {
    /// The time in milliseconds since 1970.
    pub(crate) created_ms: u64,
    /// The `ClientToken` of the creating request. A repeated request with the same token does not
    /// fail with a conflict.
    pub(crate) token: Option<String>,
}

/// A group of schedules. Its document has the group's name and tags.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Group {
    pub(crate) origin: CreationInfo,
    pub(crate) modified_ms: u64,
}

impl DocumentType for Group {
    const KIND: &'static str = "scheduler/group";
}

/// A schedule. Its document has the name `group/name`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Schedule {
    pub(crate) origin: CreationInfo,
    pub(crate) modified_ms: u64,
    /// A random id of this revision of the schedule. Each queued tick (a scheduled time) carries
    /// it, so that ticks of earlier revisions can be discarded.
    pub(crate) series: String,
    pub(crate) times: ScheduleTiming,
    pub(crate) is_enabled: bool,
    /// The length of the window in which the call may happen after its scheduled time.
    pub(crate) window_minutes: Option<u32>,
    pub(crate) description: Option<String>,
    /// The KMS key that the caller named. It is not used for encryption, because the cluster's own
    /// key encrypts all documents.
    pub(crate) kms_key_arn: Option<String>,
    pub(crate) target: Target,
    /// Whether the schedule is deleted after its last call.
    pub(crate) is_deleted_after: bool,
    /// Whether this is a one-time schedule that has not fired yet. Its time alone does not tell,
    /// because the time may pass while its tick is missing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_pending_once: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ScheduleTiming {
    /// The expression: `rate(5 minutes)`.
    pub(crate) expression: String,
    /// The name of a time zone.
    pub(crate) zone: Option<String>,
    pub(crate) start_ms: Option<u64>,
    pub(crate) end_ms: Option<u64>,
}

impl DocumentType for Schedule {
    const KIND: &'static str = "scheduler/schedule";
}
