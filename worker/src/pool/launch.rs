//! The task that creates and runs one sandbox. It gets the code, the runtime pack and the driver's
//! sandbox. Then it serves the Runtime API, the output and the deadlines until the last process has
//! exited. [`super::sandbox`] handles the events.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::logs::sink::LinePosition;
use futures::future::{Fuse, join, join3};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use hearth_core::architecture::{ARM64, NATIVE};
use hearth_core::function::{ENVIRONMENT_IS_ENCRYPTED, FunctionConfig, PackageType};
use hearth_core::ids::MonotonicMs;
use hearth_core::isolation::GVISOR;
use hearth_core::limits::{SANDBOX_PIDS, TIMEOUT_MAX_S};
use hearth_core::vpc::VpcConfig;
use hearth_node::telemetry::set_parent;
use hearth_proto::internal::v1 as pb;
use hearth_proto::internal::v1::start_rejection::Reason;
use tokio::task::JoinSet;
use tracing::{Instrument, Span, debug, debug_span, info_span, warn};

use super::launch_error::{LaunchError, classify_driver_error, missing_code_rejection};
use super::package::{IMAGE_LIMIT, Package, ProgramError};
use super::prepared_pool::SandboxBase;
use super::sandbox::Sandbox;
use super::start_slots::StartSlot;
use super::{Engine, StartRejection, extensions};
use crate::catalog::RoleCredentials;
use crate::code::causes;
use crate::metrics::seconds;
use crate::rules::extensions::shutdown;
use crate::rules::pool::retirement_time;
use crate::rules::starts::StartOwner;
use crate::runtime_api::{self, ContainerCredentials};
use crate::runtimes::environment::EnvironmentInputs;
use crate::runtimes::web;
use crate::sandbox::driver::{DriverError, SandboxSpec, StartedSandbox};
use crate::sandbox::hosts::HOST_NAME;
use crate::sandbox::private::SandboxNetwork;
use crate::sandbox::storage::SandboxStorage;
use crate::vpc::AddressLease;

/// The maximum wait for sandboxes to exit when the worker stops.
pub(super) const STOP_LIMIT: Duration = Duration::from_secs(10);

/// The maximum wait for sandboxes to exit by themselves: the longest shutdown phase, plus some time
/// for the kernel.
pub(super) const END_LIMIT: Duration = Duration::from_micros(shutdown::LONGEST_US + 500_000);

/// The time that a sandbox waits for its image. It equals the default time that an invocation waits
/// for a sandbox at the gateways. If the sandbox gave up sooner, the gateways would make one worker
/// after another pull the image.
const IMAGE_WAIT: Duration = Duration::from_secs(30);

/// The shorter wait for an image that applies once an earlier sandbox has timed out waiting for the
/// same image. It is still long enough to receive a registry's denial.
const LATE_IMAGE_LIMIT: Duration = Duration::from_secs(1);

/// The time for which the Runtime API and the output stay open after the last process exits. The
/// pipes may still have data.
const LAST_WORDS: Duration = Duration::from_millis(500);

/// The resources that are held until no process runs in a sandbox.
type HeldResources = (Package, Option<Arc<RoleCredentials>>, Option<AddressLease>);

/// Runs a sandbox from start to exit. `traceparent` is from the invocation that waits for it.
pub(super) async fn launch(engine: Arc<Engine>, sandbox: Arc<Sandbox>, traceparent: String) {
    let span = info_span!("sandbox", id = sandbox.id.0, version = %sandbox.pool.key);
    let phase = join_trace(
        debug_span!(parent: None, "sandbox_start", id = sandbox.id.0),
        &traceparent,
    );
    let created = create(&engine, &sandbox, &traceparent)
        .instrument(phase)
        .instrument(span.clone())
        .await;
    match created {
        Ok((started, _held)) => {
            let _kept = engine.work.kept_alive.token();
            let kept = keep(&engine, &sandbox, started);
            kept.instrument(span).await;
        }
        Err(LaunchError::Fault(fault)) => {
            // Report the function's failure as an init error, as if the sandbox had started and
            // failed immediately.
            sandbox.on_spawned(None, 0, 0);
            // Harmless: It is rejected only if the sandbox was stopped in the meantime.
            let _ = sandbox.on_init_error(fault);
            sandbox.on_start_failed();
        }
        Err(LaunchError::Platform(rejection)) => {
            warn!(version = %sandbox.pool.key, reason = ?rejection.reason, detail = rejection.detail, "a sandbox could not be started");
            sandbox.on_start_failed();
            let _ = engine.starts.rejections.send(pb::StartRejection {
                version: Some((&sandbox.pool.key).into()),
                reason: rejection.reason.into(),
                detail: rejection.detail,
            });
        }
        Err(LaunchError::Stopped) => sandbox.on_start_failed(),
    }
}

