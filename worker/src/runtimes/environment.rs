//! The environment variables of a function: AWS's reserved variables, the runtime's and the user's.

use std::collections::BTreeMap;

use hearth_core::function::{FunctionConfig, FunctionVersion};
use hearth_core::ids::VersionKey;
use hearth_core::logs::{GroupName, LogFormat, LoggingConfig, StreamName};

use super::Manifest;
use crate::catalog::RoleCredentials;
use crate::endpoint::SdkEndpoints;
use crate::rules::report::InitializationType;
use crate::runtime_api::CREDENTIALS_PATH;
use crate::sandbox::driver::RUNTIME_API_ADDRESS;

/// The inputs that determine the environment of one sandbox.
#[derive(Debug)]
pub(crate) struct EnvironmentInputs<'a> {
    pub(crate) key: &'a VersionKey,
    pub(crate) version: &'a FunctionVersion,
    pub(crate) region: &'a str,
    pub(crate) initialization: InitializationType,
    /// The token of the container credentials endpoint, if the function must use that.
    pub(crate) credentials_token: Option<&'a str>,
    /// The function's logging configuration.
    pub(crate) logging: &'a LoggingConfig,
    /// The log group and the log stream of the function.
    pub(crate) log_names: (&'a GroupName, &'a StreamName),
    /// The credentials of the execution role, if there are any.
    pub(crate) credentials: Option<&'a RoleCredentials>,
    /// The URLs at which the function reaches AWS's APIs.
    pub(crate) endpoints: &'a SdkEndpoints,
    /// The settings of a web function's server.
    pub(crate) web: Option<&'a hearth_core::web::ServerSettings>,
}

/// The source of a sandbox's root file system. Each source contributes its own environment
/// variables.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SandboxOrigin<'a> {
    /// A runtime pack.
    Pack(&'a Manifest),
    /// A container image, with its `ENV`.
    Image(&'a [String]),
}

impl SandboxOrigin<'_> {
    /// Returns the variables that the user may override.
    fn overridable_variables(self) -> BTreeMap<String, String> {
        let mut env = BTreeMap::new();
        let mut put = |name: &str, value: &str| drop(env.insert(name.to_owned(), value.to_owned()));
        put("TZ", ":UTC");
        // Without this setting, programs that use AWS's X-Ray SDK would fail when there is no trace
        // segment.
        put("AWS_XRAY_CONTEXT_MISSING", "LOG_ERROR");
        put("AWS_XRAY_DAEMON_ADDRESS", "127.0.0.1:2000");
        put("_AWS_XRAY_DAEMON_ADDRESS", "127.0.0.1");
        put("_AWS_XRAY_DAEMON_PORT", "2000");
        match self {
            Self::Pack(manifest) => {
                put("LANG", "en_US.UTF-8");
                put(
                    "PATH",
                    "/var/lang/bin:/usr/local/bin:/usr/bin/:/bin:/opt/bin",
                );
                put(
                    "LD_LIBRARY_PATH",
                    "/var/lang/lib:/lib64:/usr/lib64:/var/runtime:/var/runtime/lib:/var/task:/var/task/lib:/opt/lib",
                );
                for (name, value) in &manifest.env {
                    put(name, value);
                }
            }
            Self::Image(own) => {
                // Start with the default `PATH` of containers. The image's own `ENV` can override
                // it.
                put("PATH", IMAGE_PATH);
                for (name, value) in own.iter().filter_map(|one| one.split_once('=')) {
                    if !name.is_empty() && !name.contains('\0') && !value.contains('\0') {
                        put(name, value);
                    }
                }
            }
        }
        env
    }
}

/// Returns the variables of every function of a pack. A function may override them.
pub(crate) fn pack_environment(manifest: &Manifest) -> Vec<(String, String)> {
    SandboxOrigin::Pack(manifest)
        .overridable_variables()
        .into_iter()
        .collect()
}

