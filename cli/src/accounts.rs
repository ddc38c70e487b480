//! `hearth accounts`: creates, lists, suspends and deletes accounts, through a gateway.

use std::fmt::Write as _;
use std::io::{self, IsTerminal as _};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use hearth_core::isolation::MinimumSandbox;
use hearth_node::config::{HumanSize, UnitError};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::aws_client::{AwsClient, json_body};
use crate::connection::Trust;
use crate::show;

const POLL_EVERY: Duration = Duration::from_millis(500);
/// The number of polls after which `delete` stops waiting: ten minutes.
const POLLS_MAX: u32 = 1_200;
/// The number of polls in a row with a failed attempt after which `delete` stops waiting.
const FAILED_POLLS_MAX: u32 = 60;
/// The largest value of a quota.
const QUOTA_MAX: i64 = 1_000_000;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct AccountsArgs {
    #[command(subcommand)]
    command: AccountsCommand,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
    /// Address or URL of a gateway or a load balancer. [default: AWS_ENDPOINT_URL, then the cluster
    /// of `hearth context show`, then 127.0.0.1:9100]
    #[arg(long, global = true, value_name = "HOST:PORT")]
    gateway: Option<String>,
}

#[derive(Clone, Debug, Serialize, clap::Args)]
#[serde(rename_all = "PascalCase")]
struct Quotas {
    /// Maximum number of concurrent executions. With 0, the controllers' option
    /// `accounts.concurrency` applies.
    #[arg(long, value_parser = clap::value_parser!(u32).range(0..=QUOTA_MAX))]
    #[serde(skip_serializing_if = "Option::is_none")]
    concurrency: Option<u32>,
    /// Maximum API requests per second at each gateway. Further requests wait, or are throttled.
    /// With 0, the default, there is no limit.
    #[arg(long, value_parser = clap::value_parser!(u32).range(0..=QUOTA_MAX))]
    #[serde(skip_serializing_if = "Option::is_none")]
    request_rate: Option<u32>,
    /// The weakest sandbox in which the account's functions run: native or gvisor. The controllers'
    /// option `accounts.sandbox` applies if it is stronger.
    #[arg(long)]
    #[serde(skip_serializing_if = "Option::is_none")]
    sandbox: Option<MinimumSandbox>,
    /// Whether the account's functions run only on workers whose label `reserved-for` has the
    /// account's id.
    #[arg(long)]
    #[serde(skip_serializing_if = "Option::is_none")]
    reserved_workers: Option<bool>,
    /// Maximum size of the buckets, tables and streams, such as 50GiB. With 0, the default, the
    /// account gets a fair share of the disk.
    #[arg(long = "storage", value_name = "SIZE", value_parser = parse_size)]
    #[serde(skip_serializing_if = "Option::is_none")]
    storage_bytes: Option<u64>,
}

fn parse_size(text: &str) -> Result<u64, UnitError> {
    match text {
        "0" => Ok(0),
        _ => text.parse::<HumanSize>().map(|size| size.0),
    }
}

impl Quotas {
    fn has_any(&self) -> bool {
        self.concurrency.or(self.request_rate).is_some()
            || self.storage_bytes.is_some()
            || self.sandbox.is_some()
            || self.reserved_workers.is_some()
    }
}

