//! The external extensions of a function: their discovery, their start and their output.
//! [`super::sandbox`] handles their calls.

use std::io;
use std::path::{Path, PathBuf};

use hearth_node::blocking;
use tracing::warn;

use super::sandbox::Sandbox;
use crate::rules::extensions::{EXTENSIONS_MAX, ExtensionFailure};
use crate::runtime_api::fault::FunctionFailure;
use crate::sandbox::driver::{ExtensionsSpec, StartedExtensions};

/// The directory of the extensions, below `/opt`.
const DIRECTORY: &str = "extensions";

/// The variables that extensions do not get: "Extensions can access the function's environment
/// variables, except for the following variables that are specific to the runtime process" (AWS
/// Lambda developer guide, Extensions API). `PWD` and `SHLVL` are the runtime's, too.
const RUNTIME_ONLY: [&str; 12] = [
    "AWS_EXECUTION_ENV",
    "AWS_LAMBDA_LOG_GROUP_NAME",
    "AWS_LAMBDA_LOG_STREAM_NAME",
    "AWS_XRAY_CONTEXT_MISSING",
    "AWS_XRAY_DAEMON_ADDRESS",
    "LAMBDA_RUNTIME_DIR",
    "LAMBDA_TASK_ROOT",
    "PWD",
    "SHLVL",
    "_AWS_XRAY_DAEMON_ADDRESS",
    "_AWS_XRAY_DAEMON_PORT",
    "_HANDLER",
];

/// Returns the names of the extensions in the layers, sorted.
pub(super) async fn find(layers: PathBuf) -> Vec<String> {
    let named = layers.clone();
    let listed = blocking::run(move || list(&layers)).await;
    match listed.map_err(io::Error::other).flatten() {
        Ok(names) => names,
        Err(error) => {
            warn!(layers = %named.display(), %error, "the extensions of a function cannot be listed");
            Vec::new()
        }
    }
}

/// Lists files and links. A link's target is valid inside the sandbox only, so links are not
/// followed.
fn list(layers: &Path) -> io::Result<Vec<String>> {
    let directory = layers.join(DIRECTORY);
    match directory.symlink_metadata() {
        Ok(meta) if meta.is_dir() => {}
        Ok(_) => return Ok(Vec::new()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    }
    let mut names = Vec::new();
    for entry in directory.read_dir()? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            continue;
        }
        // Harmless: A name that is not valid text cannot be registered.
        if let Ok(name) = entry.file_name().into_string() {
            names.push(name);
        }
        // Stop at one name above the limit, which is enough to detect that there are too many
        // extensions.
        if names.len() > EXTENSIONS_MAX {
            break;
        }
    }
    names.sort();
    Ok(names)
}

/// Returns the specification from which the sandbox driver starts the extensions.
pub(super) fn extensions_spec(
    names: &[String],
    env: &[(String, String)],
) -> Result<ExtensionsSpec, FunctionFailure> {
    if names.len() > EXTENSIONS_MAX {
        return Err(FunctionFailure::Extension {
            failure: ExtensionFailure::LaunchError,
            text: "ErrTooManyExtensions".to_owned(),
        });
    }
    if names.is_empty() {
        return Ok(ExtensionsSpec::default());
    }
    let is_shared = |(name, _): &&(String, String)| !RUNTIME_ONLY.contains(&name.as_str());
    Ok(ExtensionsSpec {
        programs: names
            .iter()
            .map(|name| format!("/opt/{DIRECTORY}/{name}"))
            .collect(),
        env: env.iter().filter(is_shared).cloned().collect(),
    })
}

/// Reads the extensions' output and events until the sandbox has exited. Returns immediately if
/// there are no extensions.
pub(super) async fn keep(sandbox: &Sandbox, started: Option<StartedExtensions>) {
    let Some(StartedExtensions { output, processes }) = started else {
        return;
    };
    let processes = sandbox.launched.processes.get_or_init(|| processes);
    let events = async {
        while let Some(event) = processes.next().await {
            sandbox.on_process(event);
        }
    };
    tokio::join!(sandbox.log.read_extensions(output), events);
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[tokio::test]
    async fn files_and_links_are_extensions_and_no_link_is_followed() {
        let layers = tempfile::tempdir().unwrap();
        let root = layers.path();
        assert!(find(root.to_owned()).await.is_empty(), "no directory");
        fs::create_dir_all(root.join("extensions/lib")).unwrap();
        fs::write(root.join("extensions/b"), "").unwrap();
        symlink("/nowhere", root.join("extensions/a")).unwrap();
        assert_eq!(find(root.to_owned()).await, ["a", "b"]);
        let linked = tempfile::tempdir().unwrap();
        symlink(root.join("extensions"), linked.path().join("extensions")).unwrap();
        assert!(find(linked.path().to_owned()).await.is_empty());
    }

    #[test]
    fn they_have_the_environment_without_what_is_the_runtimes() {
        let env = |name: &str| (name.to_owned(), "x".to_owned());
        let spec = extensions_spec(
            &["e".to_owned()],
            &[env("_HANDLER"), env("MINE"), env("LAMBDA_TASK_ROOT")],
        )
        .unwrap();
        assert_eq!(spec.programs, ["/opt/extensions/e"]);
        assert_eq!(spec.env, [env("MINE")]);
        assert_eq!(
            extensions_spec(&[], &[env("MINE")]),
            Ok(ExtensionsSpec::default())
        );
        let many: Vec<String> = (0..11).map(|n| n.to_string()).collect();
        assert_eq!(
            extensions_spec(&many, &[]).unwrap_err().error_type(),
            "Extension.LaunchError"
        );
    }
}
