//! `hearth backup` and `hearth restore`: writes and reads the backup file, and reports the
//! progress. The controller crate defines the layout of the file.

pub(crate) mod report;
mod resource;
mod unpack;

use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hearth_controller::backup::{self, BackupSource, Manifest, NewCluster, RestoreSummary};
use hearth_node::NodeEnv;
use hearth_node::clock::SharedClock;
use hearth_node::data_dir::{RestoreMarker, write_atomic, write_format};
use hearth_node::grpc::with_deadline;
use hearth_proto::internal::v1 as pb;
use pb::backup_part::Part;
use pb::backups_client::BackupsClient;
use pb::cluster_admin_client::ClusterAdminClient;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _};
use tokio::signal::unix::{SignalKind, signal};
use tonic::{Code, Streaming};

use self::report::{Report, contents, summary};
pub(crate) use self::unpack::VerifiedBackup;
use crate::cli::{BackupArgs, BackupCommand, MembersArgs, RestoreArgs};
use crate::{members, up};

/// The backup fails if the controller sends no data for this long. The timeout is generous because
/// the controller may have to fetch a blob from another controller first.
const SILENCE: Duration = Duration::from_secs(90);
/// The longest wait for the snapshots, which include that of the storage.
const SNAPSHOT_LIMIT: Duration = Duration::from_mins(65);
/// The pause between two requests while another backup runs, and their number: about an hour.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const RETRIES_MAX: u32 = 3_600;
/// The timeout of the request that asks a controller which member is the Raft leader.
const REQUEST_DEADLINE: Duration = Duration::from_secs(3);
/// The time between two lines of progress.
const LOG_INTERVAL_MS: u64 = 2_000;
/// The id of a restored cluster's only controller.
const FIRST_CONTROLLER: u64 = 1;

pub(crate) async fn run(args: BackupArgs) -> anyhow::Result<()> {
    let clock = NodeEnv::system().clock;
    if let Some(BackupCommand::Verify { file }) = &args.command {
        if hearth_storage::backup::has_header(file) {
            let verified = hearth_storage::backup::verify(file);
            let summary = verified.with_context(|| file.display().to_string())?;
            println!("{}", crate::storage::describe(summary));
            return Ok(());
        }
        return print_verified(file).await;
    }
    let (file, scheduled) = match args.command {
        Some(BackupCommand::Export { backup, file }) => (file, Some(backup)),
        _ => (args.file.context("the file to write is missing")?, None),
    };
    if BackupSource::is_url(&file) {
        bail!(
            "name a file: the controllers write to a bucket if `[backup.s3]` is in their options"
        );
    }
    let temporary = temporary_path(&file)?;
    let writing = async {
        match &scheduled {
            Some(location) => export(location, &temporary, &clock).await?,
            None => receive(&args.at, &temporary, &clock).await?,
        }
        verify_and_rename(&temporary, &file, &clock).await
    };
    let manifest = remove_unless_done(&temporary, Box::pin(writing)).await?;
    print_contents(&BackupSource::File(file), &manifest)
}

async fn print_verified(location: &Path) -> anyhow::Result<()> {
    let backup = VerifiedBackup::open(location).await?;
    print_contents(&backup.source, &backup.manifest)
}

/// Lists the contents of a backup. Fails if it lacks the storage, so that scripts notice.
fn print_contents(source: &BackupSource, manifest: &Manifest) -> anyhow::Result<()> {
    let list = contents(manifest, Report::Backup);
    crate::show(
        std::io::stdout(),
        &format!("{source}: {}\n{list}", summary(manifest)),
    )?;
    match manifest.storage_failure() {
        Some(reason) => {
            bail!("{source} can be restored, but lacks the buckets, tables and streams: {reason}")
        }
        None => Ok(()),
    }
}