/// Adds a phase of a cold start to the trace of the invocation that waits for it.
fn join_trace(span: Span, traceparent: &str) -> Span {
    if !traceparent.is_empty() {
        set_parent(&span, traceparent);
    }
    span
}

pub(super) async fn create(
    engine: &Arc<Engine>,
    sandbox: &Arc<Sandbox>,
    traceparent: &str,
) -> Result<(StartedSandbox, HeldResources), LaunchError> {
    // Leasing the address may need the controllers, so the sandbox must not hold a start slot
    // meanwhile.
    let wanted = async {
        if sandbox.is_provisioned {
            engine.sources.endpoint.wait_for_settings().await;
        }
        wait_for_runtime(engine, sandbox).await?;
        let storage = Box::pin(open_storage(engine, sandbox)).await?;
        let lease = lease_address(engine, sandbox).await?;
        Ok((storage, lease, code_and_slot(engine, sandbox).await?))
    };
    let had = engine.work.stopping.run_until_cancelled(wanted).await;
    let (storage, lease, (package, slot)) = had.unwrap_or(Err(LaunchError::Stopped))?;
    let config = &sandbox.pool.version.config;
    let clock = &engine.node_env.clock;
    let began = clock.monotonic_us();
    let is_web = sandbox.pool.key.function.web_function().is_some();
    let mut extensions = package.extensions().await;
    // Web functions have no extensions. The Web Adapter in an image would compete for the events.
    extensions.retain(|_| !is_web);
    let credentials = credentials(engine, sandbox);
    let provided = credentials.as_ref();
    let (mut spec, base) = specify(engine, sandbox, &package, &extensions, provided).await?;
    spec.storage = storage;
    // The compiler reads the function's code in the native sandbox.
    if spec.driver.is_none() {
        engine.sources.compiling.enqueue(config, &package);
    }
    if let Some(lease) = lease
        .as_ref()
        .filter(|_| spec.network != SandboxNetwork::Isolated)
    {
        spec.network = lease.network();
    }
    if let Some(base) = &base {
        sandbox.set_pack(&base.pack);
    }
    let is_debugged = engine.sources.development.add_debugger(sandbox, &mut spec);
    let may_be_prepared = !is_debugged && !is_web && !sandbox.pool.has_snap_start();
    let usable = base.as_ref().filter(|_| may_be_prepared);
    let has_cache = usable.is_some_and(|base| engine.add_start_cache(sandbox, base, &mut spec));
    let prepared = engine.prepared_for(&spec, usable, has_cache);
    if prepared.is_some() {
        // A prepared sandbox starts quickly. Report it as free now, so that a gateway can send the
        // waiting invocation while it starts.
        report_soon_idle(engine, sandbox);
    }
    let started = if sandbox.pool.has_snap_start() {
        Box::pin(engine.snap_start(sandbox, spec, base.as_ref())).await
    } else {
        engine.start_sandbox(spec, prepared).await
    };
    let started = started.map_err(|error| {
        if matches!(error, DriverError::TooManySandboxes { .. }) {
            engine.free_driver_slot(sandbox);
        }
        classify_driver_error(&error)
    })?;
    engine
        .metrics
        .times
        .sandbox_start
        .observe(seconds(clock.monotonic_us() - began));
    let init = debug_span!(parent: None, "init", id = sandbox.id.0);
    sandbox.on_init_span(join_trace(init, traceparent));
    let started = accept(engine, sandbox, started, slot)?;
    for line in warnings(config) {
        sandbox.log.write_platform_line(LinePosition::Now, &line);
    }
    if started.extensions.is_some() {
        let name = |name: &String| (name.clone(), engine.node_env.random.uuid());
        sandbox.on_extensions_started(extensions.iter().map(name));
    }
    Ok((started, (package, credentials, lease)))
}

