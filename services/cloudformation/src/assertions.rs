//! The section `Rules` of a template, which validates combinations of parameters. Source:
//! <https://docs.aws.amazon.com/AWSCloudFormation/latest/UserGuide/rules-section-structure.html>

use crate::functions::{ResolveError, evaluate_condition, text, wrong};
use crate::scope::{DEPTH_MAX, TemplateScope};

impl From<ResolveError> for hearth_kit::Error {
    fn from(error: ResolveError) -> Self {
        crate::invalid(crate::run::reason(error))
    }
}

/// Checks the assertions of all rules that apply.
///
/// # Errors
/// An assertion is false, or cannot be evaluated.
pub(crate) fn check(scope: &TemplateScope<'_>) -> Result<(), ResolveError> {
    for (name, rule) in scope.template.section("Rules") {
        if let Some(condition) = rule.get("RuleCondition")
            && !evaluate_condition(condition, scope, DEPTH_MAX)?
        {
            continue;
        }
        let missing = || {
            wrong(format!(
                "Template format error: Rule {name} has no Assertions"
            ))
        };
        for assertion in rule["Assertions"].as_array().ok_or_else(missing)? {
            if !evaluate_condition(&assertion["Assert"], scope, DEPTH_MAX)? {
                let description = text(&assertion["AssertDescription"]);
                return Err(wrong(format!(
                    "Parameter validation failed: assertion error in rule {name}: {description}"
                )));
            }
        }
    }
    Ok(())
}