/// Runs a download, and deletes its temporary file if it fails or a signal terminates the process.
pub(crate) async fn remove_unless_done<T>(
    temporary: &Path,
    download: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let mut signals = termination_signals()?;
    let outcome = tokio::select! {
        outcome = download => Ok(outcome),
        Some(signal) = signals.next() => Err(signal),
    };
    if !matches!(outcome, Ok(Ok(_))) {
        // Harmless: the file may not exist yet, and the download's own failure is reported.
        let _ = std::fs::remove_file(temporary);
    }
    // Exit with 128 plus the signal's number, as shells report a process that a signal terminated.
    outcome.unwrap_or_else(|signal| std::process::exit(128 + signal))
}

/// Returns a future for each signal that terminates this process. The future resolves to the
/// signal's number. Signals that were already ignored when the process started, as with `nohup`,
/// are left out.
fn termination_signals() -> anyhow::Result<FuturesUnordered<impl Future<Output = i32>>> {
    let status = crate::read_optional(Path::new("/proc/self/status"))?.unwrap_or_default();
    let signals = FuturesUnordered::new();
    for kind in [
        SignalKind::interrupt(),
        SignalKind::terminate(),
        SignalKind::hangup(),
    ] {
        let number = kind.as_raw_value();
        if is_ignored(&status, number) {
            continue;
        }
        let mut received = signal(kind).context("listening for signals")?;
        signals.push(async move {
            received.recv().await;
            number
        });
    }
    Ok(signals)
}

/// Whether a process ignores `signal`. `status` is the content of the process's `/proc/PID/status`.
fn is_ignored(status: &str, signal: i32) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| (mask >> (signal - 1)) & 1 == 1)
}

/// Returns the temporary path to which the backup is written until it is complete.
pub(crate) fn temporary_path(file: &Path) -> anyhow::Result<PathBuf> {
    // Reject a directory now. Otherwise the whole backup would be written next to it, perhaps on a
    // controller's own disk, and only the final rename would fail.
    if file.is_dir() {
        bail!(
            "{} is a directory: name the file to create in it",
            file.display()
        );
    }
    // The final rename would replace a device or a link.
    if std::fs::symlink_metadata(file).is_ok_and(|found| !found.is_file()) {
        bail!("{} is not a regular file", file.display());
    }
    let name = file
        .file_name()
        .with_context(|| format!("{} is not a file name", file.display()))?;
    let mut temporary = name.to_owned();
    temporary.push(format!(".{}.tmp", std::process::id()));
    Ok(file.with_file_name(temporary))
}

/// Writes the archive of a scheduled backup to the temporary file.
async fn export(location: &Path, temporary: &Path, clock: &SharedClock) -> anyhow::Result<()> {
    let source = BackupSource::resolve(location).await;
    let source = source.with_context(|| location.display().to_string())?;
    let (length, mut input) = source.open().await.with_context(|| source.to_string())?;
    let (mut out, mut done) = (create_private(temporary)?, 0);
    let mut progress = Progress::new(clock, "copied").into_fn();
    let writing = || format!("writing {}", temporary.display());
    loop {
        let piece = input.fill_buf().await.with_context(|| source.to_string())?;
        if piece.is_empty() {
            return synced(&mut out).await.with_context(writing);
        }
        out.write_all(piece).await.with_context(writing)?;
        let bytes = piece.len();
        input.consume(bytes);
        done += bytes as u64;
        progress(done, length);
    }
}

/// Verifies the temporary file, and then gives it its final name.
async fn verify_and_rename(
    temporary: &Path,
    file: &Path,
    clock: &SharedClock,
) -> anyhow::Result<Manifest> {
    let mut progress = Progress::new(clock, "checked").into_fn();
    let verified = backup::verify(&BackupSource::File(temporary.to_owned()), &mut progress).await;
    let manifest = verified.context("the backup that was received is not valid")?;
    rename_durably(temporary, file)?;
    Ok(manifest)
}

