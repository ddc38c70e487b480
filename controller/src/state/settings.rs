//! Changes of the settings attached to functions. `core` computes the change of one function. This
//! module performs the checks that need other functions and resources.

use hearth_core::attached::{ChangeContext, FunctionSettingsChange};
use hearth_core::error::{Error, ErrorCode, Result};
use hearth_core::function::Function;
use hearth_core::limits::PUBLISHED_MAX_BYTES;

use super::command::Command;
use super::published::document_bytes;
use super::{ApplyOutcome, State, changed, done};

impl State {
    pub(super) fn change_attached(
        &mut self,
        index: u64,
        command: &Command,
    ) -> Result<ApplyOutcome> {
        let Command::ChangeAttached {
            account,
            name,
            change,
            revision_id,
            at,
        } = command
        else {
            return Ok(done());
        };
        let mut function = self.functions.find(&self.region, account, name)?.clone();
        self.check_attached(&function, change)?;
        let before = function.attached.metadata_bytes();
        let stamp = ChangeContext {
            region: &self.region,
            revision_id,
            at: *at,
        };
        function.attach(change, &stamp)?;
        check_size(&function, before)?;
        function.changed = index;
        let replace = |known: &mut Function| known.clone_from(&function);
        self.functions.edit(account, name, replace);
        Ok(changed(function))
    }

    /// Checks that the functions and resources that the change references exist.
    fn check_attached(&self, function: &Function, change: &FunctionSettingsChange) -> Result<()> {
        match change {
            FunctionSettingsChange::SetEventInvoke { members, .. } => {
                members.check(function.account.as_str(), function.name.as_str(), |name| {
                    let name = name.parse().ok();
                    name.is_some_and(|name| {
                        self.functions.function(&function.account, &name).is_some()
                    })
                })
            }
            FunctionSettingsChange::Permit { .. }
            | FunctionSettingsChange::Revoke { .. }
            | FunctionSettingsChange::SetPolicy { .. }
            | FunctionSettingsChange::DeleteEventInvoke { .. }
            | FunctionSettingsChange::CreateUrl { .. }
            | FunctionSettingsChange::UpdateUrl { .. }
            | FunctionSettingsChange::DeleteUrl { .. }
            | FunctionSettingsChange::SetRecursion { .. }
            | FunctionSettingsChange::SetRuntimeManagement { .. }
            | FunctionSettingsChange::SetCodeSigning { .. } => Ok(()),
        }
    }
}

/// Rejects a change that grows the attached settings and leaves the function's metadata above its
/// size limit. The limit is needed because a function is always sent as a whole, including these
/// settings.
fn check_size(function: &Function, before: usize) -> Result<()> {
    let has_grown = function.attached.metadata_bytes() > before;
    let bytes = document_bytes(function);
    if has_grown && bytes > PUBLISHED_MAX_BYTES {
        return Err(Error::new(
            ErrorCode::PolicyTooLong,
            format!(
                "The function's versions, aliases and their policies take {bytes} bytes of metadata, at most {PUBLISHED_MAX_BYTES} are kept."
            ),
        ));
    }
    Ok(())
}
