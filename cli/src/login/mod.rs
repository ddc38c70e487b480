//! `hearth login` and `hearth logout`: a person's sign-in at an OpenID Connect provider, and the
//! temporary credentials that AWS's tools get from it.
//!
//! - `provider`: the OAuth flows. `callback` receives the browser's redirect.
//! - `profile`: the stored settings and tokens.
//! - `sts`: the exchange of a token for credentials.

mod callback;
mod profile;
mod provider;
mod sts;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use hearth_core::names::ClusterUrl;
use hearth_node::NodeEnv;
use serde_json::json;

pub(crate) use self::profile::exists;
use self::profile::{LoginSettings, Profile, ProfileFile, Tokens};
use self::provider::IdentityProvider;
use self::sts::RoleCredentials;
use crate::aws_client::AwsClient;
use crate::connection::{GatewayConnection, Trust, is_loopback};
use crate::credentials::Credentials;
use crate::show;
use crate::target::TargetArgs;

const TIMEOUT: Duration = Duration::from_secs(20);
/// The remaining lifetime at which credentials are renewed. boto3 asks for new ones at each request
/// during the last 15 minutes, and rejects none that are still valid.
const RENEW_BEFORE_S: u64 = 600;
/// The remaining lifetime that an identity token needs to reach the gateway in time.
const TOKEN_MARGIN_S: u64 = 10;

