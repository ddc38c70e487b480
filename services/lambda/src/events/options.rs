//! Options of event invocations.

use hearth_core::limits::EVENT_RETRY_DELAY_MS;
use hearth_node::config::HumanDuration;
use serde::{Deserialize, Serialize};

/// Event invocations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct EventOptions {
    /// The wait before the first retry after a function error. The second retry waits twice as
    /// long. AWS waits a minute.
    pub retry_base_delay: HumanDuration,
    /// The maximum number of events that this gateway runs at a time.
    pub max_in_flight: u32,
}

impl Default for EventOptions {
    fn default() -> Self {
        Self {
            retry_base_delay: HumanDuration::from_millis(EVENT_RETRY_DELAY_MS),
            max_in_flight: 1_000,
        }
    }
}
