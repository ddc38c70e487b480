//! The location and the version of the botocore package. This module reads files, and runs python3
//! only to ask for the path.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail};

const PYTHON_QUERY: &str = "import botocore, os; print(os.path.dirname(botocore.__file__))";

/// Returns the package's directory: the argument, $HEARTH_BOTOCORE, or the package that python3
/// imports.
pub(crate) fn find(argument: Option<PathBuf>, root: &Path) -> anyhow::Result<PathBuf> {
    if let Some(path) = argument.or_else(|| std::env::var_os("HEARTH_BOTOCORE").map(PathBuf::from))
    {
        return Ok(path);
    }
    let interpreters = [root.join(".venv/bin/python3"), PathBuf::from("python3")];
    for python in interpreters {
        let Ok(output) = Command::new(&python).args(["-c", PYTHON_QUERY]).output() else {
            continue;
        };
        if output.status.success() {
            let path = String::from_utf8(output.stdout).context("python's output")?;
            return Ok(PathBuf::from(path.trim()));
        }
    }
    bail!("no botocore found: pass --botocore, set HEARTH_BOTOCORE, or pip install botocore")
}

/// Returns the `__version__` of the package.
pub(crate) fn version(package: &Path) -> anyhow::Result<String> {
    let file = package.join("__init__.py");
    let text = fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))?;
    text.lines()
        .find_map(|line| line.strip_prefix("__version__ = "))
        .map(|value| value.trim_matches(['\'', '"']).to_owned())
        .with_context(|| format!("no __version__ in {}", file.display()))
}

/// Returns the version in `tests/requirements.txt`, the one place where the version is written.
pub(crate) fn pinned(root: &Path) -> anyhow::Result<String> {
    let file = root.join("tests/requirements.txt");
    let text = fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))?;
    text.lines()
        .find_map(|line| line.strip_prefix("botocore=="))
        .map(str::to_owned)
        .with_context(|| format!("no botocore in {}", file.display()))
}

/// Returns the path of the model file for the newest API version of a service.
pub(crate) fn model(package: &Path, service: &str) -> anyhow::Result<PathBuf> {
    let folder = package.join("data").join(service);
    let versions =
        fs::read_dir(&folder).with_context(|| format!("botocore has no service {service}"))?;
    let versions = versions.filter_map(|version| Some(version.ok()?.path()));
    let models = versions.map(|version| version.join("service-2.json.gz"));
    let newest = models.filter(|model| model.exists()).max();
    newest.with_context(|| format!("no model in {}", folder.display()))
}