/// Waits until the function's runtime is installed, and gVisor if the function needs it. Only a
/// worker that builds them on first use waits.
async fn wait_for_runtime(engine: &Engine, sandbox: &Sandbox) -> Result<(), LaunchError> {
    let runtime = sandbox.pool.version.config.effective_runtime();
    let runnable = engine.sources.catalog.find(&sandbox.pool.key);
    // Harmless: Invalid settings need no gVisor, and the launch itself rejects them.
    let settings = runnable.as_ref().and_then(|own| own.sandbox.as_ref().ok());
    let needs_gvisor = settings.is_some_and(|own| own.driver.as_deref() == Some(GVISOR));
    for pack in [runtime, needs_gvisor.then_some(GVISOR)] {
        let installer = &engine.sources.installer;
        let ensured = installer.ensure(pack.unwrap_or_default()).await;
        ensured.map_err(|detail| {
            let reason = Reason::NotRunnable;
            LaunchError::Platform(StartRejection { reason, detail })
        })?;
    }
    Ok(())
}

/// Returns the warnings with which the log of each sandbox starts, if the function does not run as
/// it is declared.
fn warnings(config: &FunctionConfig) -> impl Iterator<Item = String> {
    let declared = config.runtime.as_deref().unwrap_or_default();
    let runtime = config.runtime_substitute().map(|substitute| {
        format!(
            "WARNING This function declares the runtime {declared}, and runs on {substitute}.\n"
        )
    });
    let is_moved = NATIVE != ARM64 && config.architectures.iter().any(|name| name == ARM64);
    let architecture =
        is_moved.then(|| format!("WARNING This function declares arm64, and runs on {NATIVE}.\n"));
    runtime.into_iter().chain(architecture)
}

/// Gets the function's code first, and only then a start slot, so that slow code fetching delays
/// only the functions that need this code. The code store itself limits how much is unpacked at a
/// time.
async fn code_and_slot(
    engine: &Engine,
    sandbox: &Sandbox,
) -> Result<(Package, Option<StartSlot>), LaunchError> {
    let package = match sandbox.pool.version.config.package_type {
        PackageType::Image => fetch_image(engine, sandbox).await?,
        PackageType::Zip => fetch(engine, sandbox).await?,
    };
    let slot = start_slot(engine, sandbox).await;
    if sandbox.is_stopping() {
        return Err(LaunchError::Stopped);
    }
    Ok((package, slot))
}

/// Waits for a start slot. A template needs none, because templates have a limit of their own.
pub(super) async fn start_slot(engine: &Engine, sandbox: &Sandbox) -> Option<StartSlot> {
    if sandbox.is_template() {
        return None;
    }
    let owner = StartOwner {
        account: sandbox.pool.key.account.clone(),
        function: sandbox.pool.key.function.clone(),
        is_provisioned: sandbox.is_provisioned,
    };
    Some(engine.starts.slots.acquire(owner).await)
}

/// Gets the image within a time limit, because the sandbox holds its memory while it waits. After
/// the limit the pull continues without the sandbox.
async fn fetch_image(engine: &Engine, sandbox: &Sandbox) -> Result<Package, LaunchError> {
    let is_late = &sandbox.pool.is_image_late;
    let limit = image_wait(sandbox.is_provisioned, is_late.load(Ordering::Relaxed));
    let Ok(fetched) = tokio::time::timeout(limit, fetch(engine, sandbox)).await else {
        is_late.store(true, Ordering::Relaxed);
        return Err(LaunchError::Platform(StartRejection {
            reason: Reason::NotRunnable,
            detail: "its image is still being pulled. Try again later".into(),
        }));
    };
    if fetched.is_ok() {
        is_late.store(false, Ordering::Relaxed);
    }
    fetched
}

fn image_wait(is_provisioned: bool, is_late: bool) -> Duration {
    if is_provisioned {
        // A provisioned concurrency sandbox can wait much longer, because its memory is reserved
        // for this version in any case.
        IMAGE_LIMIT
    } else if is_late {
        LATE_IMAGE_LIMIT
    } else {
        IMAGE_WAIT
    }
}

