//! Runs AWS's translator for SAM templates on this machine, in the version that a cluster runs. It is
//! that of an installed runtime, or else the same packages in the user's cache.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::future::BoxFuture;
use hearth_gateway::{LocalTranslator, TRANSLATOR_CODE};
use hearth_node::installer::Installer;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use crate::{layers, variable};

/// The runtime that has the translator, and the translator's directory in it.
const RUNTIME: &str = "python3.11";
const PACKAGES_DIR: &str = "var/hearth/serverless";
/// The packages of the runtime itself that the translator imports.
const SDK_PACKAGES: [&str; 7] = [
    "boto3",
    "botocore",
    "jmespath",
    "python-dateutil",
    "s3transfer",
    "six",
    "urllib3",
];
/// Calls the translator's handler with the event on standard input.
const MAIN: &str = "import json\njson.dump(handler(json.load(sys.stdin), None), sys.stdout)";
const TIMEOUT: Duration = Duration::from_secs(120);

/// The translator in a child process.
#[derive(Debug)]
pub(super) struct PythonTranslator {
    pub(super) runtimes_dir: PathBuf,
}

impl LocalTranslator for PythonTranslator {
    fn translate<'a>(&'a self, event: &'a Value) -> BoxFuture<'a, io::Result<Value>> {
        Box::pin(async move {
            let response = self.run(event).await;
            response.map_err(|error| io::Error::other(format!("{error:#}")))
        })
    }
}

impl PythonTranslator {
    async fn run(&self, event: &Value) -> anyhow::Result<Value> {
        let mut command = match runtime_python(&self.runtimes_dir.join(RUNTIME).join("root")) {
            Some(command) => command,
            None => {
                let advice = || {
                    format!(
                        "install it with `sudo hearth runtime install {RUNTIME}`, or let this command install it with python3-pip"
                    )
                };
                let mut command = Command::new("python3");
                command.env("PYTHONPATH", cached_packages().await.with_context(advice)?);
                command
            }
        };
        let mut child = command
            // `-S` hides the machine's own packages, and the directory those of the project.
            .args(["-S", "-c", &format!("{TRANSLATOR_CODE}\n{MAIN}")])
            .current_dir("/")
            .env("AWS_DEFAULT_REGION", "us-east-1")
            .env("AWS_CONFIG_FILE", "/dev/null")
            .env_remove("AWS_PROFILE")
            .env_remove("AWS_DEFAULT_PROFILE")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .context("starting Python")?;

        let mut input = child.stdin.take().context("opening Python's input")?;
        let write = async move { input.write_all(event.to_string().as_bytes()).await };
        let both = async { tokio::join!(write, child.wait_with_output()) };
        let (written, output) = tokio::time::timeout(TIMEOUT, both).await?;
        let output = output?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "{}",
            errors.lines().last().unwrap_or("Python failed")
        );
        written?;
        Ok(serde_json::from_slice(&output.stdout)?)
    }
}

/// Returns the interpreter of an installed runtime, with that runtime's own libraries. `None` if the
/// runtime is missing, has no translator, or this user cannot read it.
// Harmless: after an error in a path, the translator in the cache is used.
fn runtime_python(root: &Path) -> Option<Command> {
    let root = std::path::absolute(root).ok()?;
    if !root.join(PACKAGES_DIR).join("samtranslator").is_dir() {
        return None;
    }
    let triple = format!("{}-linux-gnu", std::env::consts::ARCH);
    let libraries = root.join("usr/lib").join(triple);
    let loaders =
        ["ld-linux-x86-64.so.2", "ld-linux-aarch64.so.1"].map(|name| libraries.join(name));
    let loader = loaders.into_iter().find(|loader| loader.is_file())?;
    let packages =
        std::env::join_paths([root.join(PACKAGES_DIR), root.join("var/runtime")]).ok()?;

    let mut command = Command::new(loader);
    command
        .arg("--library-path")
        .arg(libraries)
        .arg(root.join("usr/bin").join(RUNTIME))
        .env("PYTHONHOME", root.join("usr"))
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .env("PYTHONPATH", packages);
    Some(command)
}

/// Returns the directory of the translator's packages in the user's cache, and installs them first
/// if it is missing.
async fn cached_packages() -> anyhow::Result<PathBuf> {
    let recipe = hearth_worker::runtimes::recipe::find(RUNTIME)?;
    let mut pypi = recipe.pypi.context("the runtime has no packages")?;
    let mut requirements = pypi
        .apart
        .remove(PACKAGES_DIR)
        .context("the runtime has no translator")?;
    let is_needed = |line: &String| {
        line.split("==")
            .next()
            .is_some_and(|name| SDK_PACKAGES.contains(&name))
    };
    requirements.extend(pypi.requirements.into_iter().filter(is_needed));
    let requirements = requirements.join("\n");

    let home = || Some(Path::new(&variable("HOME")?).join(".cache"));
    let cache = variable("XDG_CACHE_HOME").map(PathBuf::from).or_else(home);
    let cache = std::path::absolute(cache.context("HOME is not set")?.join("hearth"))?;
    let digest = hex::encode(&Sha256::digest(&requirements)[..8]);
    let dir = cache.join(format!("sam-translator-{digest}"));
    if dir.is_dir() {
        return Ok(dir);
    }

    eprintln!(
        "Installing AWS's translator for SAM templates in {}",
        dir.display()
    );
    let installer = Installer::new().context("creating the installer's directory")?;
    let version = RUNTIME.trim_start_matches("python");
    let installed =
        layers::pip_install(&installer, &requirements, version, &["any".to_owned()]).await?;
    std::fs::create_dir_all(&cache).with_context(|| format!("creating {}", cache.display()))?;
    let copy = tempfile::tempdir_in(&cache)?;
    let copied = Command::new("cp")
        .arg("-RT")
        .arg(installed)
        .arg(copy.path())
        .kill_on_drop(true)
        .status();
    let copied = tokio::time::timeout(TIMEOUT, copied).await??;
    ensure!(
        copied.success(),
        "the packages cannot be copied to {}",
        cache.display()
    );
    match std::fs::rename(copy.path(), &dir) {
        // Harmless: another check has installed the same packages meanwhile.
        Err(_) if dir.is_dir() => {}
        renamed => renamed?,
    }
    Ok(dir)
}