#[derive(Clone, Debug, clap::Subcommand)]
enum AccountsCommand {
    /// Create an account, and print the credentials of its root user. They are shown only once.
    Create {
        /// A name that no other account has.
        name: String,
        /// Email address of the account's owner. Hearth sends no mail.
        #[arg(long)]
        email: Option<String>,
        #[command(flatten)]
        quotas: Quotas,
    },
    /// List all accounts.
    List,
    /// Change the quotas or the isolation of an account.
    Update {
        /// Name or id of the account.
        account: String,
        #[command(flatten)]
        quotas: Quotas,
    },
    /// Disable the keys, sessions, triggers and URLs of an account. Its data is kept.
    Suspend {
        /// Name or id of the account.
        account: String,
    },
    /// Make a suspended or closed account work again.
    Resume {
        /// Name or id of the account.
        account: String,
    },
    /// Print new credentials for the root user of an account. The previous ones stop working.
    RotateKey {
        /// Name or id of the account.
        account: String,
    },
    /// Delete an account with all its functions, messages, logs, buckets, tables and streams.
    ///
    /// This cannot be undone. The account's past usage stays on the bill.
    Delete {
        /// Name or id of the account.
        account: String,
        /// The account's name, as confirmation. On a terminal, you are prompted for it if you leave
        /// it out.
        #[arg(long, value_name = "NAME")]
        confirm: Option<String>,
    },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Account {
    id: String,
    name: String,
    email: String,
    state: String,
    sandbox: String,
    reserved_workers: bool,
    concurrency: Option<u32>,
    request_rate: Option<u32>,
    storage_bytes: Option<u64>,
    storage_used_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deletion_error: Option<String>,
}

/// Returns the storage that an account uses, rounded up, and its quota.
fn storage_column(used: Option<u64>, quota: Option<u64>) -> String {
    let used = used.map(|bytes| match bytes.div_ceil(1 << 10) {
        kib @ ..10_240 => format!("{kib}KiB"),
        kib => format!("{}MiB", kib.div_ceil(1 << 10)),
    });
    let quota = quota.map_or_else(
        || "fair share".to_owned(),
        |bytes| HumanSize(bytes).to_string(),
    );
    format!("{} of {quota}", used.as_deref().unwrap_or("?"))
}

struct AccountsClient(AwsClient);

impl AccountsClient {
    async fn call(&self, operation: &str, input: Value) -> anyhow::Result<Value> {
        let (service, prefix) = match operation {
            "CreateAccount" => ("organizations", "AWSOrganizationsV20161128"),
            _ => ("hearth", "Hearth"),
        };
        let target = format!("{prefix}.{operation}");
        let headers = [
            ("content-type", "application/x-amz-json-1.1"),
            ("x-amz-target", &target),
        ];
        let (status, body) = self.0.post(service, &headers, input.to_string()).await?;
        let output = json_body(status, &body)?;
        let message = output["Message"]
            .as_str()
            .or_else(|| output["message"].as_str());
        ensure!(
            status.is_success(),
            "{}",
            message.unwrap_or(status.as_str())
        );
        Ok(output)
    }

    async fn list(&self) -> anyhow::Result<Vec<Account>> {
        let mut output = self.call("ListAccounts", json!({})).await?;
        Ok(serde_json::from_value(output["Accounts"].take())?)
    }

    async fn find(&self, text: &str) -> anyhow::Result<Account> {
        let mut all = self.list().await?.into_iter();
        let found = all.find(|one| one.id == text || one.name == text);
        found.with_context(|| format!("no account {text}: `hearth accounts list` shows all"))
    }

    /// Changes an account, and returns it.
    async fn update(&self, account: &str, mut input: Value) -> anyhow::Result<Account> {
        let id = self.find(account).await?.id;
        input["AccountId"] = id.as_str().into();
        self.call("UpdateAccount", input).await?;
        self.find(&id).await
    }

    /// Creates an account, and returns its id.
    async fn create(&self, name: &str, email: Option<String>) -> anyhow::Result<String> {
        let taken = self.list().await?.iter().any(|one| one.name == name);
        ensure!(!taken, "an account with the name {name} exists already");
        let email =
            email.unwrap_or_else(|| format!("{}@accounts.invalid", self.0.node_env.random.uuid()));
        let output = self
            .call(
                "CreateAccount",
                json!({ "AccountName": name, "Email": email }),
            )
            .await?;
        let status = &output["CreateAccountStatus"];
        match (
            status["AccountId"].as_str(),
            status["FailureReason"].as_str(),
        ) {
            (Some(id), _) => Ok(id.to_owned()),
            (None, reason) => bail!(
                "the account was not created: {}",
                reason.unwrap_or_default()
            ),
        }
    }

    /// Creates a root key, and returns the text that shows it.
    async fn root_key(&self, account: &str, as_json: bool) -> anyhow::Result<String> {
        let Account { id, name, .. } = self.find(account).await?;
        let mut key = self
            .call("CreateRootKey", json!({ "AccountId": id }))
            .await?;
        if as_json {
            (key["Id"], key["Name"]) = (id.into(), name.into());
            return Ok(format!("{key:#}\n"));
        }
        let [key_id, secret] = ["AccessKeyId", "SecretAccessKey"]
            .map(|member| key[member].as_str().unwrap_or_default());
        Ok(format!(
            "# The root credentials of the account {name} ({id}). They are shown only once.\n\
             export AWS_ACCESS_KEY_ID={key_id}\nexport AWS_SECRET_ACCESS_KEY={secret}\n"
        ))
    }

