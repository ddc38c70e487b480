//! The name servers of sandboxes: the choice among the host's servers, and the text of
//! `/etc/resolv.conf`.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The files that list a host's name servers. With systemd-resolved the first lists only a stub on
/// loopback, and the second lists the real servers.
const FILES: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];

/// The maximum number of servers in the file. A stub resolver uses the first three.
const SERVERS_MAX: usize = 3;

/// Returns the IPv4 name servers of a `resolv.conf`. Loopback addresses are left out, because they
/// are valid only on the host itself.
fn servers(text: &str) -> Vec<Ipv4Addr> {
    text.lines()
        .filter_map(|line| line.trim().strip_prefix("nameserver"))
        .filter_map(|rest| rest.trim().parse::<Ipv4Addr>().ok())
        .filter(|server| !server.is_loopback() && !server.is_unspecified())
        .take(SERVERS_MAX)
        .collect()
}

/// Returns the host's name servers, except those on loopback. The list can be empty.
pub(super) fn host_servers() -> io::Result<Vec<Ipv4Addr>> {
    for file in FILES {
        let text = match fs::read_to_string(file) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(super::with_step(file)(error)),
        };
        let found = servers(&text);
        if !found.is_empty() {
            return Ok(found);
        }
    }
    Ok(Vec::new())
}

/// Returns the text of a sandbox's `/etc/resolv.conf`.
pub(super) fn text(dns: &[Ipv4Addr]) -> String {
    let mut text = String::new();
    for server in dns {
        text.push_str(&format!("nameserver {server}\n"));
    }
    text.push_str("options timeout:2 attempts:2\n");
    text
}

/// Writes the `resolv.conf` for some name servers into a directory, and returns its path. All
/// networks with these servers share the file.
pub(super) fn write(dir: &Path, dns: &[Ipv4Addr]) -> io::Result<PathBuf> {
    let name: String = dns.iter().map(|server| format!("{server}-")).collect();
    let (path, new) = (dir.join(format!("{name}resolv.conf")), dir.join("new"));
    if !path.exists() {
        fs::create_dir_all(dir)?;
        fs::write(&new, text(dns))?;
        fs::rename(&new, &path)?;
    }
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_on_loopback_are_the_hosts_own() {
        let file = "# a comment\nsearch example.org\nnameserver 127.0.0.53\nnameserver ::1\nnameserver  10.0.0.2 \nnameserver 10.0.0.3\n";
        let found = servers(file);
        assert_eq!(
            found,
            [Ipv4Addr::new(10, 0, 0, 2), Ipv4Addr::new(10, 0, 0, 3)]
        );
        assert_eq!(servers(&text(&found)), found);
        assert!(servers("nameserver nonsense\n").is_empty());
    }
}
