//! Errors for request fields that violate the service model, with AWS's messages.

use crate::error::Error;

/// One field and the constraint that it violates.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "1 validation error detected: Value '{value}' at '{member}' failed to satisfy constraint: {constraint}"
)]
pub struct ConstraintViolation {
    /// The field's name in the service model.
    pub member: &'static str,
    /// The value in the request.
    pub value: String,
    /// The constraint: `Member must ...`.
    pub constraint: String,
}

impl ConstraintViolation {
    /// Returns the error for a list or text that is too short.
    pub fn too_short(member: &'static str, value: impl Into<String>, min: usize) -> Self {
        Self {
            member,
            value: value.into(),
            constraint: format!("Member must have length greater than or equal to {min}"),
        }
    }

    /// Returns the error for a list or text that is too long.
    pub fn too_long(member: &'static str, value: impl Into<String>, max: usize) -> Self {
        Self {
            member,
            value: value.into(),
            constraint: format!("Member must have length less than or equal to {max}"),
        }
    }

    /// Returns the error for a text with characters that are not allowed.
    pub fn pattern(member: &'static str, value: impl Into<String>, pattern: &str) -> Self {
        Self {
            member,
            value: value.into(),
            constraint: format!("Member must satisfy regular expression pattern: {pattern}"),
        }
    }

    /// Rejects a text that is too short, is too long, or has characters that are not allowed.
    /// Lengths are in characters.
    pub fn check_text(
        member: &'static str,
        value: &str,
        max: usize,
        pattern: &str,
        is_allowed: fn(char) -> bool,
    ) -> Result<(), Self> {
        if value.is_empty() {
            return Err(Self::too_short(member, value, 1));
        }
        // A UTF-8 character has at most four bytes, so the first test rejects a very long text
        // without counting its characters.
        if value.len() / 4 > max || value.chars().count() > max {
            return Err(Self::too_long(member, value, max));
        }
        if !value.chars().all(is_allowed) {
            return Err(Self::pattern(member, value, pattern));
        }
        Ok(())
    }

    /// Rejects a number outside the bounds.
    pub fn check_range(member: &'static str, value: i64, min: i64, max: i64) -> Result<(), Self> {
        let constraint = if value < min {
            format!("Member must have value greater than or equal to {min}")
        } else if value > max {
            format!("Member must have value less than or equal to {max}")
        } else {
            return Ok(());
        };
        let value = value.to_string();
        Err(Self {
            member,
            value,
            constraint,
        })
    }
}

impl From<ConstraintViolation> for Error {
    fn from(violation: ConstraintViolation) -> Self {
        Self::invalid(violation.to_string())
    }
}
