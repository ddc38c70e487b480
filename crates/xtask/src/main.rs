//! Developer commands, run as `cargo xtask <command>`. No build of Hearth needs them, as their
//! output is committed.

mod models;

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

#[derive(Debug, Parser)]
#[command(name = "xtask", about = "Developer commands of Hearth")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Regenerate the models of all services from the installed botocore, and print what changed.
    ///
    /// To move to a newer botocore, change its version in tests/requirements.txt, run scripts/setup
    /// and then this command.
    Models {
        #[command(flatten)]
        botocore: BotocoreArgs,
        /// Write nothing. Fail if a committed file differs.
        #[arg(long)]
        check: bool,
    },
    /// Add operations to the model of a service: `cargo xtask operations sqs CreateQueue ...`.
    ///
    /// The service's name is that of its client in boto3, and of its folder in services/.
    Operations {
        #[command(flatten)]
        botocore: BotocoreArgs,
        service: String,
        #[arg(required = true)]
        operations: Vec<String>,
    },
}

#[derive(Debug, Args)]
struct BotocoreArgs {
    /// Directory of the `botocore` package. The default is $HEARTH_BOTOCORE, then the package that
    /// the python3 of .venv or of PATH imports.
    #[arg(long = "botocore", value_name = "PATH")]
    path: Option<PathBuf>,
}

fn main() -> anyhow::Result<()> {
    match Arguments::parse().command {
        Command::Models { botocore, check } => models::write_all(botocore.path, check),
        Command::Operations {
            botocore,
            service,
            operations,
        } => models::add(botocore.path, &service, operations),
    }
}
