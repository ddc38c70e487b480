//! `GetRandomPassword`.

use hearth_kit::{Context, Error};

use crate::errors::invalid_parameter;
use crate::model::{GetRandomPasswordRequest, GetRandomPasswordResponse};
use crate::random;

const LOWERCASE: &str = "abcdefghijklmnopqrstuvwxyz";
const UPPERCASE: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZ";
const NUMBERS: &str = "0123456789";
const PUNCTUATION: &str = "!\"#$%&'()*+,-./:;<=>?@[\\]^_`{|}~";

pub(crate) async fn get_random_password(
    cx: &Context,
    input: GetRandomPasswordRequest,
) -> Result<GetRandomPasswordResponse, Error> {
    let password = password(&input, random::below(cx))?;
    Ok(GetRandomPasswordResponse {
        random_password: Some(password),
    })
}

/// Generates a password. `below(n)` must return a random number less than `n`.
///
/// # Errors
/// The rules exclude all characters, or the password is too short for one character of each type.
fn password(
    rules: &GetRandomPasswordRequest,
    mut below: impl FnMut(usize) -> usize,
) -> Result<String, Error> {
    let excluded = rules.exclude_characters.as_deref().unwrap_or_default();
    let types = [
        (LOWERCASE, !rules.exclude_lowercase.unwrap_or_default()),
        (UPPERCASE, !rules.exclude_uppercase.unwrap_or_default()),
        (NUMBERS, !rules.exclude_numbers.unwrap_or_default()),
        (PUNCTUATION, !rules.exclude_punctuation.unwrap_or_default()),
        (" ", rules.include_space.unwrap_or_default()),
    ];
    let types = types.into_iter().filter(|(_, is_included)| *is_included);
    let chars = |(all, _): (&str, _)| {
        all.chars()
            .filter(|char| !excluded.contains(*char))
            .collect()
    };
    let types: Vec<Vec<char>> = types
        .map(chars)
        .filter(|chars: &Vec<char>| !chars.is_empty())
        .collect();
    let all: Vec<char> = types.iter().flatten().copied().collect();
    if all.is_empty() {
        return Err(invalid_parameter(
            "The exclusions leave no characters for the password.",
        ));
    }
    // Harmless: the API model rejects negative lengths.
    let length = usize::try_from(rules.password_length.unwrap_or(32)).unwrap_or(0);
    let mut password = Vec::with_capacity(length);
    if rules.require_each_included_type.unwrap_or(true) {
        if length < types.len() {
            let text = format!(
                "The password needs at least {} characters to have each type.",
                types.len()
            );
            return Err(invalid_parameter(text));
        }
        password.extend(types.iter().map(|chars| chars[below(chars.len())]));
    }
    while password.len() < length {
        password.push(all[below(all.len())]);
    }
    // Shuffle the password, so that the required characters are not always at its start.
    for last in (1..password.len()).rev() {
        password.swap(last, below(last + 1));
    }
    Ok(password.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a deterministic replacement for the random number generator.
    fn below() -> impl FnMut(usize) -> usize {
        let mut state = 1_usize;
        move |limit| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % limit
        }
    }

    #[test]
    fn a_password_has_each_type_that_is_included() {
        let mut below = below();
        let default = GetRandomPasswordRequest::default();
        let four = GetRandomPasswordRequest {
            password_length: Some(4),
            ..default.clone()
        };
        for _ in 0..200 {
            for (rules, length) in [(&default, 32), (&four, 4)] {
                let password = password(rules, &mut below).unwrap();
                assert_eq!(password.len(), length);
                for chars in [LOWERCASE, UPPERCASE, NUMBERS, PUNCTUATION] {
                    assert!(password.contains(|char| chars.contains(char)), "{password}");
                }
            }
        }
    }

    #[test]
    fn excluded_characters_are_absent() {
        let rules = GetRandomPasswordRequest {
            password_length: Some(4_096),
            exclude_characters: Some("abc".to_owned()),
            exclude_uppercase: Some(true),
            exclude_numbers: Some(true),
            exclude_punctuation: Some(true),
            include_space: Some(true),
            ..GetRandomPasswordRequest::default()
        };
        let password = password(&rules, below()).unwrap();
        let mut chars: Vec<char> = password.chars().collect();
        chars.sort_unstable();
        chars.dedup();
        assert_eq!(
            chars.into_iter().collect::<String>(),
            " defghijklmnopqrstuvwxyz"
        );
    }

    #[test]
    fn impossible_rules_are_rejected() {
        let short = GetRandomPasswordRequest {
            password_length: Some(3),
            ..GetRandomPasswordRequest::default()
        };
        assert!(password(&short, below()).is_err());
        let none = GetRandomPasswordRequest {
            exclude_characters: Some(NUMBERS.to_owned()),
            exclude_lowercase: Some(true),
            exclude_uppercase: Some(true),
            exclude_punctuation: Some(true),
            ..GetRandomPasswordRequest::default()
        };
        assert!(password(&none, below()).is_err());
    }
}
