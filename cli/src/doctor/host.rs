//! The checks of what restricts programs on this machine: AppArmor, SELinux and firewalls.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use anyhow::{Context as _, ensure};
use tokio::process::Command;

use super::Report;
use crate::read_optional;

const APPARMOR_SYSCTL: &str = "/proc/sys/kernel/apparmor_restrict_unprivileged_userns";
const SELINUX_MODE: &str = "/sys/fs/selinux/enforce";

/// `has_worker` says whether this machine runs functions, or may do so. `vrrp_peers` are the other
/// machines that can hold the floating address, if this one can.
pub(super) async fn check(
    report: &mut Report,
    has_worker: bool,
    vrrp_peers: &[IpAddr],
) -> anyhow::Result<()> {
    let is_on = |path: &str| {
        let text = read_optional(Path::new(path))?;
        anyhow::Ok(text.is_some_and(|text| text.trim() == "1"))
    };
    if has_worker && is_on(APPARMOR_SYSCTL)? {
        report.warn(
            "apparmor",
            "it restricts the user namespaces of unprivileged programs. The worker is root, but gVisor's sandboxes may not start",
            "if `journalctl -k` shows apparmor=\"DENIED\", set the sysctl kernel.apparmor_restrict_unprivileged_userns=0",
        );
    }
    if is_on(SELINUX_MODE)? {
        report.warn(
            "selinux",
            "it is enforcing, and Hearth has no policy of its own",
            "if nodes or functions fail, `ausearch -m avc -ts recent` shows the denials, and `audit2allow` makes a policy of them",
        );
    }
    match ruleset().await {
        Ok(ruleset) => check_firewall(report, &ruleset, has_worker, vrrp_peers),
        Err(error) => {
            let fix = "install the package nftables";
            report.warn("firewall", format!("not checked: {error:#}"), fix);
        }
    }
    Ok(())
}

