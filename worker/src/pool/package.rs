//! The package of a version, which is an archive or an image, and the program that runs in its
//! sandboxes.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hearth_core::function::{FunctionConfig, FunctionVersion, PackageType};
use hearth_core::ids::AccountId;
use hearth_core::image::{ImageOverrides, Process};

use super::prepared_pool::SandboxBase;
use super::{SandboxSources, extensions};
use crate::code::image::{ImageDir, find_program, has_directory};
use crate::code::{CodeDir, CodeError, CodeStore};
use crate::endpoint::{TrustRequest, TrustStores};
use crate::runtime_api::fault::FunctionFailure;
use crate::runtimes::environment::{EnvironmentInputs, SandboxOrigin, environment};
use crate::runtimes::{EntryError, PackError, RuntimePacks, web};
use crate::sandbox::driver::Mount;

/// The path of the layers in the sandbox.
pub(super) const LAYERS_TARGET: &str = "/opt";

/// The maximum wait for a container image when the wait delays no other work. It is enough to pull
/// 10 GB at 6 MB a second.
pub(crate) const IMAGE_LIMIT: Duration = Duration::from_secs(30 * 60);

/// The variable that names the program that starts the runtime.
const EXEC_WRAPPER: &str = "AWS_LAMBDA_EXEC_WRAPPER";

/// The code of a function version, unpacked on this worker. A sandbox holds it until its last
/// process has exited.
#[derive(Debug)]
pub(crate) enum Package {
    /// A deployment package with its layers.
    Archive {
        code: Arc<CodeDir>,
        layers: Option<Arc<CodeDir>>,
    },
    /// A container image.
    Image(ImageDir),
}

/// The program to run in a sandbox, with its root file system, mounts, arguments and environment.
#[derive(Debug)]
pub(super) struct Program {
    pub(super) root: PathBuf,
    pub(super) root_overrides: Vec<Mount>,
    pub(super) mounts: Vec<Mount>,
    pub(super) argv: Vec<String>,
    pub(super) env: Vec<(String, String)>,
    pub(super) cwd: PathBuf,
    /// The runtime and pack by which a matching prepared sandbox is found. `None` for a container
    /// image.
    pub(super) base: Option<SandboxBase>,
}

impl Program {
    fn trusting(mut self, trust: &TrustStores) -> Self {
        self.root_overrides.clone_from(&trust.mounts);
        trust.add_variables(&mut self.env);
        self
    }
}

fn trust_error(error: std::io::Error) -> ProgramError {
    ProgramError::Platform(format!("the trust stores cannot be written: {error}"))
}

/// The reason why the program to run in a sandbox cannot be determined.
#[derive(Debug)]
pub(super) enum ProgramError {
    /// A failure caused by the function.
    Fault(FunctionFailure),
    /// A failure caused by the worker.
    Platform(String),
}

/// Checks that this worker has the runtime of a configuration. An image brings its own runtime.
pub(crate) fn check_runtime(
    runtimes: &RuntimePacks,
    config: &FunctionConfig,
) -> Result<(), PackError> {
    match config.package_type {
        PackageType::Image => Ok(()),
        PackageType::Zip => {
            let runtime = config.effective_runtime().unwrap_or_default();
            runtimes.pack(runtime).map(drop)
        }
    }
}

impl Package {
    /// Returns the version's package. Fetches it now if necessary.
    pub(crate) async fn ensure(
        store: &Arc<CodeStore>,
        account: &AccountId,
        version: &FunctionVersion,
    ) -> Result<Self, Arc<CodeError>> {
        let config = &version.config;
        if config.package_type == PackageType::Image {
            return store
                .ensure_image(account, &version.code, config)
                .await
                .map(Self::Image);
        }
        let (code, layers) = futures::try_join!(
            store.ensure(account, &version.code),
            store.ensure_layers(account, &config.layer_contents),
        )?;
        Ok(Self::Archive { code, layers })
    }