/// Gives a complete backup its final name.
pub(crate) fn rename_durably(temporary: &Path, file: &Path) -> anyhow::Result<()> {
    std::fs::rename(temporary, file).with_context(|| format!("writing {}", file.display()))?;
    hearth_node::data_dir::sync_parent(file)
        .with_context(|| format!("syncing the directory of {}", file.display()))
}

/// Creates a file that only its owner can read.
pub(crate) fn create_private(path: &Path) -> anyhow::Result<tokio::fs::File> {
    let opened = std::fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path);
    let opened = opened.with_context(|| format!("making {}", path.display()))?;
    Ok(tokio::fs::File::from_std(opened))
}

/// Starts a backup on the leader. Waits while another one runs, such as a scheduled backup.
async fn begin(at: &MembersArgs) -> anyhow::Result<(String, Streaming<pb::BackupPart>)> {
    let (addr, channel) = leader(at).await?;
    let (mut client, mut retries) = (BackupsClient::new(channel), 0);
    loop {
        match with_deadline(client.take(pb::TakeBackupRequest {}), SNAPSHOT_LIMIT).await {
            Ok(reply) => return Ok((addr, reply.into_inner())),
            Err(status) if status.code() == Code::ResourceExhausted && retries < RETRIES_MAX => {
                if retries == 0 {
                    eprintln!("waiting until another backup is complete");
                }
                retries += 1;
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            Err(status) => bail!("controller {addr} responded: {}", status.message()),
        }
    }
}

async fn receive(at: &MembersArgs, temporary: &Path, clock: &SharedClock) -> anyhow::Result<()> {
    let (addr, mut parts) = begin(at).await?;
    let mut out = create_private(temporary)?;
    let mut done = 0;
    let mut progress = Progress::new(clock, "received").into_fn();
    loop {
        let part = match with_deadline(parts.message(), SILENCE).await {
            Ok(None) => break,
            Ok(Some(message)) => message.part,
            Err(status) => bail!(
                "controller {addr} stopped sending the backup: {}",
                status.message()
            ),
        };
        match part {
            Some(Part::Head(_)) => {}
            Some(Part::Data(data)) => {
                done += data.len() as u64;
                out.write_all(&data)
                    .await
                    .with_context(|| format!("writing {}", temporary.display()))?;
                // The size is not known in advance.
                progress(done, 0);
            }
            None => bail!(
                "controller {addr} runs a later release: use the hearth executable of that release"
            ),
        }
    }
    synced(&mut out)
        .await
        .with_context(|| format!("writing {}", temporary.display()))
}

/// Waits until all data is on the disk. `flush` is called first, because only it reports a failure
/// of the last write.
pub(crate) async fn synced(out: &mut tokio::fs::File) -> std::io::Result<()> {
    out.flush().await?;
    out.sync_all().await
}

/// Returns the address of the Raft leader and a channel to it. A backup prefers the leader because
/// it has applied the most log records, and because only the leader can prevent the deletion of
/// blobs in a shared blob store.
async fn leader(at: &MembersArgs) -> anyhow::Result<(String, members::Channel)> {
    let (addr, channel) = members::find(at).await?;
    let mut client = ClusterAdminClient::new(channel.clone());
    let request = with_deadline(client.members(pb::MembersRequest {}), REQUEST_DEADLINE).await;
    let reply = match request {
        Ok(reply) => reply.into_inner(),
        Err(status) => bail!("controller {addr} responded: {}", status.message()),
    };
    let leader = reply.members.into_iter().find(|m| m.id == reply.leader_id);
    match leader {
        Some(leader) if leader.addr != addr => {
            let at = MembersArgs {
                controller: Some(leader.addr),
                ..at.clone()
            };
            // Harmless: if the leader is unreachable from here, the controller that responded is used.
            // Any controller can serve the backup, unless the blob store is shared.
            Ok(members::find(&at).await.unwrap_or((addr, channel)))
        }
        Some(_) | None => Ok((addr, channel)),
    }
}

pub(crate) async fn restore(args: RestoreArgs) -> anyhow::Result<()> {
    let node_env = NodeEnv::system();
    if args.resource.target.is_some() {
        return Box::pin(resource::restore(&args.file, args.resource)).await;
    }
    if let Some(config) = &args.config {
        return unpack::restore_configured(&args.file, config, args.dry_run).await;
    }
    if args.dry_run {
        return print_verified(&args.file).await;
    }
    if let Some(addr) = &args.addr {
        check_addr(addr)?;
    }
    let data_dir = args.data_dir.clone().context("--data-dir is needed")?;
    let data_dir = std::path::absolute(data_dir).context("finding the data dir")?;
    if data_dir.exists() && std::fs::read_dir(&data_dir)?.next().is_some() {
        bail!(
            "{} is not empty: restore creates a new data directory",
            data_dir.display()
        );
    }
    let listen: SocketAddr = ([127, 0, 0, 1], 9100).into();
    let mut cluster = up::plan_restored(listen, args.account_id.clone(), &node_env)?;
    let controller = up::addresses(&cluster, up::Role::Controller).next();
    let addr = match (&args.addr, controller) {
        (Some(addr), _) => addr.clone(),
        (None, Some(addr)) => addr.to_string(),
        (None, None) => bail!("a cluster has a controller"),
    };
    let new = NewCluster {
        data_dir: data_dir.join(format!("controller-{FIRST_CONTROLLER}")),
        cluster_id: (!args.same_cluster).then(|| cluster.cluster_id.clone()),
        node_id: FIRST_CONTROLLER,
        addr,
    };
    let backup = VerifiedBackup::open(&args.file).await?;
    let root = backup.manifest.root_account();
    if let Some(root) = root.filter(|root| args.account_id.as_ref().is_some_and(|id| id != root)) {
        bail!("the management account of the backup is {root}: leave out --account-id");
    }
    let existed = data_dir.exists();
    let marker = RestoreMarker::create(&data_dir)?;
    let outcome = restore_nodes(&backup, &data_dir, &new, args.addr.is_none()).await;
    if outcome.is_err()
        && let Err(error) = undo_restore(&data_dir, &marker, existed)
    {
        eprintln!(
            "warning: delete {} before you restore again: {error:#}",
            data_dir.display()
        );
    }
    let restored = outcome?;
    cluster.cluster_id.clone_from(&restored.cluster_id);
    cluster.region.clone_from(&restored.manifest.region);
    let account = args.account_id.as_deref().or(root).map(str::to_owned);
    if let Some(account) = account {
        cluster.account_id = account;
    }
    // Only `hearth up` needs cluster.json. With `--addr`, the restored controller is run by `hearth
    // controller` instead, so the file is not written.
    if args.addr.is_none() {
        write_format(&data_dir)?;
        if args.inspect {
            write_atomic(&data_dir.join(up::INSPECTION_FILE), b"", 0o600)?;
        }
        let bytes = serde_json::to_vec_pretty(&cluster).context("encoding cluster.json")?;
        write_atomic(&data_dir.join("cluster.json"), &bytes, 0o644)
            .context("writing cluster.json")?;
    }
    marker.remove()?;
    print!("{}", advice(&args, &data_dir, &new, &restored));
    Ok(())
}

/// Creates the directories of the storage and of the controller in `data_dir`. `is_embedded` selects
/// the layout of `hearth up` for the storage.
async fn restore_nodes(
    backup: &VerifiedBackup,
    data_dir: &Path,
    new: &NewCluster,
    is_embedded: bool,
) -> anyhow::Result<RestoreSummary> {
    let storage_dir = data_dir.join(hearth_storage::embedded::DIR);
    if backup.restore_storage(&storage_dir).await?.is_some() && is_embedded {
        hearth_storage::backup::move_to_embedded(&storage_dir)?;
    }
    backup.restore_controller(new).await
}

/// Deletes what a failed restore has written into a directory that was empty. The marker stays
/// unless the nodes' data is gone, so that no node starts with a part of it.
fn undo_restore(dir: &Path, marker: &RestoreMarker, existed: bool) -> anyhow::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            std::fs::remove_dir_all(entry.path())?;
        }
    }
    marker.remove()?;
    if !existed {
        std::fs::remove_dir(dir)?;
    }
    Ok(())
}

