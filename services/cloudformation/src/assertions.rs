//! The section `Rules` of a template, which validates combinations of parameters. Source:
//! <https://docs.aws.amazon.com/AWSCloudFormation/latest/UserGuide/rules-section-structure.html>

use crate::functions::{Unresolved, text, truth, wrong};
use crate::scope::{DEPTH_MAX, Scope};

impl From<Unresolved> for hearth_kit::Error {
    fn from(error: Unresolved) -> Self {
        crate::invalid(crate::run::reason(error))
    }
}

/// Checks the assertions of all rules that apply.
///
/// # Errors
/// An assertion is false, or cannot be evaluated.
pub(crate) fn check(scope: &Scope<'_>) -> Result<(), Unresolved> {
    for (name, rule) in scope.template.section("Rules") {
        if let Some(condition) = rule.get("RuleCondition")
            && !truth(condition, scope, DEPTH_MAX)?
        {
            continue;
        }
        let missing = || {
            wrong(format!(
                "Template format error: Rule {name} has no Assertions"
            ))
        };
        for assertion in rule["Assertions"].as_array().ok_or_else(missing)? {
            if !truth(&assertion["Assert"], scope, DEPTH_MAX)? {
                let description = text(&assertion["AssertDescription"]);
                return Err(wrong(format!(
                    "Parameter validation failed: assertion error in rule {name}: {description}"
                )));
            }
        }
    }
    Ok(())
}
