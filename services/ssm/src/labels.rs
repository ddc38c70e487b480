//! LabelParameterVersion and UnlabelParameterVersion.

use hearth_kit::{Context, Error, StoredDocument};

use crate::documents::Parameter;
use crate::model::{
    LabelParameterVersionRequest, LabelParameterVersionResult, UnlabelParameterVersionRequest,
    UnlabelParameterVersionResult, codes,
};
use crate::names::ParameterRef;
use crate::read::no_version;

/// The maximum number of labels per version.
const LABELS_MAX: usize = 10;

/// Attaches labels to a version, by default the latest. A label is removed from its previous
/// version.
pub(crate) async fn label_parameter_version(
    cx: &Context,
    input: LabelParameterVersionRequest,
) -> Result<LabelParameterVersionResult, Error> {
    let text = input.name;
    let name = ParameterRef::parse_unversioned(cx.scope(), &text)?;
    let labels = input.labels;
    let (valid, rejected): (Vec<_>, Vec<_>) = labels.into_iter().partition(|label| is_valid(label));
    let change = |found: &mut StoredDocument<Parameter>| {
        let latest = found.value.latest.number;
        let number = input.parameter_version.unwrap_or(latest);
        attach(&mut found.value, &text, number, &valid)?;
        Ok(number)
    };
    let number = cx.update(name.document(), change).await?;
    let number = number.ok_or_else(|| no_parameter(&text))?;
    Ok(LabelParameterVersionResult {
        invalid_labels: Some(rejected),
        parameter_version: Some(number),
    })
}

/// Removes labels from a version.
pub(crate) async fn unlabel_parameter_version(
    cx: &Context,
    input: UnlabelParameterVersionRequest,
) -> Result<UnlabelParameterVersionResult, Error> {
    let text = input.name;
    let name = ParameterRef::parse_unversioned(cx.scope(), &text)?;
    let number = input.parameter_version;
    let labels = input.labels;
    let change = |found: &mut StoredDocument<Parameter>| {
        if !found.value.has(number) {
            return Err(no_version(&text, number));
        }
        let is_own = |label: &String| found.value.labels.get(label) == Some(&number);
        let (matching, other): (Vec<_>, Vec<_>) = labels.iter().cloned().partition(is_own);
        found
            .value
            .labels
            .retain(|label, _| !matching.contains(label));
        Ok((matching, other))
    };
    let changed = cx.update(name.document(), change).await?;
    let (removed, rejected) = changed.ok_or_else(|| no_parameter(&text))?;
    Ok(UnlabelParameterVersionResult {
        removed_labels: Some(removed),
        invalid_labels: Some(rejected),
    })
}

/// Attaches labels to the version with a number. `name` is for error messages.
fn attach(
    parameter: &mut Parameter,
    name: &str,
    number: i64,
    labels: &[String],
) -> Result<(), Error> {
    if !parameter.has(number) {
        return Err(no_version(name, number));
    }
    for label in labels {
        parameter.labels.insert(label.clone(), number);
    }
    if parameter.labels_of(number).len() > LABELS_MAX {
        // AWS's message has no space after its first sentence, and this text copies that.
        let text = "A parameter version can have maximum 10 labels.\
                    Move one or more labels to another version and try again.";
        return Err(Error::new(
            codes::PARAMETER_VERSION_LABEL_LIMIT_EXCEEDED,
            text,
        ));
    }
    Ok(())
}

/// Whether a string is a valid label. Its length is not checked here, because validation against
/// the API model already does that.
fn is_valid(label: &str) -> bool {
    let lower = label.to_ascii_lowercase();
    let is_allowed =
        |character: char| character.is_ascii_alphanumeric() || "_.-".contains(character);
    label.chars().all(is_allowed)
        && !label.starts_with(|first: char| first.is_ascii_digit())
        && !lower.starts_with("aws")
        && !lower.starts_with("ssm")
}

fn no_parameter(name: &str) -> Error {
    let text = format!("Parameter {name} not found.");
    Error::new(codes::PARAMETER_NOT_FOUND, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_follow_the_rules_of_aws() {
        for label in ["a", "_b", "prod-1.0_x", "my-aws"] {
            assert!(is_valid(label), "{label}");
        }
        for label in ["1abc", "awsx", "SSMy", "a:b", "a/b", "é"] {
            assert!(!is_valid(label), "{label}");
        }
    }
}
