//! Raises the cluster's command level, which is the version of the command set that may be written
//! to the log. The leader raises it once every controller has reported that it can read the higher
//! level. The level is stored in the state, so it stays in effect while controllers are offline.

use super::term::{LeaderTerm, TaskResult};
use crate::state::command::Command;

impl LeaderTerm {
    /// Proposes a higher command level if all controllers can read it. A periodic tick calls this
    /// again until the state has that level.
    pub(super) fn raise_level(&mut self) {
        let level = self.deps.consensus.level();
        let recorded = self.deps.consensus.read(|machine| machine.state().level);
        let command = Command::RaiseLevel { level };
        if level > recorded && level >= command.since_level() {
            tracing::info!(level, "every controller can read commands of this level");
            self.propose(&command, |result| TaskResult::Proposed {
                what: "level",
                result,
            });
        }
    }
}
