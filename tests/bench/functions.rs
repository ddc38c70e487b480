//! The functions of the benchmark and their deployment.

use std::io::Write as _;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_tests::cluster::{ReadyFile, repository};
use hearth_tests::http::{Connection, signed};
use zip::write::SimpleFileOptions;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FunctionKind {
    /// The static Rust bootstrap of `examples/functions/rust-echo`.
    Rust,
    /// A two-line python handler.
    Python,
    /// A two-line Node.js handler.
    Node,
    /// A python handler that waits for [`LONG_SLEEP_S`], and responds with the id of its sandbox.
    LongSleeper,
}

/// The source of the python handler.
pub(crate) const PYTHON_SOURCE: &str = "def handler(event, context):\n    return event\n";

const NODE_SOURCE: &str = "export const handler = async (event) => event;\n";

/// How long the `LongSleeper` handler sleeps, in seconds. It must be long enough that all sandboxes
/// of a burst start before the first handler returns.
pub(crate) const LONG_SLEEP_S: u64 = 40;

impl FunctionKind {
    fn runtime(self) -> &'static str {
        match self {
            Self::Rust => "provided.al2023",
            Self::Node => "nodejs22.x",
            Self::Python | Self::LongSleeper => "python3.11",
        }
    }

    /// Returns the name and content of the only file in the function's package.
    pub(crate) fn file(self) -> anyhow::Result<(&'static str, Vec<u8>)> {
        let sleeper = format!(
            "import time, uuid\nOWN = str(uuid.uuid4())\ndef handler(event, context):\n    time.sleep({LONG_SLEEP_S})\n    return OWN\n"
        );
        Ok(match self {
            Self::Rust => (
                "bootstrap",
                std::fs::read(bootstrap())
                    .context("reading the bootstrap: run scripts/build-examples")?,
            ),
            Self::Python => ("app.py", PYTHON_SOURCE.as_bytes().to_vec()),
            Self::Node => ("app.mjs", NODE_SOURCE.as_bytes().to_vec()),
            Self::LongSleeper => ("app.py", sleeper.into_bytes()),
        })
    }

    fn package(self) -> anyhow::Result<Vec<u8>> {
        let mut archive = zip::ZipWriter::new(std::io::Cursor::new(Vec::new()));
        let (name, content) = self.file()?;
        archive
            .start_file(name, SimpleFileOptions::default().unix_permissions(0o755))
            .context("writing an archive")?;
        archive.write_all(&content).context("writing an archive")?;
        Ok(archive.finish().context("writing an archive")?.into_inner())
    }
}

/// Returns the path of the static Rust bootstrap.
pub(crate) fn bootstrap() -> std::path::PathBuf {
    repository().join("target/examples/bootstrap")
}

/// Returns the path that invokes a function.
pub(crate) fn invoke_path(name: &str) -> String {
    format!("/2015-03-31/functions/{name}/invocations")
}

/// Creates a function and waits until it is active.
pub(crate) async fn deploy(
    ready: &ReadyFile,
    name: &str,
    kind: FunctionKind,
    memory_mib: u32,
    env: &[(&str, &str)],
) -> anyhow::Result<()> {
    let variables: std::collections::BTreeMap<_, _> = env.iter().copied().collect();
    let document = serde_json::json!({
        "FunctionName": name, "Runtime": kind.runtime(), "Handler": "app.handler", "MemorySize": memory_mib, "Timeout": 90,
        "Environment": {"Variables": variables},
        "Role": "arn:aws:iam::000000000000:role/bench", "Code": {"ZipFile": STANDARD.encode(kind.package()?)},
    });
    let body = serde_json::to_vec(&document).context("encoding a document")?;
    let mut connection = Connection::open(&ready.endpoint).await?;
    let response = connection
        .send(&signed(ready, "POST", "/2015-03-31/functions", &body)?)
        .await?;
    ensure!(
        response.status == 201,
        "creating {name}: {}",
        String::from_utf8_lossy(&response.body)
    );
    let get = signed(
        ready,
        "GET",
        &format!("/2015-03-31/functions/{name}/configuration"),
        b"",
    )?;
    let begin = crate::now();
    loop {
        let document: serde_json::Value =
            serde_json::from_slice(&connection.send(&get).await?.body)
                .context("reading a document")?;
        if document["State"] == "Active" {
            return Ok(());
        }
        ensure!(
            document["State"] != "Failed" && begin.elapsed().as_secs() < 60,
            "{name} is not active: {document}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
