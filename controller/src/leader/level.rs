//! The level of commands in the log. It rises once every member has reported that it can read more.
//! From then on the level holds even while members are offline.

use super::term::{LeaderTerm, TaskResult};
use crate::state::command::Command;

impl LeaderTerm {
    /// Proposes a higher level. The tick repeats this until the state has it.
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
