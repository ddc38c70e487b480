//! The filter of `ListUsers`: `email ^= "anna"`. Source:
//! <https://docs.aws.amazon.com/cognito/latest/developerguide/how-to-manage-user-accounts.html>

use hearth_kit::Error;

use crate::documents::User;
use crate::pool_context::invalid;

/// The attributes that a filter can name.
const KNOWN: [&str; 10] = [
    "username",
    "email",
    "phone_number",
    "name",
    "given_name",
    "family_name",
    "preferred_username",
    "cognito:user_status",
    "status",
    "sub",
];

/// A filter. An empty one matches all users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Filter {
    attribute: String,
    value: String,
    is_prefix: bool,
}

impl Filter {
    /// Parses a filter.
    pub(crate) fn read(text: &str) -> Result<Self, Error> {
        let failure = || invalid("Error while parsing filter");
        if text.trim().is_empty() {
            return Ok(Self {
                attribute: String::new(),
                value: String::new(),
                is_prefix: true,
            });
        }
        let (left, right) = text.split_once('=').ok_or_else(failure)?;
        let (attribute, is_prefix) = match left.trim_end().strip_suffix('^') {
            Some(attribute) => (attribute, true),
            None => (left, false),
        };
        let attribute = attribute.trim().trim_matches('"');
        let value = right.trim().strip_prefix('"').ok_or_else(failure)?;
        let value = value.strip_suffix('"').ok_or_else(failure)?;
        if !KNOWN.contains(&attribute) {
            return Err(failure());
        }
        Ok(Self {
            attribute: attribute.to_owned(),
            value: value.replace("\\\"", "\"").replace("\\\\", "\\"),
            is_prefix,
        })
    }

    /// Whether a user matches.
    pub(crate) fn matches(&self, user: &User) -> bool {
        let state = if user.is_disabled {
            "Disabled"
        } else {
            "Enabled"
        };
        let value = match self.attribute.as_str() {
            "username" => user.username.as_str(),
            "cognito:user_status" => user.status.name(),
            "status" => state,
            name => user.attribute(name),
        };
        if self.is_prefix {
            value.starts_with(&self.value)
        } else {
            value == self.value
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_are_read_as_on_aws() {
        for (text, attribute, value, is_prefix) in [
            ("email = \"a@b\"", "email", "a@b", false),
            ("\"email\"^=\"a\"", "email", "a", true),
            ("name = \"a \\\"b\\\"\"", "name", "a \"b\"", false),
        ] {
            let expected = Filter {
                attribute: attribute.to_owned(),
                value: value.to_owned(),
                is_prefix,
            };
            assert_eq!(Filter::read(text).unwrap(), expected, "{text}");
        }
        for text in ["email", "email = a", "locale = \"a\"", "email = \"a"] {
            assert!(Filter::read(text).is_err(), "{text}");
        }
    }
}
