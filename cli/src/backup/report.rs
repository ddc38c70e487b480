//! Tells the operator what a backup has, and what it lacks.

use std::collections::BTreeMap;

use hearth_controller::backup::{Inventory, Manifest, MessageGroupInfo, StorageStatus};

/// The state that no backup has, with advice for each kind.
const NEVER_INCLUDED: [&str; 6] = [
    "keys: the backup cannot be restored without the master key (HEARTH_MASTER_KEY in /etc/hearth/secrets, \
     or master.key of `hearth up`). Keep it in another place",
    "external servers for S3, DynamoDB or other services: their buckets, tables, streams, queues, topics and container images need backups of their own",
    "the CA and the certificates of the nodes, and the options of the roles",
    "runtimes that were installed on one worker, and not with `hearth runtime install --cluster`",
    "running synchronous invocations and WebSocket connections",
    "logs, metrics and usage that workers had not uploaded yet",
];

/// Returns a summary of a backup in one line.
pub(crate) fn summary(manifest: &Manifest) -> String {
    format!(
        "backup of cluster {} as of index {}: {} functions, {} blobs, every digest is right",
        manifest.cluster_id,
        manifest.applied_index,
        manifest.functions,
        manifest.blobs()
    )
}

/// Whether a list is about a backup, or about its restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    Backup,
    Restore,
    /// A restore on a machine that has no storage role.
    RestoreWithoutStorage,
    /// A restore that keeps the data in the old cluster's database.
    RestoreWithDatabase,
}

/// Lists the state that a backup has, and the state that it lacks.
pub(crate) fn contents(manifest: &Manifest, report: Report) -> String {
    let bytes: u64 = manifest.members.iter().skip(1).map(|m| m.bytes).sum();
    let mut present = vec![
        format!("functions: {}", manifest.functions),
        format!(
            "blobs (code, layers, runtimes, logs, metrics, the bill): {}, {bytes} bytes",
            manifest.blobs()
        ),
    ];
    let mut absent = Vec::new();
    let storage = "buckets with their objects, tables and streams";
    let inventory = &manifest.inventory;
    present.extend(resources(inventory));
    present.push(messages(&inventory.message_groups));
    match &inventory.storage {
        _ if report == Report::RestoreWithDatabase => {
            absent.push(format!("{storage}: your database keeps its newer data"));
        }
        StorageStatus::Included { .. } if report == Report::RestoreWithoutStorage => {
            absent.push(format!(
                    "{storage}: run `hearth storage restore` with this backup on the machine with the storage role"
                ));
        }
        StorageStatus::Included { .. } => present.push(storage.to_owned()),
        StorageStatus::NotConfigured => absent.push(format!(
            "{storage}: the controllers know no storage node (`backup.storage_address`)"
        )),
        StorageStatus::Failed { reason } => absent.push(format!("{storage}: {reason}")),
    }
    if manifest.lost_segments > 0 {
        absent.push(format!(
            "segments of logs, metrics or usage that were missing or damaged in the cluster: {}",
            manifest.lost_segments
        ));
    }
    for object in &manifest.damaged_objects {
        absent.push(format!(
            "a part of {object}, which was damaged in the cluster"
        ));
    }
    absent.extend(NEVER_INCLUDED.map(str::to_owned));
    let headings = if report == Report::Backup {
        ["In the backup:", "Not in the backup:"]
    } else {
        present.push("timers: the gateways rebuild them from their resources".to_owned());
        ["Restored:", "Not restored:"]
    };
    let list =
        |(heading, lines): (&str, Vec<String>)| format!("{heading}\n  {}\n", lines.join("\n  "));
    headings
        .into_iter()
        .zip([present, absent])
        .map(list)
        .collect()
}

/// Returns one line for each service, such as `sqs: move 1, queue 2`.
fn resources(inventory: &Inventory) -> Vec<String> {
    let mut services: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (kind, count) in &inventory.documents {
        let (service, kind) = kind.split_once('/').unwrap_or((kind, "record"));
        let counts = services.entry(service).or_default();
        counts.push(format!("{kind} {count}"));
    }
    let line = |(service, counts): (&str, Vec<String>)| format!("{service}: {}", counts.join(", "));
    services.into_iter().map(line).collect()
}

fn messages(groups: &[MessageGroupInfo]) -> String {
    let sum = |count: fn(&MessageGroupInfo) -> u64| groups.iter().map(count).sum::<u64>();
    format!(
        "messages (queues, events, archives, Firehose buffers, timers): {} waiting, {} in flight, {} failed",
        sum(|group| group.waiting),
        sum(|group| group.in_flight),
        sum(|group| group.failed)
    )
}
