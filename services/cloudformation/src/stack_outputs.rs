//! `Fn::GetStackOutput`: the outputs of other stacks, which need no export and lock nothing. Source:
//! <https://docs.aws.amazon.com/AWSCloudFormation/latest/TemplateReference/intrinsic-function-reference-getstackoutput.html>
//!
//! "The referenced value is resolved at stack create or update time." The values are stored with the
//! stack's definition, so a rollback and a drift detection use those that the resources were given.

use std::collections::{BTreeMap, BTreeSet};

use hearth_kit::{Context, Error};
use serde_json::json;

use crate::documents::{Stack, StackDefinition};
use crate::functions::{GET_STACK_OUTPUT, OutputReference, resolve};
use crate::model::codes;
use crate::scope::TemplateScope;
use crate::template::Template;
use crate::{access, exports, invalid, stacks};

/// The maximum number of stacks whose outputs one template reads. The limit is Hearth's own.
const STACKS_MAX: usize = 200;

/// The values of outputs, by the name of their stack and then by their own name.
pub(crate) type StackOutputs = BTreeMap<String, BTreeMap<String, String>>;

/// Reads the outputs that a template refers to, with the permissions of `role` or else of the
/// caller. One that does not exist is left out, and fails the resource that uses it.
///
/// # Errors
/// `cloudformation:DescribeStacks` is denied, there are too many stacks, or the controllers do not
/// respond.
pub(crate) async fn read(
    cx: &Context,
    role: Option<&String>,
    stack: &Stack,
    template: &Template,
    definition: &StackDefinition,
) -> Result<StackOutputs, Error> {
    let wanted = references(&TemplateScope::without_resources(
        cx, stack, template, definition,
    ));
    if wanted.len() > STACKS_MAX {
        let text = format!("A template can read the outputs of at most {STACKS_MAX} stacks.");
        return Err(invalid(text));
    }

    let mut found = StackOutputs::new();
    for (name, outputs) in wanted {
        let reader = access::stack_context(cx, role, &stack.id)?;
        let request = json!({ "StackName": name });
        // This call is for its authorization. Its response has the cluster's URLs in place of AWS's.
        match reader
            .call("cloudformation", "DescribeStacks", request)
            .await
        {
            Ok(_) => {}
            Err(failure) if failure.is_retryable() => {
                let text = format!("The outputs of {name} cannot be read now. Try again.");
                return Err(Error::service_unavailable(text).with_source(failure));
            }
            // The stack does not exist.
            Err(failure) if failure.code == codes::VALIDATION.name => continue,
            Err(failure) => {
                return Err(invalid(format!("{GET_STACK_OUTPUT}: {}", failure.message)));
            }
        }
        let producer = stacks::find(cx, &name).await?;
        let all = producer.filter(|one| !one.is_deleted()).into_iter();
        let all = all.flat_map(|one| one.outputs);
        let used = all.filter(|one| outputs.contains(&one.name));
        found.insert(name, used.map(|one| (one.name, one.value)).collect());
    }
    Ok(found)
}

/// Returns the names of the outputs that the scope's template refers to, by their stack.
fn references(scope: &TemplateScope<'_>) -> BTreeMap<String, BTreeSet<String>> {
    let mut found: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for argument in exports::arguments_of(GET_STACK_OUTPUT, scope) {
        // Harmless: an invalid argument fails the resource that has it.
        if let Ok(Some(argument)) = resolve(argument, scope)
            && let Ok(reference) = OutputReference::parse(&argument)
        {
            let outputs = found.entry(reference.stack).or_default();
            outputs.insert(reference.output);
        }
    }
    found
}