/// Returns the variables with which a function's code runs while its start cache is built. The
/// credentials are not valid. They let an SDK get as far as its first connection.
pub(crate) fn builder_environment(
    manifest: &Manifest,
    key: &VersionKey,
    config: &FunctionConfig,
    region: &str,
) -> Vec<(String, String)> {
    let mut env = SandboxOrigin::Pack(manifest).overridable_variables();
    env.extend(config.environment.clone().unwrap_or_default());
    let mut put = |name: &str, value: &str| drop(env.insert(name.to_owned(), value.to_owned()));
    put("AWS_ACCESS_KEY_ID", "none");
    put("AWS_SECRET_ACCESS_KEY", "none");
    put("AWS_SESSION_TOKEN", "none");
    put("AWS_DEFAULT_REGION", region);
    put("AWS_REGION", region);
    put("AWS_LAMBDA_FUNCTION_NAME", key.function.as_str());
    let memory = config.memory_mib.to_string();
    put("AWS_LAMBDA_FUNCTION_MEMORY_SIZE", &memory);
    put("AWS_LAMBDA_FUNCTION_VERSION", &key.version.to_string());
    put("AWS_LAMBDA_INITIALIZATION_TYPE", "on-demand");
    put("AWS_LAMBDA_RUNTIME_API", RUNTIME_API_ADDRESS);
    put("LAMBDA_TASK_ROOT", &manifest.code_target.to_string_lossy());
    env.into_iter().collect()
}

/// The `PATH` of an image that sets none, which is Docker's default.
const IMAGE_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Returns the value of `AWS_EXECUTION_ENV`. AWS does not define it for OS-only runtimes. Programs
/// detect Lambda by it, so `go1.x` keeps its own name on an OS-only substitute.
fn execution_env(config: &FunctionConfig) -> Option<String> {
    let effective = config.effective_runtime().unwrap_or("Image");
    let declared = config.runtime.as_deref().unwrap_or(effective);
    [effective, declared]
        .into_iter()
        .find(|runtime| !runtime.starts_with("provided"))
        .map(|runtime| format!("AWS_Lambda_{runtime}"))
}

/// Returns the complete environment, sorted by name. AWS's guide lists the "Reserved environment
/// variables". The user's variables replace the variables that AWS lets users set, and never the
/// reserved ones.
pub(crate) fn environment(
    inputs: &EnvironmentInputs<'_>,
    origin: SandboxOrigin<'_>,
) -> Vec<(String, String)> {
    let config = &inputs.version.config;
    let name = inputs.key.function.as_str();
    let version = inputs.key.version.to_string();
    let mut env = origin.overridable_variables();
    let mut put = |name: &str, value: &str| drop(env.insert(name.to_owned(), value.to_owned()));
    for (name, value) in configured_variables(config, inputs.initialization) {
        put(&name, &value);
    }
    // A function with a container image has no handler in its configuration, because the image
    // defines it.
    if let Some(handler) = &config.handler {
        put("_HANDLER", handler);
    }
    if let Some(token) = inputs.credentials_token {
        let url = format!("http://{RUNTIME_API_ADDRESS}{CREDENTIALS_PATH}");
        put("AWS_CONTAINER_CREDENTIALS_FULL_URI", &url);
        put("AWS_CONTAINER_AUTHORIZATION_TOKEN", token);
    } else if let Some(credentials) = inputs.credentials {
        put("AWS_ACCESS_KEY_ID", &credentials.access_key_id);
        put("AWS_SECRET_ACCESS_KEY", &credentials.secret_access_key);
        put("AWS_SESSION_TOKEN", &credentials.session_token);
    }
    put("AWS_DEFAULT_REGION", inputs.region);
    put("AWS_REGION", inputs.region);
    if let Some(value) = execution_env(config) {
        put("AWS_EXECUTION_ENV", &value);
    }
    put("AWS_LAMBDA_FUNCTION_NAME", name);
    put(
        "AWS_LAMBDA_FUNCTION_MEMORY_SIZE",
        &config.memory_mib.to_string(),
    );
    put("AWS_LAMBDA_FUNCTION_VERSION", &version);
    put(
        "AWS_LAMBDA_INITIALIZATION_TYPE",
        inputs.initialization.as_str(),
    );
    let (group, stream) = inputs.log_names;
    put("AWS_LAMBDA_LOG_GROUP_NAME", group.as_str());
    // A snapshot would keep the name of its template's stream. AWS omits the variable, but version 4
    // of its Node.js client exits without it.
    let stream = match inputs.initialization {
        InitializationType::SnapStart => "unavailable",
        _ => stream.as_str(),
    };
    put("AWS_LAMBDA_LOG_STREAM_NAME", stream);
    // The variable is left unset for the text format, which is the runtime clients' default. A
    // pre-started runtime (stem cell) has already read it as unset, and so can serve functions that
    // log text.
    if inputs.logging.format == LogFormat::Json {
        put("AWS_LAMBDA_LOG_FORMAT", inputs.logging.format.as_str());
    }
    if let Some(level) = inputs.logging.application_level {
        // AWS's runtime clients omit the log records below this level.
        put("AWS_LAMBDA_LOG_LEVEL", level.as_str());
    }
    put("AWS_LAMBDA_RUNTIME_API", RUNTIME_API_ADDRESS);
    match origin {
        SandboxOrigin::Pack(manifest) => {
            put("LAMBDA_TASK_ROOT", &manifest.code_target.to_string_lossy());
            put("LAMBDA_RUNTIME_DIR", "/var/runtime");
        }
        // AWS's base images set these variables themselves.
        SandboxOrigin::Image(_) => {
            for (name, value) in [
                ("LAMBDA_TASK_ROOT", "/var/task"),
                ("LAMBDA_RUNTIME_DIR", "/var/runtime"),
            ] {
                env.entry(name.to_owned())
                    .or_insert_with(|| value.to_owned());
            }
        }
    }
    // A URL that the user has set takes precedence, for S3 too.
    if !env.contains_key("AWS_ENDPOINT_URL") {
        let SdkEndpoints { all, s3, .. } = inputs.endpoints;
        for (name, url) in [("AWS_ENDPOINT_URL", all), ("AWS_ENDPOINT_URL_S3", s3)] {
            if let Some(url) = url {
                env.entry(name.to_owned()).or_insert_with(|| url.clone());
            }
        }
    }
    if let Some(settings) = inputs.web {
        super::web::adapt_environment(&mut env, inputs.key, settings, origin);
    }
    env.into_iter().collect()
}