    /// Returns the names of the extensions in the package.
    pub(super) async fn extensions(&self) -> Vec<String> {
        let directory = match self {
            Self::Archive { layers, .. } => layers.as_ref().map(|layers| layers.path.clone()),
            // `/opt` is ignored if it is a symbolic link, because the link's target is valid only
            // inside the sandbox.
            Self::Image(image) => {
                Some(image.root().join("opt")).filter(|opt| !opt.is_symlink() && opt.is_dir())
            }
        };
        match directory {
            Some(directory) => extensions::find(directory).await,
            None => Vec::new(),
        }
    }

    /// Returns the program to start. `inputs` are the inputs for its environment.
    pub(super) async fn program(
        &self,
        sources: &SandboxSources,
        config: &FunctionConfig,
        inputs: &EnvironmentInputs<'_>,
    ) -> Result<Program, ProgramError> {
        match self {
            Self::Archive { code, layers } => {
                archive(code, layers.as_deref(), sources, config, inputs).await
            }
            Self::Image(image) => {
                let (dir, overrides) = (image.clone(), ImageOverrides::from_config(config));
                let command = inputs.web.and_then(|_| web::argv(config));
                let read = move || {
                    dir.read_config()
                        .map(|file| (overrides.resolve_process(&file), file.env))
                };
                let read = hearth_node::blocking::run(read).await;
                let read = read.map_err(|error| ProgramError::Platform(error.to_string()))?;
                let (mut process, env) =
                    read.map_err(|error| ProgramError::Platform(error.user_message()))?;
                if let Some(argv) = command {
                    let working_dir = process.map_or_else(|| "/".into(), |own| own.working_dir);
                    process = Some(Process { argv, working_dir });
                }
                let java_home = env.iter().find_map(|one| one.strip_prefix("JAVA_HOME="));
                let java_home = java_home.map(str::to_owned);
                let env = environment(inputs, SandboxOrigin::Image(&env));
                let trust = sources.endpoint.trust_stores(TrustRequest {
                    root: image.root(),
                    dir: image.trust_dir(),
                    java_home,
                    is_image: true,
                });
                let trust = trust.await.map_err(trust_error)?;
                Ok(of_image(image.root(), process, env)?.trusting(&trust))
            }
        }
    }
}

async fn archive(
    code: &CodeDir,
    layers: Option<&CodeDir>,
    sources: &SandboxSources,
    config: &FunctionConfig,
    inputs: &EnvironmentInputs<'_>,
) -> Result<Program, ProgramError> {
    let runtime = config.effective_runtime().unwrap_or_default();
    let pack = sources
        .runtimes
        .pack(runtime)
        .map_err(|error| ProgramError::Platform(error.to_string()))?;
    let handler = config.handler.as_deref().unwrap_or_default();
    let code_target = &pack.manifest.code_target;
    let mut mounts = package_mounts(code, layers, code_target);
    if let Some(dir) = sources.development.code_dir(inputs.key) {
        mounts[0].source = dir;
    }
    let argv = if let Some(argv) = inputs.web.and_then(|_| web::argv(config)) {
        Ok(argv)
    } else if config.runtime.as_deref() == Some("go1.x") {
        // This retired runtime runs on an OS-only substitute, and its program is the handler.
        Ok(vec![
            code_target.join(handler).to_string_lossy().into_owned(),
        ])
    } else {
        pack.argv(handler, &mounts, config.memory_mib)
    };
    let mut argv = argv.map_err(|error| match error {
        EntryError::Missing(text) => ProgramError::Fault(FunctionFailure::InvalidEntrypoint(text)),
        // The code is built for another CPU architecture. This counts as a platform failure,
        // because another worker may be able to run it.
        EntryError::Foreign(text) => ProgramError::Platform(text),
    })?;
    let env = environment(inputs, SandboxOrigin::Pack(&pack.manifest));
    pack.manifest.omit_overridden(&mut argv, &env);
    // The wrapper is not added for packs built from AWS's base images, because those run the
    // wrapper themselves.
    let wrapper = wrapper(runtime, &env).filter(|_| pack.manifest.image.is_none());
    let argv = with_wrapper(argv, wrapper, code_target);
    let trust = sources
        .endpoint
        .pack_trust_stores(&pack)
        .await
        .map_err(trust_error)?;
    let program = Program {
        root: pack.root.clone(),
        root_overrides: Vec::new(),
        mounts,
        argv,
        env,
        cwd: code_target.clone(),
        base: Some(SandboxBase {
            runtime: runtime.to_owned(),
            pack: Arc::clone(&pack),
            trust: Arc::clone(&trust),
        }),
    };
    Ok(program.trusting(&trust))
}

