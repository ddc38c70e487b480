//! `hearth storage`: runs a storage node, takes a backup of one, restores one, or checks
//! external servers.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use hearth_aws_client::{Body, StorageNodeClient, StorageTcp};
use hearth_controller::backup::VerifyError;
use hearth_node::net::SharedNet;
use hearth_node::tls::NodeRole;
use hearth_node::{NodeEnv, blocking, config};
use hearth_storage::backup::{RestoreTarget, Summary};
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use crate::cli::{MembersArgs, RoleArgs};
use crate::trust::operator;
use crate::{backup, role, storage_check};

/// The longest wait for the node to take its snapshot.
const SNAPSHOT_LIMIT: Duration = Duration::from_hours(1);
/// The download fails if the node sends nothing for this long.
const SILENCE: Duration = Duration::from_secs(300);

#[derive(Clone, Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct StorageArgs {
    #[command(subcommand)]
    command: Option<StorageCommand>,
    #[command(flatten)]
    role: RoleArgs,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum StorageCommand {
    /// Write the buckets, tables and streams of a running storage node to a file.
    Backup(StorageBackupArgs),
    /// Restore a backup into a new data directory, or into an empty PostgreSQL database.
    Restore {
        /// File or s3:// URL of a backup of the cluster, or file of a backup of the storage.
        file: PathBuf,
        /// Data directory to create. It must be empty if it exists.
        #[arg(long, required_unless_present = "config", conflicts_with = "config")]
        data_dir: Option<PathBuf>,
        /// Configuration file of a storage node. The backup is restored where that node keeps its
        /// data.
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
    },
    /// Move the contents of objects from PostgreSQL to an S3 server, while the cluster serves.
    ///
    /// First name the server under `[objects]` on all storage nodes, and restart them. The nodes do the
    /// work, so you can interrupt this command, and run it again to see the progress.
    MoveObjects {
        /// Configuration file of a storage node.
        #[arg(long, value_name = "FILE", default_value = "/etc/hearth/storage.toml")]
        config: PathBuf,
    },
    /// Detach the cluster from its buckets, tables and streams, so that storage nodes accept an
    /// empty or different database. It deletes nothing.
    Reset(MembersArgs),
    /// Test external servers of S3, DynamoDB and Kinesis for the features that Hearth needs.
    Check(storage_check::CheckArgs),
}

#[derive(Clone, Debug, clap::Args)]
struct StorageBackupArgs {
    /// File for the backup (mode 0600). Objects are encrypted in it; tables and streams are not.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Address of the storage node. [default: the one that `hearth context show` lists]
    #[arg(long, value_name = "HOST:PORT")]
    address: Option<String>,
    #[command(flatten)]
    at: MembersArgs,
}

pub(crate) async fn run(args: StorageArgs) -> anyhow::Result<()> {
    match args.command {
        None => role::storage(args.role).await,
        Some(StorageCommand::Check(args)) => Box::pin(storage_check::run(args)).await,
        Some(StorageCommand::MoveObjects { config }) => Box::pin(move_objects(&config)).await,
        Some(StorageCommand::Reset(at)) => Box::pin(crate::store_id::reset(&at)).await,
        Some(StorageCommand::Backup(args)) => {
            let temporary = backup::temporary_path(&args.out)?;
            let downloading = Box::pin(download(&args, &temporary));
            let summary = backup::remove_unless_done(&temporary, downloading).await?;
            println!("{}: {}", args.out.display(), describe(summary));
            println!(
                "keep the master key (/etc/hearth/secrets) in another place: it is not in the file, and a restored node needs it"
            );
            Ok(())
        }
        Some(StorageCommand::Restore {
            file,
            data_dir,
            config,
        }) => {
            let target = match config {
                Some(path) => RestoreTarget::Node(Box::new(config::load(&path)?)),
                None => RestoreTarget::Directory(data_dir.context("--data-dir is needed")?),
            };
            let summary = Box::pin(restore(&file, target.clone())).await?;
            println!("{target}: {}", describe(summary));
            println!(
                "start the storage nodes on this data, with the master key of the backup's cluster"
            );
            Ok(())
        }
    }
}

