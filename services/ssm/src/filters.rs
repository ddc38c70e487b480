//! Filters of the list operations: which keys and options each operation allows, and which
//! parameters match.

use hearth_kit::{Error, StoredDocument};

use crate::documents::Parameter;
use crate::model::{ParameterStringFilter, codes};
use crate::names::ParameterPath;

/// The list operation that a filter is used with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListKind {
    /// DescribeParameters, which also allows filters by tag.
    Described,
    /// GetParametersByPath.
    ByPath,
}

impl ListKind {
    fn keys(self) -> &'static [&'static str] {
        match self {
            Self::Described => &["Path", "Name", "Type", "KeyId", "Tier", "DataType"],
            Self::ByPath => &["Type", "KeyId", "Label"],
        }
    }
}

/// Filters of one request. A parameter must match all of them.
#[derive(Debug)]
pub(crate) struct FilterSet(Vec<Filter>);

/// One filter of a list request. A parameter matches if its value for `key` passes any of the
/// tests. Without tests, the parameter only needs to have a value for `key`.
#[derive(Debug)]
struct Filter {
    key: String,
    tests: Vec<StringMatcher>,
}

/// A test of a string: a name, a type, a tag's value.
#[derive(Debug)]
enum StringMatcher {
    Equals(String),
    BeginsWith(String),
    /// Contains the text, ignoring case.
    Contains(String),
    /// Matches names below the path. The flag is true for any depth, and false for direct children
    /// only.
    Below(ParameterPath, bool),
}

impl FilterSet {
    /// Reads the filters of a request.
    pub(crate) fn new(
        list: ListKind,
        filters: Option<Vec<ParameterStringFilter>>,
    ) -> Result<Self, Error> {
        let mut read: Vec<Filter> = Vec::new();
        for filter in filters.unwrap_or_default() {
            let filter = Filter::new(list, filter)?;
            if read.iter().any(|other| other.key == filter.key) {
                let text = format!(
                    "The following filter is duplicated in the request: {}. \
                     A request can contain only one occurrence of a specific filter.",
                    filter.key
                );
                return Err(Error::new(codes::INVALID_FILTER_KEY, text));
            }
            read.push(filter);
        }
        Ok(Self(read))
    }

    pub(crate) fn match_parameter(&self, found: &StoredDocument<Parameter>) -> bool {
        self.0.iter().all(|filter| filter.matches(found))
    }

    /// Returns a common prefix of the document names of all parameters that match.
    pub(crate) fn prefix(&self) -> String {
        let prefixes = self.0.iter().map(Filter::prefix);
        prefixes.max_by_key(String::len).unwrap_or_default()
    }

    /// Returns the number of the version that a list shows of a matching parameter: the latest,
    /// unless a filter names a label.
    pub(crate) fn version(&self, parameter: &Parameter) -> i64 {
        let by_label = self.0.iter().find(|filter| filter.key == "Label");
        let labels = parameter.labels.iter();
        let matching =
            labels.filter(|(label, _)| by_label.is_some_and(|filter| filter.holds(label)));
        let number = matching.map(|(_, number)| *number).max();
        number.unwrap_or(parameter.latest.number)
    }
}

impl Filter {
    fn new(list: ListKind, filter: ParameterStringFilter) -> Result<Self, Error> {
        let key = filter.key;
        let is_tag = list == ListKind::Described && key.starts_with("tag:");
        if !is_tag && !list.keys().contains(&key.as_str()) {
            let keys = list.keys().join(", ");
            let text = format!(
                "The following filter key is not valid: {key}. Valid filter keys include: [{keys}]."
            );
            return Err(Error::new(codes::INVALID_FILTER_KEY, text));
        }
        let options: &[&str] = match key.as_str() {
            "Path" => &["OneLevel", "Recursive"],
            "Name" => &["Equals", "BeginsWith", "Contains"],
            "Label" => &["Equals"],
            _ => &["Equals", "BeginsWith"],
        };
        let option = filter.option.as_deref().unwrap_or(options[0]);
        if !options.contains(&option) {
            let options: Vec<&str> = options.iter().rev().copied().collect();
            let text = format!(
                "The following filter option is not valid: {option}. Valid options include: [{}].",
                options.join(", ")
            );
            return Err(Error::new(codes::INVALID_FILTER_OPTION, text));
        }
        let values = filter.values.unwrap_or_default();
        if values.is_empty() && !is_tag {
            let text =
                format!("The following filter values are missing : null for filter key {key}.");
            return Err(Error::new(codes::INVALID_FILTER_VALUE, text));
        }
        let test = |value: String| match (key.as_str(), option) {
            ("Path", option) => Ok(StringMatcher::Below(
                ParameterPath::new(&value)?,
                option == "Recursive",
            )),
            (_, "Contains") => Ok(StringMatcher::Contains(value.to_ascii_lowercase())),
            ("Name", option) => Ok(compare(
                option,
                format!("/{}", value.trim_start_matches('/')),
            )),
            (_, option) => Ok(compare(option, value)),
        };
        let tests = values.into_iter().map(test).collect::<Result<_, Error>>()?;
        Ok(Self { key, tests })
    }

