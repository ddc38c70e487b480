//! Hearth's sandbox settings, which are given as tags of a function. AWS's API has no fields for
//! them, and tags are used because every tool passes them on unchanged.

use std::collections::BTreeMap;

/// The tag that selects the sandbox driver: `native`, or a driver from the `[oci]` table of the
/// worker's configuration.
const SANDBOX_TAG: &str = "hearth:sandbox";

/// The tag that selects the network. `isolated` means loopback only, even if the worker gives other
/// functions more access. `default` means the worker's network.
const NETWORK_TAG: &str = "hearth:network";

/// The sandbox settings that a function's tags request. They apply only to new sandboxes, not to
/// running ones.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SandboxSettings {
    /// The name of the sandbox driver. `None` means the default driver.
    pub(crate) driver: Option<String>,
    /// Whether the sandbox has no network but the loopback device.
    pub(crate) is_isolated: bool,
    /// The error message for an invalid tag value, returned to the caller.
    pub(crate) mistake: Option<String>,
}

impl SandboxSettings {
    pub(crate) fn of(tags: &BTreeMap<String, String>) -> Self {
        let network = tags.get(NETWORK_TAG).map(String::as_str);
        Self {
            driver: tags.get(SANDBOX_TAG).cloned(),
            is_isolated: network == Some("isolated"),
            mistake: match network {
                None | Some("isolated" | "default") => None,
                Some(other) => Some(format!(
                    "the tag {NETWORK_TAG} is {other:?}; it may be isolated or default"
                )),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(tags: &[(&str, &str)]) -> SandboxSettings {
        let tags = tags
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        SandboxSettings::of(&tags.collect())
    }

    #[test]
    fn other_tags_ask_for_nothing() {
        assert_eq!(of(&[("team", "isolated")]), SandboxSettings::default());
        assert_eq!(
            of(&[("hearth:network", "default")]),
            SandboxSettings::default()
        );
    }

    #[test]
    fn tags_name_the_driver_and_take_the_network_away() {
        let requested = of(&[("hearth:sandbox", "gvisor"), ("hearth:network", "isolated")]);
        assert_eq!(requested.driver.as_deref(), Some("gvisor"));
        assert!(requested.is_isolated && requested.mistake.is_none());
    }

    #[test]
    fn a_mistyped_network_is_never_an_open_one_unnoticed() {
        let mistake = of(&[("hearth:network", "isolate")]).mistake.unwrap();
        assert!(mistake.contains("isolate"), "{mistake}");
    }
}