    async fn delete(&self, account: &str, confirm: Option<String>) -> anyhow::Result<Account> {
        let account = self.find(account).await?;
        let (id, name) = (&account.id, &account.name);
        let confirm = match confirm {
            Some(confirm) => confirm,
            None if io::stdin().is_terminal() => {
                let prompt =
                    format!("This deletes all data of {name} ({id}). Type the account's name: ");
                show(io::stderr(), &prompt)?;
                io::stdin().lines().next().transpose()?.unwrap_or_default()
            }
            None => {
                bail!("this deletes all data of the account {id}: confirm with --confirm {name}")
            }
        };
        self.call(
            "DeleteAccount",
            json!({ "AccountId": id, "AccountName": confirm }),
        )
        .await?;
        show(
            io::stderr(),
            &format!("Deleting the data of {name}. This continues if you interrupt the command.\n"),
        )?;
        let mut failed_polls = 0;
        for _ in 0..POLLS_MAX {
            tokio::time::sleep(POLL_EVERY).await;
            let Some(left) = self.list().await?.into_iter().find(|one| one.id == *id) else {
                let state = "DELETED".to_owned();
                return Ok(Account {
                    state,
                    deletion_error: None,
                    ..account
                });
            };
            failed_polls = if left.deletion_error.is_some() {
                failed_polls + 1
            } else {
                0
            };
            if let Some(error) = left
                .deletion_error
                .filter(|_| failed_polls > FAILED_POLLS_MAX)
            {
                bail!("the cluster keeps trying to delete the account, but fails: {error}");
            }
        }
        bail!(
            "the deletion continues: `hearth accounts list` shows the account until it is complete"
        )
    }
}

fn table(accounts: &[Account]) -> String {
    let width = accounts
        .iter()
        .map(|one| one.name.len())
        .fold(4, usize::max);
    let mut text = format!(
        "{:12}  {:width$}  {:9}  SANDBOX  WORKERS   CONCURRENCY  REQUEST RATE  STORAGE\n",
        "ID", "NAME", "STATE"
    );
    for Account {
        id,
        name,
        state,
        sandbox,
        reserved_workers,
        concurrency,
        request_rate,
        storage_bytes,
        storage_used_bytes,
        deletion_error,
        ..
    } in accounts
    {
        let quota = concurrency.map_or_else(|| "default".to_owned(), |quota| quota.to_string());
        let rate = request_rate.map_or_else(|| "unlimited".to_owned(), |rate| format!("{rate}/s"));
        let storage = storage_column(*storage_used_bytes, *storage_bytes);
        let workers = if *reserved_workers { "reserved" } else { "any" };
        let _ = writeln!(
            text,
            "{id}  {name:width$}  {state:9}  {sandbox:7}  {workers:8}  {quota:11}  {rate:12}  {storage}"
        );
        if let Some(error) = deletion_error {
            let _ = writeln!(text, "  not deleted yet: {error}");
        }
    }
    text
}

pub(crate) async fn run(args: AccountsArgs) -> anyhow::Result<()> {
    let client = AccountsClient(AwsClient::as_root(args.gateway, &Trust::configured()?).await?);
    let accounts = match args.command {
        AccountsCommand::Create {
            name,
            email,
            quotas,
        } => {
            let id = client.create(&name, email).await?;
            if quotas.has_any() {
                client.update(&id, json!(quotas)).await?;
            }
            return Ok(show(io::stdout(), &client.root_key(&id, args.json).await?)?);
        }
        AccountsCommand::RotateKey { account } => {
            return Ok(show(
                io::stdout(),
                &client.root_key(&account, args.json).await?,
            )?);
        }
        AccountsCommand::List => client.list().await?,
        AccountsCommand::Update { account, quotas } => {
            ensure!(
                quotas.has_any(),
                "give a setting to change: --help lists them"
            );
            vec![client.update(&account, json!(quotas)).await?]
        }
        AccountsCommand::Suspend { account } => vec![
            client
                .update(&account, json!({ "Suspended": true }))
                .await?,
        ],
        AccountsCommand::Resume { account } => vec![
            client
                .update(&account, json!({ "Suspended": false }))
                .await?,
        ],
        AccountsCommand::Delete { account, confirm } => {
            vec![client.delete(&account, confirm).await?]
        }
    };
    let text = if args.json {
        serde_json::to_string_pretty(&accounts)? + "\n"
    } else {
        table(&accounts)
    };
    Ok(show(io::stdout(), &text)?)
}
