//! Generates the apt sources for a Debian release. They use the host's own mirror and settings,
//! whichever release the host runs.

use std::collections::BTreeSet;

/// The archive's keyring, which a Debian package provides.
pub(super) const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// Returns the codename of the host's release from `/etc/os-release`. `None`: it is not Debian.
pub(super) fn debian_codename(os_release: &str) -> Option<&str> {
    let value = |prefix| {
        let value = os_release
            .lines()
            .find_map(|line| line.strip_prefix(prefix));
        value.map(|value| value.trim_matches('"'))
    };
    value("VERSION_CODENAME=").filter(|_| value("ID=") == Some("debian"))
}

/// Returns sources of `suite`, with its updates, and of the suites in `more`, in apt's deb822
/// format. `targets` are lines `URI RELEASE` of the host's own configuration. Only the lines of
/// `host`'s release are used. `None`: the host has no Debian source.
pub(super) fn sources(
    targets: &str,
    host: &str,
    suite: &str,
    more: &[String],
    keyring: Option<&str>,
) -> Option<String> {
    let mut found = BTreeSet::new();
    for line in targets.lines() {
        let Some((uri, release)) = line.split_once(' ') else {
            continue;
        };
        if let Some(kind) = release.strip_prefix(host)
            && matches!(kind, "" | "-updates" | "-security")
        {
            found.insert((uri, kind));
        }
    }
    let signed_by = keyring.map_or_else(String::new, |path| format!("Signed-By: {path}\n"));
    let mut text = String::new();
    for (uri, kind) in &found {
        let more = more.iter().filter(|_| kind.is_empty());
        let more: String = more.map(|suite| format!(" {suite}")).collect();
        text.push_str(&format!(
            "Types: deb\nURIs: {uri}\nSuites: {suite}{kind}{more}\nComponents: main\n{signed_by}\n"
        ));
    }
    (!text.is_empty()).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_release_comes_from_the_hosts_own_mirror() {
        let targets = "http://mirror/debian/ bookworm\nhttp://mirror/debian/ bookworm\nhttp://mirror/debian/ bookworm-updates\n\
                       http://mirror/security/ bookworm-security\nhttps://elsewhere/node nodistro\n";
        let more = ["experimental".to_owned()];
        let text = sources(targets, "bookworm", "trixie", &more, Some("/k")).unwrap();
        assert_eq!(
            text,
            "Types: deb\nURIs: http://mirror/debian/\nSuites: trixie experimental\nComponents: main\nSigned-By: /k\n\n\
             Types: deb\nURIs: http://mirror/debian/\nSuites: trixie-updates\nComponents: main\nSigned-By: /k\n\n\
             Types: deb\nURIs: http://mirror/security/\nSuites: trixie-security\nComponents: main\nSigned-By: /k\n\n"
        );
        assert_eq!(
            sources(
                "https://elsewhere/node nodistro",
                "bookworm",
                "trixie",
                &more,
                None
            ),
            None
        );
    }

    #[test]
    fn the_hosts_release_is_read() {
        let text = "ID=debian\nVERSION_CODENAME=bookworm\n";
        assert_eq!(debian_codename(text), Some("bookworm"));
        assert_eq!(debian_codename("ID=arch\n"), None);
        let ubuntu = "VERSION_CODENAME=noble\nID=ubuntu\nID_LIKE=debian\n";
        assert_eq!(debian_codename(ubuntu), None);
    }
}