async fn fetch(engine: &Engine, sandbox: &Sandbox) -> Result<Package, LaunchError> {
    let clock = &engine.node_env.clock;
    let began = clock.monotonic_us();
    let package = Package::ensure(&engine.sources.code, &sandbox.pool.key.account, &sandbox.pool.version)
        .await
        .map_err(|error| {
            let chain: Vec<String> = causes(&*error).map(ToString::to_string).collect();
            warn!(version = %sandbox.pool.key, reason = chain.join(": "), "the code could not be fetched");
            LaunchError::Platform(missing_code_rejection(&error))
        })?;
    let took = clock.monotonic_us() - began;
    engine.metrics.times.code_fetch.observe(seconds(took));
    Ok(package)
}

/// Returns the credentials of the function's role, if there are any. The sandbox starts no more
/// invocations when they are about to expire.
fn credentials(engine: &Engine, sandbox: &Sandbox) -> Option<Arc<RoleCredentials>> {
    let (key, version) = (&sandbox.pool.key, &sandbox.pool.version);
    let credentials = engine
        .sources
        .catalog
        .credentials(key, &version.config.role)?;
    let node_env = &engine.node_env;
    // The retirement leaves time for a last invocation with the usual maximum timeout.
    let beyond_s = version.config.timeout_s.saturating_sub(TIMEOUT_MAX_S);
    let left_ms = credentials
        .expires_ms
        .saturating_sub(node_env.clock.unix_ms() + u64::from(beyond_s) * 1_000);
    let now = MonotonicMs(node_env.clock.monotonic_ms());
    sandbox.retire_at(retirement_time(now, left_ms, node_env.random.u64()));
    if sandbox.pool.has_snap_start() {
        // Harmless: A sandbox is launched only once, so the value is not set yet.
        let _ = sandbox
            .launched
            .snap_start
            .credentials
            .set(ContainerCredentials {
                role: Arc::clone(&credentials),
                token: engine.sources.snapshots.credentials_token(key),
            });
    }
    Some(credentials)
}

/// Returns the existing storage that the sandbox gets. This may wait, so it needs no start slot.
async fn open_storage(engine: &Engine, sandbox: &Sandbox) -> Result<SandboxStorage, LaunchError> {
    let (account, config) = (&sandbox.pool.key.account, &sandbox.pool.version.config);
    let opened = engine.shared.file_systems.open(account, config).await;
    let file_system = opened.map_err(|detail| {
        LaunchError::Platform(StartRejection {
            reason: Reason::NotRunnable,
            detail: detail.to_owned(),
        })
    })?;
    let tmp = engine.shared.retained_tmps.take(&sandbox.pool.key).await;
    Ok(SandboxStorage { file_system, tmp })
}

/// Returns an address in the VPC of the sandbox's function, if the function has one.
async fn lease_address(
    engine: &Engine,
    sandbox: &Sandbox,
) -> Result<Option<AddressLease>, LaunchError> {
    let Some(config) = VpcConfig::from_stored_fields(&sandbox.pool.version.config.other_fields)
    else {
        return Ok(None);
    };
    let leased = engine.sources.interfaces.lease(&sandbox.pool.key, &config);
    // Most functions have no VPC, and boxing keeps this future out of their tasks.
    Box::pin(leased).await.map(Some).map_err(|detail| {
        let reason = Reason::NotRunnable;
        LaunchError::Platform(StartRejection { reason, detail })
    })
}

/// Attaches the running process to the sandbox.
fn accept(
    engine: &Engine,
    sandbox: &Arc<Sandbox>,
    started: StartedSandbox,
    slot: Option<StartSlot>,
) -> Result<StartedSandbox, LaunchError> {
    let timeout_us =
        sandbox.unless_debugged(sandbox.init_timeout_us(engine.settings.init_timeout_us));
    if sandbox.on_spawned(
        slot,
        timeout_us,
        sandbox.unless_debugged(engine.settings.freeze_after_us),
    ) {
        // A sandbox with extensions is not reported as free early, because it needs longer to get
        // ready.
        if started.extensions.is_none() {
            report_soon_idle(engine, sandbox);
        }
        Ok(started)
    } else {
        // The control handle is dropped, which kills the process.
        Err(LaunchError::Stopped)
    }
}