/// Returns the function's own variables, and those of a shared sandbox. Later ones take precedence.
fn configured_variables(
    config: &FunctionConfig,
    initialization: InitializationType,
) -> Vec<(String, String)> {
    let mut variables = Vec::from_iter(config.environment.clone().unwrap_or_default());
    if initialization == InitializationType::ManagedInstances {
        let size = config.sandbox_size();
        // The client's default is 8 threads for each CPU, and each loads the function again.
        let threads = size.cpu_millis.div_ceil(1_000).min(size.slots).to_string();
        variables.insert(0, ("AWS_LAMBDA_NODEJS_WORKER_COUNT".into(), threads));
        variables.push(("AWS_LAMBDA_MAX_CONCURRENCY".into(), size.slots.to_string()));
    }
    variables
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use hearth_core::function::RUNTIME_SUBSTITUTE;
    use hearth_core::logs::ApplicationLevel;

    use super::*;
    use crate::test_support::version;

    #[test]
    fn reserved_names_are_the_platforms_and_others_the_users() {
        let (key, mut version) = version("f", 1);
        version.config.runtime = Some("python3.11".into());
        version.config.handler = Some("app.handler".into());
        let user = [
            ("TZ", "Europe/Berlin"),
            ("AWS_REGION", "moon"),
            ("AWS_SECRET_ACCESS_KEY", "own"),
            ("MINE", "1"),
        ];
        version.config.environment = Some(user.map(|(n, v)| (n.to_owned(), v.to_owned())).into());
        let manifest: Manifest =
            toml::from_str("name='r'\nrecipe='1'\nargv=[]\nenv={ PYTHONPATH='/x', LANG='C' }")
                .unwrap();
        let (group, stream) = (
            "all".parse().unwrap(),
            "2030/01/02/f[$LATEST]ab".parse().unwrap(),
        );
        let inputs = EnvironmentInputs {
            web: None,
            key: &key,
            version: &version,
            region: "us-east-1",
            initialization: InitializationType::OnDemand,
            credentials_token: None,
            logging: &LoggingConfig {
                format: LogFormat::Json,
                application_level: Some(ApplicationLevel::Warn),
                ..LoggingConfig::default()
            },
            log_names: (&group, &stream),
            credentials: Some(&RoleCredentials {
                access_key_id: "ASIA".into(),
                secret_access_key: "hush".into(),
                session_token: "token".into(),
                ..RoleCredentials::default()
            }),
            endpoints: &endpoints("http://127.0.0.1:9100"),
        };
        let env = environment(&inputs, SandboxOrigin::Pack(&manifest));
        let find = |name: &str| {
            let found = env.iter().find(|(n, _)| n == name);
            found.map(|(_, v)| v.as_str())
        };
        for (name, value) in [
            ("TZ", "Europe/Berlin"),
            ("MINE", "1"),
            ("AWS_REGION", "us-east-1"),
            ("AWS_ACCESS_KEY_ID", "ASIA"),
            ("AWS_SECRET_ACCESS_KEY", "hush"),
            ("AWS_SESSION_TOKEN", "token"),
            ("LANG", "C"),
            ("PYTHONPATH", "/x"),
            ("_HANDLER", "app.handler"),
            ("AWS_EXECUTION_ENV", "AWS_Lambda_python3.11"),
            ("AWS_LAMBDA_FUNCTION_NAME", "f"),
            ("AWS_LAMBDA_FUNCTION_VERSION", "$LATEST"),
            ("AWS_LAMBDA_FUNCTION_MEMORY_SIZE", "128"),
            ("AWS_LAMBDA_LOG_GROUP_NAME", "all"),
            ("AWS_LAMBDA_LOG_STREAM_NAME", "2030/01/02/f[$LATEST]ab"),
            ("AWS_LAMBDA_LOG_FORMAT", "JSON"),
            ("AWS_LAMBDA_LOG_LEVEL", "WARN"),
            ("AWS_LAMBDA_RUNTIME_API", "127.0.0.1:9001"),
            ("AWS_ENDPOINT_URL", "http://127.0.0.1:9100"),
            ("LAMBDA_TASK_ROOT", "/var/task"),
        ] {
            assert_eq!(find(name), Some(value), "{name}");
        }
    }

    #[test]
    fn a_substitute_does_not_remove_the_name_of_the_execution_environment() {
        let (_, mut version) = version("f", 1);
        for (declared, substitute, expected) in [
            ("go1.x", "provided.al2023", Some("AWS_Lambda_go1.x")),
            ("nodejs14.x", "nodejs16.x", Some("AWS_Lambda_nodejs16.x")),
            ("provided", "provided.al2023", None),
        ] {
            let config = &mut version.config;
            config.runtime = Some(declared.into());
            config
                .other_fields
                .insert(RUNTIME_SUBSTITUTE.to_owned(), format!("\"{substitute}\""));
            assert_eq!(execution_env(config).as_deref(), expected, "{declared}");
        }
    }

    fn endpoints(url: &str) -> SdkEndpoints {
        SdkEndpoints {
            all: Some(url.to_owned()),
            s3: Some("https://s3".to_owned()),
            address: None,
        }
    }

    /// The names of the environment variables that all runtimes have, as recorded on AWS.
    const COMMON: &str = "AWS_DEFAULT_REGION AWS_LAMBDA_FUNCTION_MEMORY_SIZE AWS_LAMBDA_FUNCTION_NAME \
        AWS_LAMBDA_FUNCTION_VERSION AWS_LAMBDA_INITIALIZATION_TYPE AWS_LAMBDA_LOG_GROUP_NAME AWS_LAMBDA_LOG_STREAM_NAME \
        AWS_LAMBDA_RUNTIME_API AWS_REGION AWS_XRAY_CONTEXT_MISSING AWS_XRAY_DAEMON_ADDRESS LAMBDA_RUNTIME_DIR \
        LAMBDA_TASK_ROOT LANG LD_LIBRARY_PATH PATH TZ _AWS_XRAY_DAEMON_ADDRESS _AWS_XRAY_DAEMON_PORT";

    const OLD_PYTHON: &str = "AWS_EXECUTION_ENV PWD PYTHONPATH SHLVL _LAMBDA_TELEMETRY_LOG_FD";

    /// The additional environment variables of each runtime on AWS, keyed by a prefix of the
    /// runtime's name. Python's runtime client removes the variable with the telemetry descriptor.
    /// Of the `DOTNET_` variables, AWS sets only `DOTNET_ROOT`. It sets no `LC_CTYPE` before Python
    /// 3.12.
    const FURTHER: [(&str, &str); 10] = [
        (
            "dotnet",
            "AWS_EXECUTION_ENV DOTNET_EnableDiagnostics DOTNET_GCHeapHardLimitPercent DOTNET_NOLOGO DOTNET_ROOT \
             DOTNET_TieredPGO LAMBDA_RUNTIME_NAME PWD SHLVL",
        ),
        ("java", "AWS_EXECUTION_ENV"),
        ("nodejs", "AWS_EXECUTION_ENV NODE_PATH PWD SHLVL"),
        ("provided", ""),
        ("python3.8", OLD_PYTHON),
        ("python3.9", OLD_PYTHON),
        ("python3.10", OLD_PYTHON),
        ("python3.11", OLD_PYTHON),
        (
            "python3.",
            "AWS_EXECUTION_ENV LC_CTYPE PWD PYTHONPATH SHLVL _LAMBDA_TELEMETRY_LOG_FD",
        ),
        (
            "ruby",
            "AWS_EXECUTION_ENV GEM_HOME GEM_PATH PWD RUBYLIB SHLVL",
        ),
    ];

    #[test]
    fn every_runtime_has_the_variables_that_it_has_on_aws() {
        let (key, mut version) = version("f", 1);
        for name in crate::runtimes::recipe::known() {
            let recipe = crate::runtimes::recipe::find(&name).unwrap();
            version.config.runtime = Some(recipe.name.clone());
            version.config.handler = None;
            let inputs = EnvironmentInputs {
                web: None,
                key: &key,
                version: &version,
                region: "us-east-1",
                initialization: InitializationType::OnDemand,
                credentials_token: None,
                logging: &LoggingConfig::default(),
                log_names: (&"g".parse().unwrap(), &"s".parse().unwrap()),
                credentials: None,
                endpoints: &SdkEndpoints::default(),
            };
            let env = environment(&inputs, SandboxOrigin::Pack(&recipe.manifest()));
            let env: BTreeMap<_, _> = env.into_iter().collect();
            let further = FURTHER
                .iter()
                .find(|(name, _)| recipe.name.starts_with(name));
            let names = [COMMON, further.unwrap().1].into_iter();
            let expected: BTreeSet<&str> = names.flat_map(str::split_whitespace).collect();
            let found: BTreeSet<&str> = env.keys().map(String::as_str).collect();
            assert_eq!(found, expected, "{}", recipe.name);
            if let Some(name) = env.get("AWS_EXECUTION_ENV") {
                assert_eq!(*name, format!("AWS_Lambda_{}", recipe.name));
            }
        }
    }

    #[test]
    fn an_images_own_variables_stand_below_the_users_and_the_platforms() {
        let (key, mut version) = version("f", 1);
        version.config.runtime = None;
        version.config.handler = None;
        let user = [("MINE", "user")];
        version.config.environment = Some(user.map(|(n, v)| (n.to_owned(), v.to_owned())).into());
        let own = |own: &[&str]| {
            let own: Vec<String> = own.iter().map(|one| (*one).to_owned()).collect();
            let inputs = EnvironmentInputs {
                web: None,
                key: &key,
                version: &version,
                region: "us-east-1",
                initialization: InitializationType::OnDemand,
                credentials_token: None,
                logging: &LoggingConfig::default(),
                log_names: (&"g".parse().unwrap(), &"s".parse().unwrap()),
                credentials: None,
                endpoints: &endpoints("http://ours"),
            };
            let env = environment(&inputs, SandboxOrigin::Image(&own));
            env.into_iter().collect::<BTreeMap<_, _>>()
        };
        let env = own(&[
            "PATH=/var/lang/bin:/bin",
            "LAMBDA_TASK_ROOT=/function",
            "MINE=image",
            "AWS_LAMBDA_RUNTIME_API=elsewhere:1",
            "AWS_ENDPOINT_URL=http://image",
            "A=b=c",
            "=x",
            "none",
        ]);
        for (name, value) in [
            ("PATH", "/var/lang/bin:/bin"),
            ("LAMBDA_TASK_ROOT", "/function"),
            ("MINE", "user"),
            ("AWS_LAMBDA_RUNTIME_API", "127.0.0.1:9001"),
            ("AWS_ENDPOINT_URL", "http://image"),
            ("A", "b=c"),
        ] {
            assert_eq!(env.get(name).map(String::as_str), Some(value), "{name}");
        }
        for absent in [
            "",
            "none",
            "_HANDLER",
            "AWS_LAMBDA_LOG_LEVEL",
            "LD_LIBRARY_PATH",
            "AWS_ENDPOINT_URL_S3",
        ] {
            assert!(!env.contains_key(absent), "{absent}");
        }
        assert_eq!(own(&[])["PATH"], IMAGE_PATH);
    }
}