    fn matches(&self, found: &StoredDocument<Parameter>) -> bool {
        let latest = &found.value.latest;
        let text = match self.key.as_str() {
            "Path" | "Name" => Some(found.name.as_str()),
            "Type" => Some(latest.kind.as_str()),
            "KeyId" => latest.key_id.as_deref(),
            "Tier" => Some(latest.tier.as_str()),
            "DataType" => Some(latest.data_type.as_str()),
            "Label" => return found.value.labels.keys().any(|label| self.holds(label)),
            key => {
                let tag = key.strip_prefix("tag:").and_then(|tag| found.tags.get(tag));
                tag.map(String::as_str)
            }
        };
        text.is_some_and(|text| self.tests.is_empty() || self.holds(text))
    }

    fn holds(&self, text: &str) -> bool {
        self.tests.iter().any(|test| match test {
            StringMatcher::Equals(value) => text == value,
            StringMatcher::BeginsWith(value) => text.starts_with(value),
            StringMatcher::Contains(value) => text.to_ascii_lowercase().contains(value),
            StringMatcher::Below(path, is_recursive) => path.contains(text, *is_recursive),
        })
    }

    /// Returns the common prefix of the names that match.
    fn prefix(&self) -> String {
        if self.key != "Name" && self.key != "Path" {
            return String::new();
        }
        let prefixes = self.tests.iter().map(|test| match test {
            StringMatcher::Equals(value) | StringMatcher::BeginsWith(value) => value.as_str(),
            StringMatcher::Contains(_) => "",
            StringMatcher::Below(path, _) => path.prefix(),
        });
        let common = |one: &str, other: &str| {
            let pairs = one.chars().zip(other.chars());
            let same = pairs.take_while(|(one, other)| one == other);
            same.map(|(character, _)| character).collect::<String>()
        };
        let whole = prefixes.map(str::to_owned);
        whole
            .reduce(|one, other| common(&one, &other))
            .unwrap_or_default()
    }
}