/// Reports that the sandbox will soon be idle, because its program runs or is about to. Provisioned
/// concurrency sandboxes are not reported, because no invocation waits for them.
fn report_soon_idle(engine: &Engine, sandbox: &Sandbox) {
    // The last start says nothing about one that lacks its snapshot.
    let is_fallback = sandbox.pool.has_snap_start() && !sandbox.is_restoring();
    if !sandbox.is_provisioned && !is_fallback {
        let others = engine.starts.slots.running().saturating_sub(1);
        sandbox.pool.on_program_started(sandbox.id, others);
    }
}

async fn specify(
    engine: &Engine,
    sandbox: &Sandbox,
    package: &Package,
    extension_names: &[String],
    credentials: Option<&Arc<RoleCredentials>>,
) -> Result<(SandboxSpec, Option<SandboxBase>), LaunchError> {
    let key = &sandbox.pool.key;
    let reject = |reason, detail| LaunchError::Platform(StartRejection { reason, detail });
    // Only the catalog knows the version's isolation, so nothing starts without it.
    let Some(runnable) = engine.sources.catalog.find(key) else {
        return Err(reject(Reason::UnknownVersion, String::new()));
    };
    // The pool's copy of the version may still have encrypted environment variables, if the
    // controllers lacked the key when it was created.
    let version = &runnable.version;
    let config = &version.config;
    let settings = runnable.sandbox.clone();
    let settings = settings.map_err(|detail| reject(Reason::NotRunnable, detail))?;
    let settings = sandbox.launched.settings.get_or_init(|| settings);
    // The function must not start while its environment variables cannot be decrypted, because it
    // would behave differently without them.
    if config.sealed_environment.is_some() {
        return Err(reject(
            Reason::NotRunnable,
            ENVIRONMENT_IS_ENCRYPTED.to_owned(),
        ));
    }
    let web = web::settings(key, config).map_err(|detail| reject(Reason::NotRunnable, detail))?;
    let endpoints = engine.sources.endpoint.sdk_endpoints();
    let inputs = EnvironmentInputs {
        web: web.map(|web| sandbox.launched.web.get_or_init(|| web)),
        key,
        version,
        region: &engine.settings.region,
        initialization: sandbox.initialization(),
        credentials_token: sandbox
            .launched
            .snap_start
            .credentials
            .get()
            .map(|own| &*own.token),
        logging: sandbox.log.logging(),
        log_names: sandbox.log.names(),
        credentials: credentials.map(Arc::as_ref),
        endpoints: &endpoints,
    };
    let mut program = package
        .program(&engine.sources, config, &inputs)
        .await
        .map_err(|error| match error {
            ProgramError::Fault(fault) => LaunchError::Fault(fault),
            ProgramError::Platform(detail) => LaunchError::Platform(StartRejection {
                reason: Reason::NotRunnable,
                detail,
            }),
        })?;
    if let Some(credentials) = credentials {
        engine
            .sources
            .tokens
            .mount_token(credentials, &mut program)
            .await;
    }
    let extensions =
        extensions::extensions_spec(extension_names, &program.env).map_err(LaunchError::Fault)?;
    let spec = SandboxSpec {
        id: format!("{}-{}", engine.settings.incarnation, sandbox.id.0),
        root: program.root,
        root_overrides: program.root_overrides,
        mounts: program.mounts,
        argv: program.argv,
        env: program.env,
        cwd: program.cwd,
        memory_mib: config.memory_mib,
        pids_max: SANDBOX_PIDS + sandbox.slots - 1,
        tmp_mib: config.ephemeral_storage_mib,
        storage: Default::default(),
        hostname: HOST_NAME.into(),
        network: if settings.is_isolated {
            SandboxNetwork::Isolated
        } else {
            SandboxNetwork::Default
        },
        endpoint_address: endpoints.address,
        driver: settings.driver.clone(),
        extensions,
    };
    Ok((spec, program.base))
}

