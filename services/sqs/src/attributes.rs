//! The attributes that clients set on queues: their values, defaults and constraints.

use std::collections::BTreeMap;

use hearth_core::policy::Policy;
use hearth_kit::Error;

use crate::errors::{invalid, invalid_parameter};
use crate::model::codes;
use crate::redrive::{RedriveAllowPolicy, RedrivePolicy};

/// The attributes of a queue by name.
pub(crate) type Attributes = BTreeMap<String, String>;

/// The values that an attribute can have.
enum AllowedValues {
    Number(u64, u64),
    Bool,
    OneOf(&'static [&'static str]),
    /// A string that is validated by rules specific to the attribute. The empty string removes the
    /// attribute.
    Text,
}

/// The definition of an attribute.
struct AttributeSpec {
    name: &'static str,
    values: AllowedValues,
    /// The default value. An empty string means that the attribute is absent by default.
    default: &'static str,
    is_of_fifo: bool,
}

const fn number(name: &'static str, default: &'static str, min: u64, max: u64) -> AttributeSpec {
    let values = AllowedValues::Number(min, max);
    AttributeSpec {
        name,
        values,
        default,
        is_of_fifo: false,
    }
}

const fn text(name: &'static str) -> AttributeSpec {
    AttributeSpec {
        name,
        values: AllowedValues::Text,
        default: "",
        is_of_fifo: false,
    }
}

const fn of_fifo(
    name: &'static str,
    default: &'static str,
    values: AllowedValues,
) -> AttributeSpec {
    AttributeSpec {
        name,
        values,
        default,
        is_of_fifo: true,
    }
}

const ATTRIBUTES: [AttributeSpec; 15] = [
    number("DelaySeconds", "0", 0, 900),
    number("MaximumMessageSize", "1048576", 1_024, 1_048_576),
    number("MessageRetentionPeriod", "345600", 60, 1_209_600),
    number("ReceiveMessageWaitTimeSeconds", "0", 0, 20),
    number("VisibilityTimeout", "30", 0, 43_200),
    number("KmsDataKeyReusePeriodSeconds", "", 60, 86_400),
    text("KmsMasterKeyId"),
    text("Policy"),
    text("RedriveAllowPolicy"),
    text("RedrivePolicy"),
    AttributeSpec {
        name: "SqsManagedSseEnabled",
        values: AllowedValues::Bool,
        default: "true",
        is_of_fifo: false,
    },
    of_fifo("ContentBasedDeduplication", "false", AllowedValues::Bool),
    of_fifo(
        "DeduplicationScope",
        "queue",
        AllowedValues::OneOf(&["queue", "messageGroup"]),
    ),
    of_fifo("FifoQueue", "true", AllowedValues::Bool),
    of_fifo(
        "FifoThroughputLimit",
        "perQueue",
        AllowedValues::OneOf(&["perQueue", "perMessageGroupId"]),
    ),
];

fn find(name: &str, is_fifo: bool) -> Option<&'static AttributeSpec> {
    let known = |one: &&AttributeSpec| one.name == name && (is_fifo || !one.is_of_fifo);
    ATTRIBUTES.iter().find(known)
}

/// Whether an attribute exists for any kind of queue.
pub(crate) fn is_known(name: &str) -> bool {
    find(name, true).is_some()
}

/// Returns the error for an unknown attribute.
pub(crate) fn unknown(name: &str) -> Error {
    Error::new(
        codes::INVALID_ATTRIBUTE_NAME,
        format!("Unknown Attribute {name}."),
    )
}

/// Returns the default attributes of a queue.
pub(crate) fn defaults(is_fifo: bool) -> Attributes {
    let own = ATTRIBUTES
        .iter()
        .filter(|one| !one.default.is_empty() && (is_fifo || !one.is_of_fifo));
    own.map(|one| (one.name.to_owned(), one.default.to_owned()))
        .collect()
}

