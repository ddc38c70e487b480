//! Rules of the values that parameters can have.

use hearth_core::bounded::java::JavaRegex;
use hearth_kit::Error;

use crate::invalid;
use crate::model::codes;

/// The maximum length of a value in the standard tier, in characters.
const STANDARD_CHARS: usize = 4_096;
/// The maximum length of a value in the advanced tier, in characters.
const ADVANCED_CHARS: usize = 8_192;

/// The tier that is free on AWS, and the default.
const STANDARD: &str = "Standard";
/// The tier of long values.
const ADVANCED: &str = "Advanced";
/// The tier option that selects the lowest tier that fits the value.
const INTELLIGENT: &str = "Intelligent-Tiering";

/// Rejects values that no parameter can have. No error message includes the value, which may be
/// secret.
pub(crate) fn check(value: &str) -> Result<(), Error> {
    if value.is_empty() {
        return Err(invalid(
            "1 validation error detected: Value at 'value' failed to satisfy constraint: \
             Member must have length greater than or equal to 1",
        ));
    }
    let opened = value.split_once("{{");
    if opened.is_some_and(|(_, rest)| rest.contains("}}")) {
        return Err(invalid(
            "Parameter value failed to satisfy constraint: Parameter value can't nest another \
             parameter. Do not use \"{{}}\" in the value.",
        ));
    }
    Ok(())
}

/// Chooses the tier of a new version. `current` is the tier of the previous version. A parameter
/// never returns to a lower tier.
pub(crate) fn tier(
    requested: Option<&str>,
    current: Option<&str>,
    value: &str,
) -> Result<&'static str, Error> {
    let chars = value.chars().count();
    let is_advanced = current == Some(ADVANCED);
    if is_advanced && requested == Some(STANDARD) {
        return Err(invalid(
            "This parameter uses the advanced-parameter tier. You can't downgrade a parameter from \
             the advanced-parameter tier to the standard-parameter tier. If necessary, you can \
             delete the advanced parameter and recreate it as a standard parameter. Be aware that \
             standard parameters have a value limit of 4096 characters.",
        ));
    }
    let is_long = requested == Some(INTELLIGENT) && chars > STANDARD_CHARS;
    if !is_advanced && !is_long && requested != Some(ADVANCED) {
        return if chars > STANDARD_CHARS {
            Err(invalid(
                "Standard tier parameters support a maximum parameter value of 4096 characters. \
                 To create a larger parameter value, upgrade the parameter to use the \
                 advanced-parameter tier. For more information, see https://docs.aws.amazon.com/\
                 systems-manager/latest/userguide/parameter-store-advanced-parameters.html",
            ))
        } else {
            Ok(STANDARD)
        };
    }
    if chars > ADVANCED_CHARS {
        Err(invalid(
            "The specified parameter value is too large. Advanced-tier parameters support a \
             maximum parameter value of 8192 characters.",
        ))
    } else {
        Ok(ADVANCED)
    }
}

/// Rejects a value that does not match the parameter's pattern as a whole.
pub(crate) fn check_pattern(pattern: &str, value: &str) -> Result<(), Error> {
    let compiled = JavaRegex::whole(pattern).map_err(|error| {
        let text = "The syntax of the allowedPattern parameter is invalid.";
        Error::new(codes::INVALID_ALLOWED_PATTERN, text).with_source(error)
    })?;
    if compiled.is_match(value) == Ok(true) {
        return Ok(());
    }
    let text = format!("Parameter value, cannot be validated against allowedPattern: {pattern}");
    Err(Error::new(codes::PARAMETER_PATTERN_MISMATCH, text))
}

/// Rejects unknown data types, and values that are not of their type.
pub(crate) fn check_data_type(data_type: &str, value: &str) -> Result<(), Error> {
    match data_type {
        "text" | "aws:ssm:integration" => Ok(()),
        "aws:ec2:image" => {
            let id = value.strip_prefix("ami-").unwrap_or_default();
            let is_id = id.len() >= 8
                && id
                    .chars()
                    .all(|character| character.is_ascii_alphanumeric());
            is_id.then_some(()).ok_or_else(|| {
                invalid(
                    "A parameter of the data type aws:ec2:image has the ID of an image: ami-...",
                )
            })
        }
        _ => Err(invalid(format!(
            "The following data type is not supported: {data_type} \
             (Data type names are all lowercase.)"
        ))),
    }
}

