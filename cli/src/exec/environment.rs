//! The environment of a command under `hearth exec`: credentials, endpoint and trust stores.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use hearth_core::names::{AWS_DOMAINS, ClusterUrl, OtherServices};
use hearth_node::client_tls::trust_store::{
    BUNDLE_PATHS, JAVA_PASSWORD, JAVA_PATHS, java_store, pem_bundle,
};

use crate::target::Target;

/// The variables that name a complete bundle of CAs: for OpenSSL and Go, AWS's SDKs, Python's
/// requests, curl, and gRPC.
const BUNDLE_VARS: [&str; 5] = [
    "SSL_CERT_FILE",
    "AWS_CA_BUNDLE",
    "REQUESTS_CA_BUNDLE",
    "CURL_CA_BUNDLE",
    "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH",
];

/// Sets the command's variables, and writes the files that they name into `dir`.
pub(super) fn configure(command: &mut Command, target: &Target, dir: &Path) -> anyhow::Result<()> {
    if let Some(root) = target.root_credentials()? {
        command.env("AWS_ACCESS_KEY_ID", root.access_key_id);
        command.env("AWS_SECRET_ACCESS_KEY", root.secret_access_key);
        // These would bring in the credentials of a real AWS account.
        for name in [
            "AWS_SESSION_TOKEN",
            "AWS_SECURITY_TOKEN",
            "AWS_PROFILE",
            "AWS_DEFAULT_PROFILE",
        ] {
            command.env_remove(name);
        }
    }
    for name in ["AWS_REGION", "AWS_DEFAULT_REGION"] {
        command.env(name, &target.connection.info.region);
    }
    // The endpoint of a single service would take precedence.
    for (name, _) in
        env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("AWS_ENDPOINT_URL_"))
    {
        command.env_remove(name);
    }
    match sdk_endpoint(target) {
        Some(url) => command.env("AWS_ENDPOINT_URL", url.to_string()),
        None => command.env_remove("AWS_ENDPOINT_URL"),
    };
    // Live Tail puts `stream-` in front of the host, and Step Functions `sync-`. That gives a name
    // outside the endpoint's domain.
    for (name, label) in [("CLOUDWATCH_LOGS", "logs"), ("SFN", "states")] {
        let url = format!(
            "https://{label}.{}.amazonaws.com",
            target.connection.info.region
        );
        command.env(format!("AWS_ENDPOINT_URL_{name}"), url);
    }
    match &target.data_dir {
        Some(dir) => command.env("HEARTH_DATA_DIR", dir),
        None => command.env("HEARTH_ENDPOINT", target.url.to_string()),
    };
    // Queries over UDP work too, but older resolvers check the address that a response comes from.
    append(command, "RES_OPTIONS", " ", "use-vc ndots:1");
    // A proxy would resolve the names itself, and send the requests to AWS.
    let domain = target
        .connection
        .info
        .names
        .url
        .as_ref()
        .map(|url| url.host.as_str());
    let hosts = AWS_DOMAINS.into_iter().chain(["localhost"]).chain(domain);
    let hosts: Vec<String> = hosts.map(|host| format!("{host},.{host}")).collect();
    let bypassed = ["no_proxy", "NO_PROXY"]
        .into_iter()
        .find_map(crate::variable);
    if bypassed.as_deref() != Some("*") {
        let list: Vec<String> = bypassed.into_iter().chain(hosts).collect();
        let list = list.join(",") + ",127.0.0.1";
        command.env("no_proxy", &list).env("NO_PROXY", &list);
    }
    Ok(trust(command, &target.connection.info.ca, dir)?)
}

/// Returns the value of `AWS_ENDPOINT_URL`. Without one, SDKs use AWS's host names.
fn sdk_endpoint(target: &Target) -> Option<ClusterUrl> {
    let names = &target.connection.info.names;
    let local = target.url.host == "localhost" || target.url.host == "127.0.0.1";
    let url = match names.domain() {
        _ if names.other_services == OtherServices::Forward => return None,
        Some(url) => url.clone(),
        None if local => ClusterUrl {
            // Clients put labels in front of the host, such as a bucket or an account id.
            host: "localhost".to_owned(),
            ..target.url
        },
        None => return None,
    };
    // Every port of a gateway also serves TLS, which policies such as CDK's require.
    Some(ClusterUrl {
        is_https: true,
        ..url
    })
}

/// Adds the CA to the trust stores of all languages. Those that the user has configured keep their
/// CAs, for example those of a package mirror.
fn trust(command: &mut Command, ca: &str, dir: &Path) -> std::io::Result<()> {
    let configured = |name: &str| {
        let file = env::var_os(name).filter(|file| !file.is_empty())?;
        fs::read(file)
            .inspect_err(|error| eprintln!("warning: the file in {name} is ignored: {error}"))
            .ok()
    };
    // Harmless: these are the paths of several distributions, so most do not exist.
    let system = || BUNDLE_PATHS.iter().find_map(|path| fs::read(path).ok());
    let default = configured("SSL_CERT_FILE")
        .or_else(system)
        .unwrap_or_default();
    let bundles = BUNDLE_VARS.map(|name| (name, &default[..]));
    for (name, default) in bundles
        .into_iter()
        .chain([("NODE_EXTRA_CA_CERTS", &[][..])])
    {
        let file = dir.join(format!("{}.pem", name.to_ascii_lowercase()));
        fs::write(
            &file,
            pem_bundle(configured(name).as_deref().unwrap_or(default), ca),
        )?;
        command.env(name, file);
    }
    // certifi has no variable, so Python gets a module that it loads at its start.
    let modules = dir.join("python");
    fs::create_dir(&modules)?;
    fs::write(
        modules.join("sitecustomize.py"),
        include_str!("sitecustomize.py"),
    )?;
    let mut path = modules.into_os_string();
    if let Some(own) = env::var_os("PYTHONPATH").filter(|own| !own.is_empty()) {
        path.push(":");
        path.push(own);
    }
    command.env("PYTHONPATH", path);
    let options = crate::variable("JAVA_TOOL_OPTIONS").unwrap_or_default();
    let own = options
        .rsplit(' ')
        .find_map(|one| one.strip_prefix("-Djavax.net.ssl.trustStore="));
    let home = env::var_os("JAVA_HOME").map(|home| Path::new(&home).join("lib/security/cacerts"));
    let stores = own
        .map(PathBuf::from)
        .into_iter()
        .chain(home)
        .chain(JAVA_PATHS.map(PathBuf::from));
    // Harmless: these are candidates, and without one the store is built from the PEM bundle.
    let mut stores = stores.filter_map(|path| java_store(&fs::read(path).ok()?, ca.as_bytes()));
    let store = stores
        .next()
        .or_else(|| java_store(&[], &pem_bundle(&default, ca)));
    let file = dir.join("cacerts");
    fs::write(&file, store.unwrap_or_default())?;
    let options = format!(
        "-Djavax.net.ssl.trustStore={} -Djavax.net.ssl.trustStorePassword={JAVA_PASSWORD}",
        file.display()
    );
    append(command, "JAVA_TOOL_OPTIONS", " ", &options);
    Ok(())
}

fn append(command: &mut Command, name: &str, separator: &str, value: &str) {
    let before = crate::variable(name);
    command.env(
        name,
        before.map_or_else(String::new, |before| before + separator) + value,
    );
}