async fn move_objects(file: &Path) -> anyhow::Result<()> {
    const REPORT_EVERY: std::time::Duration = std::time::Duration::from_secs(5);
    // Five minutes, which covers a failover and the grace time of deleted objects.
    const STALLS_MAX: u32 = 60;
    let (options, node_env) = (config::load(file)?, hearth_node::NodeEnv::system());
    let started = hearth_storage::ContentMove::start(&options, &node_env).await;
    let running = started.with_context(|| file.display().to_string())?;
    eprintln!("the storage nodes begin within 20 s, and continue if you stop this command");
    let (mut least, mut stalls) = (u64::MAX, 0);
    while let count @ 1.. = running.remaining_chunks().await? {
        eprintln!("{count} chunks of up to 1 MiB are still in the database");
        (least, stalls) = if count < least {
            (count, 0)
        } else {
            (least, stalls + 1)
        };
        ensure!(
            stalls < STALLS_MAX,
            "the move makes no progress: see the log of a storage node; the move continues when the cause is gone"
        );
        tokio::time::sleep(REPORT_EVERY).await;
    }
    println!("the contents of all objects are on the S3 server");
    Ok(())
}

async fn restore(file: &Path, target: RestoreTarget) -> anyhow::Result<Summary> {
    if !hearth_storage::backup::has_header(file) {
        match backup::VerifiedBackup::open(file).await {
            Ok(cluster) => {
                let restored = cluster.restore_storage_into(target).await?;
                return restored.context("this backup has no buckets, tables and streams");
            }
            // The storage's reader reports a file that is neither kind of backup.
            Err(error) if matches!(error.downcast_ref(), Some(VerifyError::NoBackup)) => {}
            Err(error) => return Err(error),
        }
    }
    let what = format!("restoring {} into {target}", file.display());
    // A damaged file is rejected before a database is changed.
    hearth_storage::backup::verify(file).with_context(|| what.clone())?;
    let input = std::io::BufReader::new(std::fs::File::open(file)?);
    let restored = hearth_storage::backup::restore(input, target, &NodeEnv::system()).await;
    restored.context(what)
}

pub(crate) fn describe(
    Summary {
        objects,
        bytes,
        damaged,
    }: Summary,
) -> String {
    let text = format!(
        "all tables and streams and {objects} objects, {bytes} bytes, the checksum is right"
    );
    match damaged {
        0 => text,
        _ => format!("{text}; {damaged} of these objects were already damaged in the cluster"),
    }
}

/// Downloads a backup to `temporary`, verifies that file, and renames it.
async fn download(args: &StorageBackupArgs, temporary: &Path) -> anyhow::Result<Summary> {
    let stored = args.at.context()?.map(|context| context.addresses());
    let stored = stored.transpose()?.and_then(|cluster| cluster.storage);
    let address = args.address.as_deref().or(stored.as_deref());
    let address = address.context("name the storage node with --address HOST:PORT")?;
    let tls = operator::tls(&args.at)?;
    let tcp: SharedNet = Arc::new(StorageTcp);
    let client = StorageNodeClient::new(tls.net(&tcp, NodeRole::Storage), address, String::new());
    let mut out = backup::create_private(temporary)?;
    let node = || format!("the storage node at {address}");
    let writing = || format!("writing {}", temporary.display());
    let request = http::Request::post("http://storage/").body(Body::default())?;
    let response = timeout(SNAPSHOT_LIMIT, client.send("backup", request)).await;
    let response = response.with_context(node)?;
    let mut response = response.map_err(|reason| anyhow!("{}: {reason}", node()))?;
    let status = response.status();
    ensure!(
        status.is_success(),
        "{address} is not a storage node: it responded with {status}"
    );
    let stopped = || format!("{} stopped sending the backup; see its log", node());
    while let Some(chunk) = timeout(SILENCE, response.chunk())
        .await
        .with_context(stopped)?
        .with_context(stopped)?
    {
        out.write_all(&chunk).await.with_context(writing)?;
    }
    backup::synced(&mut out).await.with_context(writing)?;
    let received = temporary.to_owned();
    let verified = blocking::run(move || hearth_storage::backup::verify(&received)).await?;
    let summary = verified.with_context(stopped)?;
    backup::rename_durably(temporary, &args.out)?;
    Ok(summary)
}