/// Rejects parameter policies, because Hearth has no background service that would enforce them.
/// `[{}]` means no policies and is accepted.
pub(crate) fn check_policies(policies: &str) -> Result<(), Error> {
    let parsed: Result<Vec<serde_json::Map<String, serde_json::Value>>, _> =
        hearth_core::json::from_str(policies);
    match parsed {
        Ok(policies) if policies.iter().all(serde_json::Map::is_empty) => Ok(()),
        Ok(_) => Err(Error::new(
            codes::NOT_IMPLEMENTED,
            "Hearth does not support parameter policies. Omit Policies.",
        )),
        Err(error) => {
            let text = "Policies must be a JSON array of objects.";
            let code = codes::INVALID_POLICY_ATTRIBUTE;
            Err(Error::new(code, text).with_source(error))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code<T: std::fmt::Debug>(result: Result<T, Error>) -> hearth_kit::ErrorCode {
        result.unwrap_err().code()
    }

    #[test]
    fn a_value_has_text_and_no_other_parameter() {
        for value in ["a", "{{", "}} {{", "{a}", "é"] {
            assert!(check(value).is_ok(), "{value}");
        }
        for value in ["", "{{ssm:a}}", "a {{b}} c"] {
            let rejected = check(value).unwrap_err();
            assert_eq!(rejected.code(), codes::VALIDATION);
            assert!(!rejected.message().contains("ssm:a"));
        }
    }

    /// Sizes are counted in characters.
    #[test]
    fn tiers_are_chosen_by_request_history_and_size() {
        let value = |chars: usize| "é".repeat(chars);
        for (requested, current, chars, expected) in [
            (None, None, 4_096, Ok(STANDARD)),
            (None, None, 4_097, Err("Standard tier")),
            (None, Some(STANDARD), 1, Ok(STANDARD)),
            (None, Some(ADVANCED), 1, Ok(ADVANCED)),
            (Some(STANDARD), None, 4_097, Err("Standard tier")),
            (
                Some(STANDARD),
                Some(ADVANCED),
                1,
                Err("This parameter uses"),
            ),
            (Some(ADVANCED), Some(STANDARD), 8_192, Ok(ADVANCED)),
            (
                Some(ADVANCED),
                None,
                8_193,
                Err("The specified parameter value"),
            ),
            (Some(INTELLIGENT), None, 4_096, Ok(STANDARD)),
            (Some(INTELLIGENT), Some(STANDARD), 4_097, Ok(ADVANCED)),
            (Some(INTELLIGENT), Some(ADVANCED), 1, Ok(ADVANCED)),
            (
                Some(INTELLIGENT),
                None,
                8_193,
                Err("The specified parameter value"),
            ),
        ] {
            let case = format!("{requested:?} {current:?} {chars}");
            match (tier(requested, current, &value(chars)), expected) {
                (Ok(tier), Ok(expected)) => assert_eq!(tier, expected, "{case}"),
                (Err(error), Err(text)) => assert!(error.message().starts_with(text), "{case}"),
                (other, _) => panic!("{case}: {other:?}"),
            }
        }
    }

    #[test]
    fn patterns_match_whole_values() {
        for (pattern, value) in [(r"\d{1,4}", "1000"), ("a|ab", "ab"), ("^(?=a).*$", "abc")] {
            assert!(check_pattern(pattern, value).is_ok(), "{pattern}");
        }
        let mismatch = check_pattern(r"\d{1,4}", "10,000").unwrap_err();
        assert_eq!(mismatch.code(), codes::PARAMETER_PATTERN_MISMATCH);
        assert_eq!(
            mismatch.message(),
            r"Parameter value, cannot be validated against allowedPattern: \d{1,4}"
        );
        for pattern in ["(", "a)(b", r"(\w{1000}){1000}"] {
            let rejected = check_pattern(pattern, "a").unwrap_err();
            assert_eq!(rejected.code(), codes::INVALID_ALLOWED_PATTERN);
        }
    }

    #[test]
    fn data_types_and_policies_are_checked() {
        for (data_type, value, is_valid) in [
            ("text", "a", true),
            ("aws:ec2:image", "ami-12345abcdeEXAMPLE", true),
            ("aws:ec2:image", "a", false),
            ("Text", "a", false),
        ] {
            assert_eq!(
                check_data_type(data_type, value).is_ok(),
                is_valid,
                "{data_type}"
            );
        }
        assert!(check_policies("[{}]").is_ok() && check_policies("[]").is_ok());
        let expiration = r#"[{"Type":"Expiration"}]"#;
        assert_eq!(code(check_policies(expiration)), codes::NOT_IMPLEMENTED);
        let broken = code(check_policies("{"));
        assert_eq!(broken, codes::INVALID_POLICY_ATTRIBUTE);
    }
}
