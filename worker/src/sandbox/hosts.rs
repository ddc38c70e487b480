//! The host names of a sandbox, and the `/etc/hosts` lines that resolve them.

/// The host name inside every sandbox.
pub(crate) const HOST_NAME: &str = "lambda";

/// The host names that resolve to the loopback address in a sandbox. They include the sandbox's own
/// name, because programs look it up. Extensions use the last three for their telemetry listeners.
const NAMES: [&str; 5] = [
    "localhost",
    HOST_NAME,
    "sandbox",
    "sandbox.localdomain",
    "sandbox.local",
];

/// Returns the lines that must be appended to `hosts`, the text of an `/etc/hosts` file, so that it
/// resolves all of the sandbox's names.
pub(crate) fn missing_lines(hosts: &str) -> String {
    let entries = hosts.lines().filter_map(|line| line.split('#').next());
    let known: Vec<&str> = entries
        .flat_map(|entry| entry.split_whitespace().skip(1))
        .collect();
    let is_missing = |name: &&str| !known.contains(name);
    let missing: Vec<&str> = NAMES.into_iter().filter(is_missing).collect();
    let mut lines = String::new();
    if missing.is_empty() {
        return lines;
    }
    if !hosts.is_empty() && !hosts.ends_with('\n') {
        lines.push('\n');
    }
    lines.push_str(&format!("127.0.0.1 {}\n", missing.join(" ")));
    if missing.contains(&"localhost") {
        lines.push_str("::1 localhost\n");
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_are_missing_are_added() {
        let all =
            "127.0.0.1 localhost lambda sandbox sandbox.localdomain sandbox.local\n::1 localhost\n";
        let others = "127.0.0.1 lambda sandbox sandbox.localdomain sandbox.local\n";
        for (hosts, expected) in [
            ("", all.to_owned()),
            ("# localhost", format!("\n{all}")),
            ("127.0.0.1\tlocalhost\n10.0.0.5 db\n", others.to_owned()),
        ] {
            let lines = missing_lines(hosts);
            assert_eq!(lines, expected);
            assert_eq!(missing_lines(&format!("{hosts}{lines}")), "");
        }
    }
}