fn compare(option: &str, value: String) -> StringMatcher {
    match option {
        "BeginsWith" => StringMatcher::BeginsWith(value),
        _ => StringMatcher::Equals(value),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::documents::StoredVersion;

    fn found() -> StoredDocument<Parameter> {
        let version = StoredVersion {
            number: 3,
            kind: "SecureString".to_owned(),
            value: None,
            description: None,
            allowed_pattern: None,
            key_id: Some("alias/aws/ssm".to_owned()),
            tier: "Standard".to_owned(),
            data_type: "text".to_owned(),
            modified_ms: 0,
            modified_by: String::new(),
        };
        StoredDocument {
            name: "/app/Top".to_owned(),
            revision: 1,
            value: Parameter {
                latest: version,
                labels: BTreeMap::from([("old".to_owned(), 1), ("live".to_owned(), 2)]),
            },
            tags: BTreeMap::from([("team".to_owned(), "blue".to_owned())]),
            secret: None,
        }
    }

    fn filter(key: &str, option: &str, values: &[&str]) -> ParameterStringFilter {
        let values: Vec<_> = values.iter().map(|value| (*value).to_owned()).collect();
        ParameterStringFilter {
            key: key.to_owned(),
            option: (!option.is_empty()).then(|| option.to_owned()),
            values: (!values.is_empty()).then_some(values),
        }
    }

    #[test]
    fn filters_match_by_key_and_option() {
        for (key, option, values, expected) in [
            ("Name", "", &["/app/Top"][..], true),
            ("Name", "", &["app/Top"], true),
            ("Name", "", &["/app"], false),
            ("Name", "", &["/x", "/app/Top"], true),
            ("Name", "BeginsWith", &["/app/t"], false),
            ("Name", "BeginsWith", &["/app/T"], true),
            ("Name", "Contains", &["top"], true),
            ("Path", "", &["/app"], true),
            ("Path", "", &["/"], false),
            ("Path", "Recursive", &["/"], true),
            ("Type", "", &["String"], false),
            ("Type", "BeginsWith", &["Secure"], true),
            ("KeyId", "", &["alias/aws/ssm"], true),
            ("Tier", "", &["Advanced"], false),
            ("DataType", "", &["text"], true),
            ("tag:team", "", &[], true),
            ("tag:team", "", &["red", "blue"], true),
            ("tag:other", "", &[], false),
        ] {
            let filters = vec![filter(key, option, values)];
            let filters = FilterSet::new(ListKind::Described, Some(filters)).unwrap();
            let found = found();
            assert_eq!(
                filters.match_parameter(&found),
                expected,
                "{key} {option} {values:?}"
            );
            assert!(!expected || found.name.starts_with(&filters.prefix()));
        }
        let both = vec![filter("Type", "", &["String"]), filter("tag:team", "", &[])];
        let both = FilterSet::new(ListKind::Described, Some(both)).unwrap();
        assert!(!both.match_parameter(&found()));
    }

    #[test]
    fn filters_of_names_narrow_the_search() {
        for (filters, expected) in [
            (vec![filter("Name", "", &["/app/Top"])], "/app/Top"),
            (
                vec![filter("Name", "BeginsWith", &["/app/a", "/app/b"])],
                "/app/",
            ),
            (vec![filter("Path", "", &["/app"])], "/app/"),
            (vec![filter("Name", "Contains", &["a"])], ""),
            (vec![filter("Type", "", &["String"])], ""),
        ] {
            let filters = FilterSet::new(ListKind::Described, Some(filters)).unwrap();
            assert_eq!(filters.prefix(), expected);
        }
    }

    #[test]
    fn a_filter_by_label_chooses_the_version() {
        for (label, matches, number) in [("old", true, 1), ("live", true, 2), ("x", false, 3)] {
            let filters = vec![filter("Label", "", &[label])];
            let filters = FilterSet::new(ListKind::ByPath, Some(filters)).unwrap();
            let found = found();
            assert_eq!(filters.match_parameter(&found), matches);
            assert_eq!(filters.version(&found.value), number);
        }
    }

    #[test]
    fn filters_that_a_list_does_not_have_are_rejected() {
        let name = || filter("Name", "", &["a"]);
        for (list, filters, code, text) in [
            (
                ListKind::Described,
                vec![filter("Label", "", &["a"])],
                codes::INVALID_FILTER_KEY,
                "The following filter key is not valid: Label. \
                 Valid filter keys include: [Path, Name, Type, KeyId, Tier, DataType].",
            ),
            (
                ListKind::ByPath,
                vec![name()],
                codes::INVALID_FILTER_KEY,
                "The following filter key is not valid: Name. \
                 Valid filter keys include: [Type, KeyId, Label].",
            ),
            (
                ListKind::ByPath,
                vec![filter("Label", "BeginsWith", &["a"])],
                codes::INVALID_FILTER_OPTION,
                "The following filter option is not valid: BeginsWith. \
                 Valid options include: [Equals].",
            ),
            (
                ListKind::Described,
                vec![filter("Type", "Contains", &["a"])],
                codes::INVALID_FILTER_OPTION,
                "The following filter option is not valid: Contains. \
                 Valid options include: [BeginsWith, Equals].",
            ),
            (
                ListKind::Described,
                vec![filter("Name", "", &[])],
                codes::INVALID_FILTER_VALUE,
                "The following filter values are missing : null for filter key Name.",
            ),
            (
                ListKind::Described,
                vec![name(), name()],
                codes::INVALID_FILTER_KEY,
                "The following filter is duplicated in the request: Name. \
                 A request can contain only one occurrence of a specific filter.",
            ),
        ] {
            let rejected = FilterSet::new(list, Some(filters)).unwrap_err();
            assert_eq!((rejected.code(), rejected.message()), (code, text));
        }
        assert!(FilterSet::new(ListKind::ByPath, Some(vec![filter("tag:a", "", &[])])).is_err());
        assert!(
            FilterSet::new(ListKind::Described, Some(vec![filter("Path", "", &["a"])])).is_err()
        );
    }
}