/// Rejects a controller address that other machines cannot connect to. The address is stored in the
/// cluster's metadata. Controllers that join later use only the stored address, even if this
/// controller's options name another one by then.
fn check_addr(addr: &str) -> anyhow::Result<()> {
    let is_host = |host: &str| host.starts_with('[') || !(host.is_empty() || host.contains(':'));
    let is_port = |port: &str| port.parse::<u16>().is_ok_and(|port| port > 0);
    let is_whole = addr
        .rsplit_once(':')
        .is_some_and(|(host, port)| is_host(host) && is_port(port));
    let parsed: Result<SocketAddr, _> = addr.parse();
    if !is_whole || parsed.is_ok_and(|addr| addr.ip().is_unspecified()) {
        bail!(
            "--addr {addr}: give HOST:PORT at which other controllers will reach the restored one, such as 10.0.0.1:7400"
        );
    }
    Ok(())
}

/// Returns the instructions that the operator sees after a restore. With `--addr` the controller is
/// started from its own configuration file, and otherwise by `hearth up`.
fn advice(
    args: &RestoreArgs,
    data_dir: &Path,
    new: &NewCluster,
    restored: &RestoreSummary,
) -> String {
    let dir = data_dir.display();
    let (manifest, list) = (
        &restored.manifest,
        contents(&restored.manifest, Report::Restore),
    );
    let mut text = format!("{}\n{list}\nrestored into {dir}\n", summary(manifest));
    if args.addr.is_none() {
        text.push_str(&format!(
            "copy master.key of the old cluster to {dir}: the backup is decrypted with it\n\
             then start it with:  hearth up --data-dir {dir}\n"
        ));
        text.push_str(if args.inspect {
            "it starts for inspection, and runs no timers, triggers, workflows or deliveries\n"
        } else {
            "it then runs its timers, triggers, workflows and deliveries; to only look at it, add --inspect\n"
        });
    } else {
        let id = &restored.cluster_id;
        let ca = if args.same_cluster {
            format!(
                "copy ca.pem and ca.key of the old cluster to {dir}/ca, then create a certificate:\n"
            )
        } else {
            format!(
                "create a CA and a certificate:\n  hearth ca init --dir {dir}/ca --cluster-id {id}\n"
            )
        };
        text.push_str(&format!(
            "{ca}  hearth ca issue --ca {dir}/ca --cluster-id {id} --role controller --id {} --out {}/tls\n\
             start it with `hearth controller --config controller.toml`, and this as controller.toml:\n\n{}\n",
            new.node_id,
            new.data_dir.display(),
            controller_toml(data_dir, new, id, &restored.manifest.region)
        ));
        text.push_str(
            "set HEARTH_MASTER_KEY to the old cluster's master key: it decrypts the backup\n",
        );
        if manifest.storage_scope().is_some() {
            text.push_str(&format!(
                "the data directory of the storage node is {dir}/storage\n"
            ));
        }
    }
    if args.same_cluster {
        text.push_str(
            "it has the id of the old cluster, so never start the old controllers again; restart workers and gateways\n",
        );
    }
    text
}

