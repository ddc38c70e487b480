//! The size of the host's connection tracking table, for the flows of all functions together. The
//! limits for one sandbox are in [`super::rules`].

use std::{fs, io};

use hearth_core::limits::MEMORY_MIN_MIB;

use super::rules::{OTHER_FLOWS_MAX, TCP_FLOWS_MAX};

/// The sysctl file with the maximum number of entries in the conntrack table. 0 means no limit.
const TABLE_MAX: &str = "/proc/sys/net/netfilter/nf_conntrack_max";

/// The maximum number of entries to which the host's conntrack table is enlarged. An entry takes
/// about 320 bytes, and each flow has a second entry in the router's conntrack table. That is 1.3
/// GB if all are used.
const RAISED_MAX: u64 = 2_000_000;

/// Returns the number of conntrack entries needed if the host's memory is full of sandboxes, of any
/// worker, and each uses all its flows.
fn needed(memory_mib: u64) -> u64 {
    memory_mib / u64::from(MEMORY_MIN_MIB) * (TCP_FLOWS_MAX + OTHER_FLOWS_MAX)
}

/// Returns the new size of a conntrack table that has room for `entries`. The size is never
/// reduced.
fn enlarged(entries: u64, needed: u64) -> u64 {
    entries.max(needed.min(RAISED_MAX))
}

/// Enlarges the conntrack table to the size that a host with `memory_mib` needs, up to
/// [`RAISED_MAX`]. Logs a message if the table stays too small. Blocks.
pub(super) fn ensure_table_size(memory_mib: u64) {
    let needed = needed(memory_mib);
    match enlarge(needed) {
        Ok(entries) if entries >= needed => {}
        Ok(entries) => tracing::info!(
            entries,
            needed,
            "many sandboxes together can fill the host's table of connections (net.netfilter.nf_conntrack_max)"
        ),
        Err(error) => tracing::warn!(
            %error,
            needed,
            "functions may fill the host's table of connections: raise net.netfilter.nf_conntrack_max"
        ),
    }
}

/// Enlarges the conntrack table if necessary. Returns its resulting maximum number of entries.
fn enlarge(needed: u64) -> io::Result<u64> {
    let text = fs::read_to_string(TABLE_MAX)?;
    let before = match text.trim().parse::<u64>().map_err(io::Error::other)? {
        0 => u64::MAX,
        entries => entries,
    };
    let entries = enlarged(before, needed);
    if entries > before {
        fs::write(TABLE_MAX, entries.to_string())?;
        tracing::info!(before, entries, "net.netfilter.nf_conntrack_max was raised");
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_room_for_all_sandboxes_of_a_host_within_reason() {
        let usual = 262_144;
        for (memory_mib, before, after) in [
            (2_048, usual, usual),
            (8_192, usual, 64 * 10_240),
            (65_536, usual, RAISED_MAX),
            (65_536, 4_000_000, 4_000_000),
            // A memory size of 0 means that it could not be read from `/proc`. The conntrack table
            // then keeps its size.
            (0, usual, usual),
        ] {
            let entries = enlarged(before, needed(memory_mib));
            assert_eq!(entries, after, "{memory_mib} MB, {before} entries");
        }
    }
}
