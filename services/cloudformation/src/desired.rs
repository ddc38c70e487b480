//! The desired state of one resource, and the checks before its service is called.

use hearth_kit::Failure;
use serde_json::{Map, Value};

use crate::dynamic;
use crate::run::{Change, Run};
use crate::steps::Wanted;

impl Run<'_> {
    /// Returns the properties that a resource must have after a change: those of the template with
    /// their secrets, and the defaults of the removed ones.
    ///
    /// # Errors
    /// The properties are invalid, or the change is not possible. Nothing has been changed then.
    pub(crate) async fn desired_state(
        &self,
        change: &Change,
    ) -> Result<Map<String, Value>, Failure> {
        let given = Value::Object(change.properties.clone());
        let mut desired = match dynamic::resolve(self.cx, given).await? {
            Value::Object(properties) => properties,
            _ => Map::new(),
        };
        // An earlier release may have accepted the properties that the stack already has.
        let is_checked = |name: &str| match &change.wanted {
            _ if self.operation.is_rollback => false,
            Wanted::Update(changed) => changed.contains(name),
            _ => true,
        };
        change.kind.validate(&mut desired, is_checked)?;
        if let Wanted::Update(changed) = &change.wanted {
            if let Some(name) = changed.iter().find(|name| change.kind.is_immutable(name)) {
                let text = format!("Updates are not allowed for property - {name}.");
                return Err(Failure::new("InvalidRequest", text, 400));
            }
            let account = self.cx.account().as_str();
            change.kind.add_defaults(&mut desired, changed, account);
        } else {
            self.check_name(change)?;
        }
        desired.extend(self.import(change).cloned().into_iter().flatten());
        Ok(desired)
    }

    /// Checks that no physical resource of the stack has the name of a new one. Many services would
    /// overwrite it, and the cleanup would then delete it.
    fn check_name(&self, change: &Change) -> Result<(), Failure> {
        let resources = self.resources();
        let owner = resources.iter().find_map(|(name, resource)| {
            let physical = resource.physical.as_ref()?;
            let is_same = resource.kind == change.resource.kind
                && change
                    .kind
                    .has_same_name(&change.digests, &physical.digests);
            is_same.then_some((name, &physical.id))
        });
        let text = match owner {
            None => return Ok(()),
            Some((name, id)) if *name == change.name => format!(
                "CloudFormation cannot update a stack when a custom-named resource requires replacing. Rename {id} and update the stack again."
            ),
            Some((_, id)) => format!("{id} already exists in stack {}", self.stack.id),
        };
        Err(Failure::new("AlreadyExists", text, 400))
    }
}