/// Returns the configuration file of the restored controller.
fn controller_toml(data_dir: &Path, new: &NewCluster, cluster_id: &str, region: &str) -> String {
    let (id, addr, dir) = (new.node_id, &new.addr, data_dir.display());
    format!(
        "node_id = {id}\ncluster_id = \"{cluster_id}\"\nlisten = \"{addr}\"\nadvertise = \"{addr}\"\ndata_dir = \"{}\"\n\
         region = \"{region}\"\n\n[peers]\n{id} = \"{addr}\"\n\n\
         [tls]\nmode = \"on\"\nca = \"{dir}/ca/ca.pem\"\nca_key = \"{dir}/ca/ca.key\"\n",
        new.data_dir.display()
    )
}

/// A reporter that writes the progress of a long operation to standard error.
struct Progress {
    clock: SharedClock,
    what: &'static str,
    reported_ms: u64,
}

impl Progress {
    fn new(clock: &SharedClock, what: &'static str) -> Self {
        Self {
            clock: clock.clone(),
            what,
            reported_ms: clock.monotonic_ms(),
        }
    }

    fn into_fn(mut self) -> impl FnMut(u64, u64) + Send {
        move |done, total| {
            let now = self.clock.monotonic_ms();
            if now.saturating_sub(self.reported_ms) >= LOG_INTERVAL_MS {
                self.reported_ms = now;
                let mib = |bytes: u64| bytes / (1024 * 1024);
                let (what, done, total) = (self.what, mib(done), mib(total));
                // Harmless: the terminal may have been closed, and the work must continue.
                let _ = match total {
                    0 => writeln!(std::io::stderr(), "{what} {done} MiB"),
                    _ => writeln!(std::io::stderr(), "{what} {done} of {total} MiB"),
                };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signal_is_ignored_if_its_bit_is_set() {
        let status =
            "SigBlk:\t0000000000000007\nSigIgn:\t0000000000001001\nSigCgt:\t0000000000000006\n";
        let ignored = |signal| is_ignored(status, signal);
        assert_eq!([1, 2, 13, 15].map(ignored), [true, false, true, false]);
        assert!(!is_ignored("", 1));
    }

    #[test]
    fn a_directory_is_no_file_for_a_backup() {
        let dir = tempfile::tempdir().unwrap();
        let rejected = temporary_path(dir.path()).unwrap_err().to_string();
        assert!(rejected.contains("is a directory"), "{rejected}");
        let temporary = temporary_path(&dir.path().join("b.tar")).unwrap();
        assert_eq!(temporary.parent(), Some(dir.path()));
    }

    #[tokio::test]
    async fn a_disk_that_is_full_at_the_last_write_is_reported() {
        let full = std::fs::OpenOptions::new().write(true).open("/dev/full");
        let mut out = tokio::fs::File::from_std(full.unwrap());
        out.write_all(b"the end").await.unwrap();
        let error = synced(&mut out).await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
    }

    #[test]
    fn unusable_addresses_and_accounts_are_rejected_before_a_restore() {
        for good in ["10.0.0.1:7400", "[fd00::1]:7400", "c-0.c.svc:7400"] {
            check_addr(good).unwrap();
        }
        for bad in [
            "10.0.0.1",
            "10.0.0.1:0",
            ":7400",
            "fd00::1",
            "0.0.0.0:7400",
            "[::]:7400",
        ] {
            let rejected = check_addr(bad).unwrap_err().to_string();
            assert!(rejected.contains("HOST:PORT"), "{rejected}");
        }
        let listen = SocketAddr::from(([127, 0, 0, 1], 9100));
        let account = Some("12".to_owned());
        let rejected = up::plan_restored(listen, account, &NodeEnv::system());
        assert!(rejected.unwrap_err().to_string().contains("12 digits"));
    }

    #[test]
    fn the_file_of_a_restored_controller_is_one_that_starts() {
        let new = NewCluster {
            data_dir: "/restored/controller-1".into(),
            cluster_id: None,
            node_id: 1,
            addr: "10.0.0.1:7400".to_owned(),
        };
        let text = controller_toml(Path::new("/restored"), &new, "prod", "eu-west-1");
        let options: hearth_controller::Options = toml::from_str(&text).unwrap();
        options.validate().unwrap();
        assert_eq!(options.listen, new.addr);
        assert_eq!(options.peers.get(&1), Some(&new.addr));
        assert_eq!(options.data_dir, new.data_dir);
        assert_eq!(options.tls.ca_key, Path::new("/restored/ca/ca.key"));
    }
}