/// Returns the host's rules, which include those of ufw, firewalld, Docker and `iptables-nft`.
async fn ruleset() -> anyhow::Result<String> {
    let mut command = Command::new("nft");
    command.args(["--terse", "list", "ruleset"]);
    command.env("PATH", "/usr/local/sbin:/usr/sbin:/usr/bin:/sbin");
    let output = command.output().await.context("running nft")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "nft failed: {}", errors.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Warns of each IPv4 table that rejects packets by default, and has no rule about Hearth's.
fn check_firewall(report: &mut Report, ruleset: &str, has_worker: bool, vrrp_peers: &[IpAddr]) {
    for table in format!("\n{ruleset}").split("\ntable ").skip(1) {
        let mut words = table.split_whitespace();
        let (Some("ip" | "inet"), Some(name)) = (words.next(), words.next()) else {
            continue;
        };
        // firewalld's chains accept by policy, and end with a rule that rejects.
        let is_firewalld = name == "firewalld";
        let rejects = |hook: &str| {
            let is_closed = |line: &str| line.contains(hook) && line.contains("policy drop");
            !name.starts_with("hearth") && (is_firewalld || table.lines().any(is_closed))
        };
        let (inputs, forwarding) = if is_firewalld {
            (
                "firewall-cmd --permanent --add-port={7400,7500,7600,7700-7703,9100,9190}/tcp && firewall-cmd --reload",
                "firewall-cmd --permanent --zone=trusted --add-interface=hearth+ && firewall-cmd --reload",
            )
        } else if table.contains("chain ufw-") {
            (
                "ufw allow 7400,7500,7600,7700:7703,9100,9190/tcp",
                "ufw route allow in on hearth+",
            )
        } else {
            (
                "accept the TCP ports 7400, 7500, 7600, 7700 to 7703, 9100 and 9190",
                "accept forwarded packets from and to the interfaces hearth* (docs/operate/network.md)",
            )
        };
        if rejects("hook input") && !table.contains("7400") {
            let text = format!("the table {name} may keep other machines and clients away");
            report.warn("firewall", text, inputs);
        }
        let blocked: Vec<_> = vrrp_peers
            .iter()
            .filter(|peer| !accepts_vrrp(table, **peer))
            .collect();
        if rejects("hook input") && !blocked.is_empty() {
            let text =
                format!("the table {name} rejects VRRP, so the floating address moves needlessly");
            report.warn("firewall", text, vrrp_advice(table, is_firewalld, &blocked));
        }
        if has_worker && rejects("hook forward") && !table.contains("\"hearth") {
            let text = format!("the table {name} keeps functions from reaching other machines");
            report.warn("firewall", text, forwarding);
        }
    }
    report.otherwise_ok(
        "firewall",
        "no table of nftables rejects Hearth's packets by default",
    );
}

/// Whether a table has a rule that accepts VRRP, or all packets, from a machine.
fn accepts_vrrp(table: &str, peer: IpAddr) -> bool {
    table.lines().any(|rule| {
        let words: Vec<&str> = rule
            .split([' ', '\t', ','])
            .filter(|word| !word.is_empty())
            .collect();
        let after = |name: &str| {
            words
                .iter()
                .skip_while(|word| **word != name)
                .nth(1)
                .copied()
        };
        let names_vrrp =
            |name| after(name).is_some_and(|protocol| ["vrrp", "112"].contains(&protocol));
        let is_for_vrrp = names_vrrp("protocol") || names_vrrp("l4proto");
        let is_for_all = ["protocol", "l4proto", "dport", "icmp"]
            .iter()
            .all(|word| !words.contains(word));
        let is_from_peer = words.iter().any(|word| covers(word, peer));
        words.contains(&"accept")
            && if words.contains(&"saddr") {
                is_from_peer && (is_for_vrrp || is_for_all)
            } else {
                is_for_vrrp
            }
    })
}

/// Whether a word is an IPv4 address or range that has `peer`.
fn covers(word: &str, peer: IpAddr) -> bool {
    let (address, length) = word.split_once('/').unwrap_or((word, "32"));
    match (address.parse::<Ipv4Addr>(), length.parse::<u32>(), peer) {
        (Ok(address), Ok(length), IpAddr::V4(peer)) => {
            (address.to_bits() ^ peer.to_bits()).leading_zeros() >= length
        }
        _ => false,
    }
}

fn vrrp_advice(table: &str, is_firewalld: bool, peers: &[&IpAddr]) -> String {
    if is_firewalld {
        return "firewall-cmd --permanent --add-protocol=vrrp && firewall-cmd --reload".to_owned();
    }
    if !table.contains("chain ufw-") {
        return "accept VRRP (IP protocol 112) from the other machines with a controller"
            .to_owned();
    }
    // Older versions of ufw cannot name the protocol.
    let commands = peers.iter().map(|peer| format!("ufw allow from {peer}"));
    commands.collect::<Vec<_>>().join(" && ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_firewall_needs_a_rule_for_vrrp_from_each_peer() {
        let peers = ["10.0.0.2", "10.0.0.3"].map(|text| text.parse().unwrap());
        let both = "ufw allow from 10.0.0.2 && ufw allow from 10.0.0.3";
        for (rule, expected) in [
            ("", both),
            ("ip saddr 10.0.0.0/24 tcp dport 22 counter accept", both),
            ("ip protocol vrrp drop", both),
            (
                "ip saddr 10.0.0.2 counter packets 112 bytes 0 accept",
                "ufw allow from 10.0.0.3",
            ),
            ("ip saddr 10.0.0.0/24 counter packets 0 bytes 0 accept", ""),
            (
                "ip saddr { 10.0.0.2, 10.0.0.3 } meta l4proto 112 accept",
                "",
            ),
            ("ip protocol vrrp accept", ""),
        ] {
            let ruleset = format!(
                "table ip filter {{\n\ttype filter hook input priority filter; policy drop;\n\tchain ufw-user-input {{\n\ttcp dport 7400 accept\n\t{rule}\n}}}}"
            );
            let mut report = Report::default();
            check_firewall(&mut report, &ruleset, false, &peers);
            assert_eq!(report.findings[0].fix, expected, "{rule}");
        }
    }

    #[test]
    fn closed_firewalls_get_the_command_of_their_tool() {
        let table = |name: &str, hook: &str, policy: &str, more: &str| {
            format!(
                "table {name} {{\n\tchain base {{\n\t\ttype filter hook {hook} priority filter; policy {policy};\n\t}}\n\t{more}\n}}\n"
            )
        };
        let allowed = "iifname \"hearth*\" accept";
        for (ruleset, expected) in [
            (String::new(), &[""][..]),
            (table("ip filter", "forward", "accept", ""), &[""]),
            (table("ip6 filter", "forward", "drop", ""), &[""]),
            (table("ip hearth", "forward", "drop", ""), &[""]),
            (table("ip filter", "forward", "drop", allowed), &[""]),
            (
                table("ip filter", "forward", "drop", ""),
                &["accept forwarded"],
            ),
            (
                table("ip filter", "input", "drop", "chain ufw-user-input {}"),
                &["ufw allow"],
            ),
            (
                table("inet filter", "input", "drop", "tcp dport 7400 accept"),
                &[""],
            ),
            (
                table("inet firewalld", "input", "accept", ""),
                &["firewall-cmd"; 2],
            ),
        ] {
            let mut report = Report::default();
            check_firewall(&mut report, &ruleset, true, &[]);
            assert_eq!(report.findings.len(), expected.len(), "{ruleset}");
            for (finding, start) in report.findings.iter().zip(expected) {
                assert_eq!(finding.fix.is_empty(), start.is_empty(), "{ruleset}");
                assert!(finding.fix.starts_with(start), "{ruleset}");
            }
        }
    }
}