/// Checks attributes that a client sets, and returns them in AWS's format.
pub(crate) fn check(provided: &Attributes, is_fifo: bool) -> Result<Attributes, Error> {
    let checked = provided.iter().map(|(name, value)| {
        let attribute = find(name, is_fifo).ok_or_else(|| match name.as_str() {
            "DeduplicationScope" | "FifoThroughputLimit" => {
                let text =
                    format!("You can specify the {name} only when FifoQueue is set to true.");
                Error::new(codes::INVALID_ATTRIBUTE_NAME, text)
            }
            _ => unknown(name),
        })?;
        Ok((name.clone(), attribute.check(value)?))
    });
    let mut checked: Attributes = checked.collect::<Result<_, Error>>()?;
    if checked
        .get("FifoQueue")
        .is_some_and(|value| value != "true")
    {
        let text = "Invalid value for the parameter FifoQueue. Reason: Modifying queue type is not supported.";
        return Err(Error::new(codes::INVALID_ATTRIBUTE_VALUE, text));
    }
    // Encryption with a KMS key and SQS-managed encryption are mutually exclusive.
    if checked
        .get("KmsMasterKeyId")
        .is_some_and(|key| !key.is_empty())
    {
        if checked
            .get("SqsManagedSseEnabled")
            .is_some_and(|value| value == "true")
        {
            let text = "You can use one type of server-side encryption (SSE) at one time. You can either enable KMS SSE or SQS SSE.";
            return Err(invalid(text));
        }
        checked.insert("SqsManagedSseEnabled".to_owned(), "false".to_owned());
        let period = checked.entry("KmsDataKeyReusePeriodSeconds".to_owned());
        period.or_insert_with(|| "300".to_owned());
    } else if checked
        .get("SqsManagedSseEnabled")
        .is_some_and(|value| value == "true")
    {
        for name in ["KmsMasterKeyId", "KmsDataKeyReusePeriodSeconds"] {
            checked.insert(name.to_owned(), String::new());
        }
    }
    Ok(checked)
}

/// Sets checked attributes. An empty value removes one.
pub(crate) fn set(attributes: &mut Attributes, changed: Attributes) -> Result<(), Error> {
    attributes.extend(changed);
    attributes.retain(|_, value| !value.is_empty());
    if !attributes.contains_key("KmsMasterKeyId") {
        attributes.retain(|name, value| name != "KmsDataKeyReusePeriodSeconds" || value != "300");
    }
    let has = |name: &str, value: &str| attributes.get(name).is_some_and(|one| one == value);
    if has("FifoThroughputLimit", "perMessageGroupId") && !has("DeduplicationScope", "messageGroup")
    {
        let text = "The perMessageGroupId value is allowed only when the value for DeduplicationScope is messageGroup.";
        return Err(invalid(text));
    }
    Ok(())
}

impl AttributeSpec {
    fn check(&self, value: &str) -> Result<String, Error> {
        let name = self.name;
        let invalid = || {
            let text = format!("Invalid value for the parameter {name}.");
            Error::new(codes::INVALID_ATTRIBUTE_VALUE, text)
        };
        match self.values {
            AllowedValues::Number(min, max) => {
                let number = value
                    .parse()
                    .ok()
                    .filter(|number| (min..=max).contains(number));
                number
                    .map(|number: u64| number.to_string())
                    .ok_or_else(invalid)
            }
            AllowedValues::Bool => {
                let value = value.to_ascii_lowercase();
                let is_bool = value == "true" || value == "false";
                is_bool.then_some(value).ok_or_else(invalid)
            }
            AllowedValues::OneOf(values) => {
                let is_known = values.contains(&value);
                is_known.then(|| value.to_owned()).ok_or_else(invalid)
            }
            AllowedValues::Text if value.is_empty() => Ok(String::new()),
            AllowedValues::Text => match name {
                "Policy" => {
                    let policy: Result<Policy, _> = hearth_core::json::from_str(value);
                    let is_fit = policy.is_ok_and(|policy| policy.check_size().is_ok());
                    is_fit.then(|| value.to_owned()).ok_or_else(invalid)
                }
                "RedrivePolicy" => {
                    let policy = RedrivePolicy::read(value);
                    let policy =
                        policy.map_err(|reason| invalid_parameter(value, name, &reason))?;
                    Ok(policy.text())
                }
                "RedriveAllowPolicy" => {
                    RedriveAllowPolicy::read(value)
                        .map_err(|reason| invalid_parameter(value, name, &reason))?;
                    Ok(value.to_owned())
                }
                _ => Ok(value.to_owned()),
            },
        }
    }
}