pub(crate) const EXAMPLES: &str = "\
Examples:
  hearth login --endpoint https://hearth.example.com --issuer https://id.example.com \\
      --client-id hearth --role-arn arn:aws:iam::123456789012:role/developer
  aws --profile hearth lambda list-functions
  hearth login            signs in again, with the settings of the last time
  hearth login --device   signs in on a machine without a browser";

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ProfileArg {
    /// The name of this sign-in, and of its profile for AWS's tools.
    #[arg(long, default_value = "hearth", value_name = "NAME")]
    profile: String,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LoginArgs {
    #[command(flatten)]
    profile: ProfileArg,
    #[command(flatten)]
    settings: SettingsArgs,
    /// Show a code to enter on another device, for a machine without a browser.
    #[arg(long)]
    device: bool,
    /// Print the URL to visit, and do not open a browser.
    #[arg(long)]
    no_browser: bool,
    /// Do not add the profile to ~/.aws/config.
    #[arg(long)]
    no_aws_config: bool,
    /// Print credentials as JSON, for `credential_process`. They are renewed without a prompt.
    #[arg(long, conflicts_with_all = ["device", "issuer", "client_id", "role_arn"])]
    credential_process: bool,
}

/// The flags that are remembered for the next sign-in.
#[derive(Clone, Debug, clap::Args)]
struct SettingsArgs {
    /// URL of a gateway. [default: the URL of the last sign-in, then the same as for `hearth exec`]
    #[arg(long, value_name = "URL")]
    endpoint: Option<ClusterUrl>,
    /// URL of the OpenID Connect provider.
    #[arg(long, value_name = "URL")]
    issuer: Option<String>,
    /// The id of Hearth's client at the provider. If the client has a secret, put it into
    /// HEARTH_OIDC_CLIENT_SECRET.
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// The role to assume.
    #[arg(long, value_name = "ARN")]
    role_arn: Option<String>,
    /// The scopes to request. [default: openid, and those of email, profile and offline_access that
    /// the provider has]
    #[arg(long, value_name = "SCOPES")]
    scope: Option<String>,
    /// The port of the redirect URL http://127.0.0.1:PORT/callback. [default: any free port]
    #[arg(long)]
    port: Option<u16>,
    /// The lifetime of each set of credentials. [default: 3600]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(900..=43_200))]
    duration: Option<u32>,
    /// A PEM file with private CAs of the provider or the cluster.
    #[arg(long, value_name = "FILE", env = "AWS_CA_BUNDLE")]
    ca_bundle: Option<PathBuf>,
}

impl SettingsArgs {
    /// Returns the flags, completed with the settings of the last sign-in.
    async fn resolve(self, last: Option<LoginSettings>) -> anyhow::Result<LoginSettings> {
        let last = last.unwrap_or_default();
        let required = |flag: &str, given: Option<String>, last: &str| {
            let value = given.or_else(|| Some(last.to_owned()));
            value.filter(|value| !value.is_empty()).with_context(|| {
                format!("the first sign-in needs {flag}; `hearth login --help` has an example")
            })
        };
        let issuer = required("--issuer", self.issuer, &last.issuer)?;
        let client_id = required("--client-id", self.client_id, &last.client_id)?;
        let role_arn = required("--role-arn", self.role_arn, &last.role_arn)?;
        let is_same_client = issuer == last.issuer && client_id == last.client_id;
        let secret = crate::variable("HEARTH_OIDC_CLIENT_SECRET");
        let ca_bundle = self.ca_bundle.map(std::path::absolute).transpose()?;
        let ca_bundle = ca_bundle.or(last.ca_bundle);
        let mut url: ClusterUrl = match self.endpoint {
            Some(url) => url,
            None if !last.endpoint.is_empty() => last.endpoint.parse()?,
            None => {
                let found = TargetArgs::default().connect().await;
                let found = found.context("name the cluster with --endpoint")?;
                // Beyond loopback, AWS's tools need a name that the gateways' certificates have.
                let public = found.connection.info.names.url;
                let public = public.filter(|_| !is_loopback(&found.url.host));
                public.unwrap_or(found.url)
            }
        };
        // Tokens and credentials cross this connection. Each port of a gateway serves TLS.
        url.is_https |= !is_loopback(&url.host);
        let endpoint = url.to_string();
        Ok(LoginSettings {
            region: sts::region(&endpoint, ca_bundle.as_deref()).await?,
            endpoint,
            issuer,
            client_id,
            client_secret: secret.or_else(|| last.client_secret.filter(|_| is_same_client)),
            role_arn,
            scope: self.scope.or(last.scope),
            port: self.port.or(last.port),
            duration_s: self.duration.or(last.duration_s),
            ca_bundle,
        })
    }
}

fn now_s() -> u64 {
    NodeEnv::system().clock.unix_ms() / 1_000
}

/// Returns a client for a server. It follows no redirects, because they could leak a token.
fn http_client(url: &str, ca_bundle: Option<&Path>) -> anyhow::Result<reqwest::Client> {
    let mut client = reqwest::Client::builder()
        .timeout(TIMEOUT)
        .redirect(reqwest::redirect::Policy::none());
    if url.starts_with("http://") {
        client = client.no_proxy();
    }
    if let Some(file) = ca_bundle {
        let pem = std::fs::read(file).with_context(|| format!("reading {}", file.display()))?;
        client = client.tls_certs_merge(reqwest::Certificate::from_pem_bundle(&pem)?);
    }
    Ok(client.build()?)
}

/// Encodes the fields of a form.
fn form(fields: &[(&str, &str)]) -> anyhow::Result<String> {
    let url = reqwest::Url::parse_with_params("form:", fields)?;
    Ok(url.query().unwrap_or_default().to_owned())
}

pub(crate) async fn login(args: LoginArgs) -> anyhow::Result<()> {
    let name = &args.profile.profile;
    if args.credential_process {
        let credentials = current_credentials(name).await?;
        let output = json!({
            "Version": 1,
            "AccessKeyId": credentials.access_key_id,
            "SecretAccessKey": credentials.secret_access_key,
            "SessionToken": credentials.session_token,
            "Expiration": credentials.expiration,
        });
        return Ok(show(std::io::stdout(), &format!("{output}\n"))?);
    }
    // The file is not locked while the person signs in, so that other commands keep working.
    // Harmless: a sign-in replaces a damaged profile, and then asks for all flags.
    let last = ProfileFile::lock(name).await?.read().ok().flatten();
    let settings = args
        .settings
        .resolve(last.map(|last| last.settings))
        .await?;
    let provider = IdentityProvider::discover(&settings).await?;
    let tokens = if args.device {
        provider.device_flow().await?
    } else {
        provider.browser_flow(!args.no_browser).await?
    };
    let credentials = sts::assume_role(&settings, &tokens.id_token).await?;
    let mut text = format!("Signed in with the role {}.\n", settings.role_arn);
    if tokens.refresh_token.is_none() {
        let until = &credentials.expiration;
        text += &format!("The provider gave no refresh token, so this lasts until {until}.\n");
    }
    let profile = Profile {
        settings,
        tokens: Some(tokens),
        credentials: Some(credentials),
    };
    ProfileFile::lock(name).await?.write(&profile)?;
    text += &profile::configure_aws(name, &profile.settings, !args.no_aws_config)?;
    Ok(show(std::io::stdout(), &text)?)
}

/// Returns a client with the cluster and the current credentials of a profile.
pub(crate) async fn client(name: &str) -> anyhow::Result<AwsClient> {
    let session = current_credentials(name).await?;
    let profile = ProfileFile::lock(name).await?.read()?;
    let settings = profile.context("the profile was deleted")?.settings;
    let key = Credentials {
        access_key_id: session.access_key_id,
        secret_access_key: session.secret_access_key,
    };
    let trust = Trust::with_bundle(settings.ca_bundle.as_deref())?;
    let connection = GatewayConnection::open(&settings.endpoint, &trust).await?;
    Ok(AwsClient::new(connection, key, Some(session.session_token)))
}

/// Returns the stored credentials, or new ones if those expire soon.
async fn current_credentials(name: &str) -> anyhow::Result<RoleCredentials> {
    let advice = || format!("run `hearth login --profile {name}`");
    // The lock keeps two tools from using one refresh token, which providers treat as theft.
    let file = ProfileFile::lock(name).await?;
    let signed_in = file.read()?.filter(|profile| profile.tokens.is_some());
    let mut profile = signed_in.with_context(|| format!("not signed in: {}", advice()))?;
    let stored = profile.credentials.clone();
    let lasting = |seconds| {
        stored
            .clone()
            .filter(|one| one.expires_s() > now_s() + seconds)
    };
    if let Some(credentials) = lasting(RENEW_BEFORE_S) {
        return Ok(credentials);
    }
    renew(&file, &mut profile).await.or_else(|error| {
        lasting(TOKEN_MARGIN_S)
            .with_context(|| format!("the credentials were not renewed ({error:#}): {}", advice()))
    })
}

async fn renew(file: &ProfileFile, profile: &mut Profile) -> anyhow::Result<RoleCredentials> {
    let tokens = match profile.tokens.clone() {
        Some(Tokens {
            refresh_token: Some(refresh_token),
            ..
        }) => {
            let provider = IdentityProvider::discover(&profile.settings).await?;
            let tokens = provider.refresh(&refresh_token).await?;
            // The old refresh token may be invalid now, so the new one is stored at once.
            profile.tokens = Some(tokens.clone());
            file.write(profile)?;
            tokens
        }
        Some(tokens) => tokens,
        None => bail!("not signed in"),
    };
    let credentials = sts::assume_role(&profile.settings, &tokens.id_token).await?;
    profile.credentials = Some(credentials.clone());
    file.write(profile)?;
    Ok(credentials)
}

pub(crate) async fn logout(args: ProfileArg) -> anyhow::Result<()> {
    let file = ProfileFile::lock(&args.profile).await?;
    let Some(mut profile) = file.read()?.filter(|profile| profile.tokens.is_some()) else {
        return Ok(show(std::io::stdout(), "Not signed in.\n")?);
    };
    let refresh_token = profile
        .tokens
        .take()
        .and_then(|tokens| tokens.refresh_token);
    profile.credentials = None;
    file.write(&profile)?;
    if let Some(token) = refresh_token {
        let revoking = async {
            let provider = IdentityProvider::discover(&profile.settings).await?;
            provider.revoke(&token).await
        };
        if let Err(error) = revoking.await {
            eprintln!("hearth: the refresh token is deleted here, but not revoked: {error:#}");
        }
    }
    Ok(show(std::io::stdout(), "Signed out.\n")?)
}
