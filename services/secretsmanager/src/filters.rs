//! Filters of `ListSecrets` and `BatchGetSecretValue`. A secret must match every filter, and it
//! matches a filter if it matches any of the filter's values. A leading exclamation mark negates a
//! value.

use hearth_kit::{Error, StoredDocument};

use crate::documents::Secret;
use crate::errors::invalid_parameter;
use crate::model::Filter;

/// Checks that each filter has a key and values. The model has checked that the keys are valid.
///
/// # Errors
/// A filter lacks one of them.
pub(crate) fn check(filters: &[Filter]) -> Result<(), Error> {
    for filter in filters {
        if filter.key.is_none() {
            return Err(invalid_parameter("Invalid filter key"));
        }
        if filter.values.as_ref().is_none_or(Vec::is_empty) {
            return Err(invalid_parameter("Invalid filter values"));
        }
    }
    Ok(())
}

/// Whether a secret matches all filters.
pub(crate) fn matches(filters: &[Filter], secret: &StoredDocument<Secret>, region: &str) -> bool {
    filters.iter().all(|filter| {
        let key = filter.key.as_deref().unwrap_or_default();
        let mut values = filter.values.iter().flatten();
        values.any(|value| match value.strip_prefix('!') {
            Some(value) => !matches_one(key, value, secret, region),
            None => matches_one(key, value, secret, region),
        })
    })
}

fn matches_one(key: &str, value: &str, secret: &StoredDocument<Secret>, region: &str) -> bool {
    let description = secret.value.description.as_deref().unwrap_or_default();
    let mut tags = secret.tags.iter();
    match key {
        "name" => secret.name.starts_with(value),
        "description" => has_words(value, &[description]),
        "tag-key" => tags.any(|(key, _)| key.starts_with(value)),
        "tag-value" => tags.any(|(_, tag)| tag.starts_with(value)),
        "primary-region" => region.starts_with(value),
        "all" => {
            let tags = tags.flat_map(|(key, tag)| [key.as_str(), tag]);
            let texts: Vec<&str> = [secret.name.as_str(), description]
                .into_iter()
                .chain(tags)
                .collect();
            has_words(value, &texts)
        }
        // No other service creates secrets, so `owning-service` matches none.
        _ => false,
    }
}

/// Whether each word of `value` is a prefix of a word in the texts, ignoring case.
fn has_words(value: &str, texts: &[&str]) -> bool {
    let words = |text: &str| -> Vec<String> {
        let words = text.split(|char: char| !char.is_alphanumeric());
        let words = words.filter(|word| !word.is_empty());
        words.map(str::to_lowercase).collect()
    };
    let there: Vec<String> = texts.iter().flat_map(|text| words(text)).collect();
    let has = |word: String| there.iter().any(|there| there.starts_with(&word));
    words(value).into_iter().all(has)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Filters: keys with their values.
    type FilterSpec<'a> = &'a [(&'a str, &'a [&'a str])];

    #[test]
    fn filters_match_as_on_aws() {
        let secret = StoredDocument {
            name: "prod/Db".to_owned(),
            revision: 1,
            value: Secret {
                description: Some("The database of Production".to_owned()),
                ..Secret::default()
            },
            tags: BTreeMap::from([("Team".to_owned(), "blue".to_owned())]),
            secret: None,
        };
        let table: &[(FilterSpec<'_>, bool)] = &[
            (&[], true),
            (&[("name", &["prod/"])], true),
            (&[("name", &["Prod/"])], false),
            (&[("name", &["x", "prod"])], true),
            (&[("name", &["!prod"])], false),
            (&[("name", &["!x"])], true),
            (&[("description", &["DATA"])], true),
            (&[("description", &["database production"])], true),
            (&[("description", &["base"])], false),
            (&[("tag-key", &["Te"])], true),
            (&[("tag-value", &["Te"])], false),
            (&[("tag-value", &["blue"]), ("tag-key", &["x"])], false),
            (&[("all", &["BLUE db"])], true),
            (&[("all", &["green"])], false),
            (&[("primary-region", &["us-"])], true),
            (&[("owning-service", &["rds"])], false),
        ];
        for (filters, expected) in table {
            let filters: Vec<Filter> = filters
                .iter()
                .map(|(key, values)| Filter {
                    key: Some((*key).to_owned()),
                    values: Some(values.iter().map(|&value| value.to_owned()).collect()),
                })
                .collect();
            assert!(check(&filters).is_ok());
            assert_eq!(
                matches(&filters, &secret, "us-east-1"),
                *expected,
                "{filters:?}"
            );
        }
        assert!(check(&[Filter::default()]).is_err());
    }
}