/// Returns the program that starts the runtime, if the function names one. AWS does not support
/// this for OS-only runtimes or images.
pub(super) fn wrapper<'a>(runtime: &str, env: &'a [(String, String)]) -> Option<&'a str> {
    let named = env.iter().find(|(name, _)| name == EXEC_WRAPPER);
    let path = named.map(|(_, path)| path.as_str());
    path.filter(|path| !path.is_empty() && !runtime.starts_with("provided"))
}

/// Adds the wrapper to the command line: "Lambda sends to your script the path to the interpreter
/// and all of the original arguments for the standard runtime startup."
fn with_wrapper(argv: Vec<String>, wrapper: Option<&str>, cwd: &Path) -> Vec<String> {
    let program = wrapper.map(|path| cwd.join(path).to_string_lossy().into_owned());
    program.into_iter().chain(argv).collect()
}

/// Returns the mounts of a function's code and layers.
pub(super) fn package_mounts(
    code: &CodeDir,
    layers: Option<&CodeDir>,
    target: &Path,
) -> Vec<Mount> {
    let mount = |tree: &CodeDir, target: &Path| Mount {
        source: tree.path.clone(),
        target: target.to_owned(),
        writable: false,
    };
    let layers = layers.map(|tree| mount(tree, Path::new(LAYERS_TARGET)));
    std::iter::once(mount(code, target)).chain(layers).collect()
}

fn of_image(
    root: PathBuf,
    process: Option<Process>,
    env: Vec<(String, String)>,
) -> Result<Program, ProgramError> {
    let fault = |text: String| ProgramError::Fault(FunctionFailure::InvalidEntrypoint(text));
    let Some(Process {
        mut argv,
        working_dir,
    }) = process
    else {
        let text =
            "the image has no ENTRYPOINT and no CMD, and the function's ImageConfig names none";
        return Err(fault(text.to_owned()));
    };
    if !has_directory(&root, &working_dir) {
        let text = format!("chdir {working_dir}: no such file or directory");
        return Err(ProgramError::Fault(FunctionFailure::InvalidWorkingDir(
            text,
        )));
    }
    let search = env.iter().find(|(name, _)| name == "PATH");
    let search = search.map_or("", |(_, value)| value);
    argv[0] = find_program(&root, &argv[0], search, &working_dir).map_err(fault)?;
    Ok(Program {
        root,
        root_overrides: Vec::new(),
        mounts: Vec::new(),
        argv,
        env,
        cwd: PathBuf::from(working_dir),
        base: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrapper_gets_the_command_line_of_the_runtime() {
        let command = |runtime: &str, path: &str| {
            let env = [(EXEC_WRAPPER.to_owned(), path.to_owned())];
            let argv = vec!["/bin/r".to_owned(), "/var/runtime/r".to_owned()];
            with_wrapper(argv, wrapper(runtime, &env), Path::new("/var/task")).join(" ")
        };
        let plain = "/bin/r /var/runtime/r";
        assert_eq!(command("python3.11", "/opt/x"), format!("/opt/x {plain}"));
        assert_eq!(command("java21", "x"), format!("/var/task/x {plain}"));
        assert_eq!(command("python3.11", ""), plain);
        assert_eq!(command("provided.al2023", "/opt/x"), plain);
        assert_eq!(wrapper("python3.11", &[]), None);
    }
}
