//! The names of stacks.

use hearth_kit::Error;

use crate::invalid;

/// Checks the name of a stack.
///
/// # Errors
/// The name breaks AWS's rule.
pub(crate) fn check_stack(name: &str) -> Result<(), Error> {
    let is_first = name.starts_with(|first: char| first.is_ascii_alphabetic());
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    if is_first && is_plain && name.len() <= 128 {
        return Ok(());
    }
    Err(invalid(format!(
        "1 validation error detected: Value '{name}' at 'stackName' failed to satisfy constraint: \
         Member must satisfy regular expression pattern: [a-zA-Z][-a-zA-Z0-9]*"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_have_letters_digits_and_hyphens() {
        assert!(
            check_stack("a-1").is_ok() && check_stack("1a").is_err() && check_stack("a_b").is_err()
        );
    }
}
