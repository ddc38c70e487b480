//! Generates names for resources that have none in the template, such as
//! `stack-Logical-1A2B3C4D5E6F`.

use sha2::{Digest as _, Sha256};

/// The characters of the random part.
const LETTERS: &[u8; 36] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789";
const RANDOM_LENGTH: usize = 12;

/// Returns a name with at most `max` characters. The same token gives the same name, so that a
/// retried step does not create a second resource.
pub(super) fn physical(stack: &str, logical: &str, token: &str, max: usize) -> String {
    let digest = Sha256::digest(token.as_bytes());
    let random = digest.iter().take(RANDOM_LENGTH);
    let random: String = random
        .map(|byte| char::from(LETTERS[usize::from(*byte) % LETTERS.len()]))
        .collect();
    let available = max.saturating_sub(RANDOM_LENGTH + 2);
    // If the stack name and the logical id do not both fit, truncate them so that each keeps a
    // share of the available length.
    let of_logical = logical
        .len()
        .min(available.saturating_sub(stack.len().min(available / 2)));
    let of_stack = stack.len().min(available - of_logical);
    format!("{}-{}-{random}", &stack[..of_stack], &logical[..of_logical])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_repeatable_and_fit() {
        let name = physical("my-stack", "Function", "t1", 64);
        assert!(
            name.starts_with("my-stack-Function-") && name.len() == 30,
            "{name}"
        );
        assert_eq!(name, physical("my-stack", "Function", "t1", 64));
        assert_ne!(name, physical("my-stack", "Function", "t2", 64));
        let long = physical(&"s".repeat(100), &"L".repeat(100), "t", 64);
        assert!(long.len() <= 64 && long.contains("s-L"), "{long}");
    }
}