/// Serves the sandbox and watches its deadlines until its last process has exited.
pub(super) async fn keep(engine: &Engine, sandbox: &Arc<Sandbox>, started: StartedSandbox) {
    let StartedSandbox {
        runtime_api,
        endpoint,
        dns,
        traces,
        output,
        control,
        extensions,
    } = started;
    let control = sandbox.launched.control.get_or_init(|| control);
    // A restored sandbox gets the `/tmp` of its snapshot.
    *sandbox.launched.tmp.lock() = control.tmp().filter(|_| !sandbox.pool.has_snap_start());
    if sandbox.is_stopping() {
        sandbox.release_tmp(false);
        control.kill();
    }
    let weak = Arc::downgrade(sandbox);
    let random = Arc::clone(&engine.node_env.random);
    let api = runtime_api::serve(runtime_api, weak.clone(), random);
    let account = sandbox.pool.key.account.clone();
    let calls = Arc::clone(&engine.sources.endpoint).serve(endpoint, account);
    // The listeners are polled only when one of them is ready, not with each invocation.
    let spans = crate::traces::serve(engine, sandbox, traces, extensions.is_some());
    let endpoint = join3(calls, engine.sources.endpoint.serve_dns(dns), spans);
    let endpoint = FuturesUnordered::from_iter([endpoint]).count();
    let mut api = std::pin::pin!(join(api, endpoint));
    let mut beside = std::pin::pin!(extensions::keep(sandbox, extensions));
    let mut beside_ended = false;
    let mut deliveries = JoinSet::new();
    let mut log = std::pin::pin!(sandbox.log.read_from(output));
    let mut exit = control.wait();
    let (mut api_ended, mut log_ended) = (false, false);
    let mut pacing = std::pin::pin!(sandbox.pace_init(&**control).fuse());
    let web = sandbox.launched.web.get();
    let web = web.map(|web| Box::pin(runtime_api::web::serve(sandbox, &**control, web)).fuse());
    let mut web = web.unwrap_or_else(Fuse::terminated);
    let report = loop {
        let alarm = sandbox.arm();
        let now = sandbox.clock.monotonic_us();
        let pause = Duration::from_micros(alarm.unwrap_or(now).saturating_sub(now));
        tokio::select! {
            report = &mut exit => break report,
            _ = &mut api, if !api_ended => api_ended = true,
            () = &mut log, if !log_ended => log_ended = true,
            () = tokio::time::sleep(pause), if alarm.is_some() => sandbox.on_alarm(),
            () = &mut pacing => {}
            () = &mut web => {}
            () = &mut beside, if !beside_ended => beside_ended = true,
            () = sandbox.wake.notified() => {
                if let Some(hub) = sandbox.log.hub() {
                    hub.deliver_to_new(&mut deliveries, &weak);
                }
            }
        }
    };
    // The processes have exited, but their last output may still be in the pipes, so keep reading.
    let of_function = async {
        if !log_ended {
            log.await;
        }
    };
    let of_extensions = async {
        if !beside_ended {
            beside.await;
        }
    };
    let last_words = join(of_function, of_extensions);
    if tokio::time::timeout(LAST_WORDS, last_words).await.is_err() {
        debug!("the output of a sandbox is still open after its end");
    }
    sandbox.on_exited(report);
    // The last spans of a function that crashed may still be in their socket.
    if !api_ended {
        api.now_or_never();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pool::tests::new_sandbox;
    use crate::worker::tests::lone_worker;

    #[tokio::test]
    async fn however_much_is_to_be_kept_others_may_start() {
        let (worker, key, _dir) = lone_worker().await;
        let engine = &worker.engine;
        let kept = new_sandbox(engine, &key, None, true);
        let mut slots = Vec::new();
        while let Some(slot) = start_slot(engine, &kept).now_or_never() {
            slots.push(slot);
        }
        assert!(!slots.is_empty());
        assert!(engine.starts.slots.budget() > 0);
    }

    #[test]
    fn the_wait_for_an_image_is_short_once_it_is_late() {
        // This is the default of the gateways' `queue_timeout`.
        let queue_timeout = Duration::from_secs(30);
        assert!(image_wait(false, false) >= queue_timeout);
        assert!(image_wait(false, true) < queue_timeout / 10);
        assert_eq!(image_wait(true, true), IMAGE_LIMIT);
    }
}
