//! The command line and the environment of a web function's server (ADR 85).

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_core::function::FunctionConfig;
use hearth_core::ids::VersionKey;
use hearth_core::web::{COMMAND, ENTRY_POINT, ServerSettings};

use super::environment::SandboxOrigin;

/// The module that runs before a Node.js server. It is a URL in `NODE_OPTIONS`, so every pack supports it.
const CONSOLE_MODULE: &str = include_str!("web-console.mjs");

/// Returns the settings of a version's server, or `None` if it is not a web function's.
pub(crate) fn settings(
    key: &VersionKey,
    config: &FunctionConfig,
) -> Result<Option<ServerSettings>, String> {
    let read = |_| ServerSettings::from_variables(&config.environment.clone().unwrap_or_default());
    key.function.web_function().map(read).transpose()
}

/// Returns the command line, or `None` if it is the usual one of the pack or the image.
pub(crate) fn argv(config: &FunctionConfig) -> Option<Vec<String>> {
    let variable = |name| config.environment.as_ref()?.get(name).map(String::as_str);
    if let Some(command) = variable(COMMAND) {
        return Some(["/bin/sh", "-c", command].map(str::to_owned).into());
    }
    let entry = variable(ENTRY_POINT).unwrap_or("index.js");
    let is_node = config.effective_runtime()?.starts_with("nodejs");
    is_node.then(|| {
        ["/var/lang/bin/node", "--", entry]
            .map(str::to_owned)
            .into()
    })
}

/// Changes a function's environment to that of a server.
pub(super) fn adapt_environment(
    env: &mut BTreeMap<String, String>,
    key: &VersionKey,
    settings: &ServerSettings,
    origin: SandboxOrigin<'_>,
) {
    // Programs that see these variables act as runtime clients.
    env.remove("AWS_LAMBDA_RUNTIME_API");
    env.remove("_HANDLER");
    let name = key.function.web_function().unwrap_or_default();
    env.insert("AWS_LAMBDA_FUNCTION_NAME".into(), name.into());
    let endpoint = format!("0.0.0.0:{}", settings.port);
    env.insert("AWS_LAMBDA_HTTP_ENDPOINT".into(), endpoint);
    // Otherwise Python's output would reach the log only when a buffer is full.
    let unbuffered = env.entry("PYTHONUNBUFFERED".into());
    unbuffered.or_insert_with(|| "1".into());

    let SandboxOrigin::Pack(manifest) = origin else {
        return;
    };
    let task = manifest.code_target.display();
    let programs = format!("{task}/bin:{task}/node_modules/.bin");
    for (name, first) in [("PATH", programs), ("PYTHONPATH", task.to_string())] {
        let rest = env.get(name).map(|rest| format!(":{rest}"));
        env.insert(name.into(), first + &rest.unwrap_or_default());
    }
    if !manifest.name.starts_with("nodejs") {
        return;
    }
    // Node.js would size its heap by the worker's memory.
    let heap = || format!("--max-old-space-size={}", settings.memory_mib * 3 / 4);
    let options = env.entry("NODE_OPTIONS".into()).or_insert_with(heap);
    if manifest.name != "nodejs16.x" {
        options.push_str(" --import=data:text/javascript;base64,");
        STANDARD.encode_string(CONSOLE_MODULE, options);
    }
}
