//! The settings of a function with a capacity provider, whose sandboxes run several invocations at
//! a time (ADR 84): their defaults, limits and conflicts.

use hearth_aws_protocol::ApiError;
use hearth_core::function::{ConfigPatch, FunctionConfig};
use hearth_core::limits::{
    MANAGED_MEMORY_MAX_MIB, MANAGED_SYNC_TIMEOUT_MAX_S, MANAGED_TIMEOUT_MAX_S, MEMORY_MAX_MIB,
    SLOTS_MAX,
};
use hearth_core::sharing::{GIB_PER_VCPU_DEFAULT, MANAGED_MARKER, PROVIDER_CONFIG, cpu_millis};
use serde_json::json;

use crate::dependent_members::{LOGGING, SNAP_START, member, wants_snapshots};
use crate::errors::invalid;
use crate::names::unsigned;
use crate::{CapacityProviderConfig, LoggingConfig, SnapStart};

/// The largest timeout and memory size of a function.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) timeout_s: u32,
    pub(crate) memory_mib: u32,
}

impl Limits {
    /// An operator who allows less than AWS's 15 minutes limits all functions.
    pub(crate) fn new(is_managed: bool, operator_timeout_s: u32) -> Self {
        let is_extended = is_managed && operator_timeout_s >= MANAGED_SYNC_TIMEOUT_MAX_S;
        Self {
            timeout_s: if is_extended {
                MANAGED_TIMEOUT_MAX_S
            } else {
                operator_timeout_s
            },
            memory_mib: if is_managed {
                MANAGED_MEMORY_MAX_MIB
            } else {
                MEMORY_MAX_MIB
            },
        }
    }
}

/// Returns the default number of slots for one vCPU, from the runtimes' pages in the guide of Lambda
/// Managed Instances. `None`: the runtime's client takes one event at a time.
fn slots_per_vcpu(runtime: Option<&str>) -> Option<u32> {
    let Some(runtime) = runtime.filter(|name| !name.starts_with("provided")) else {
        return Some(8);
    };
    let is_since = |prefix: &str, first: u32| {
        let version = runtime
            .strip_prefix(prefix)
            .and_then(|rest| rest.split('.').next());
        version.is_some_and(|version| version.parse().is_ok_and(|n: u32| n >= first))
    };
    let defaults = [("nodejs", 22, 64), ("python3.", 9, 16), ("java", 17, 32)];
    let found = defaults
        .into_iter()
        .find(|(prefix, first, _)| is_since(prefix, *first));
    found.map(|(.., slots)| slots)
}

/// Fills in the defaults of the provider's settings, and gives them their effect.
fn complete(config: &mut FunctionConfig) {
    let Some(mut provider) =
        member::<CapacityProviderConfig>(&config.other_fields, PROVIDER_CONFIG)
    else {
        return;
    };
    let settings = &mut provider.lambda_managed_instances_capacity_provider_config;
    let gib_per_vcpu = settings
        .execution_environment_memory_gib_per_vcpu
        .get_or_insert(GIB_PER_VCPU_DEFAULT);
    let cpu_millis = cpu_millis(config.memory_mib, *gib_per_vcpu);
    let slots =
        slots_per_vcpu(config.effective_runtime()).map_or(1, |slots| slots * cpu_millis / 1_000);
    let slots = i32::try_from(slots.clamp(1, SLOTS_MAX)).expect("the limit is small");
    settings
        .per_execution_environment_max_concurrency
        .get_or_insert(slots);

    let fields = &mut config.other_fields;
    fields.insert(
        PROVIDER_CONFIG.into(),
        hearth_core::json::sorted_text(&json!(provider)),
    );
    fields.insert(MANAGED_MARKER.into(), "true".into());
}

/// Rejects the settings that a shared sandbox cannot keep.
fn check(config: &FunctionConfig) -> Result<(), ApiError> {
    let provider = member::<CapacityProviderConfig>(&config.other_fields, PROVIDER_CONFIG);
    let settings =
        provider.map(|provider| provider.lambda_managed_instances_capacity_provider_config);
    let slots = settings.and_then(|settings| settings.per_execution_environment_max_concurrency);
    let Some(slots @ 2..) = slots.filter(|_| config.is_managed()).map(unsigned) else {
        return Ok(());
    };
    if slots > config.memory_mib {
        return Err(invalid(format!(
            "PerExecutionEnvironmentMaxConcurrency of {slots} needs a MemorySize of at least {slots} MB."
        )));
    }
    if wants_snapshots(member::<SnapStart>(&config.other_fields, SNAP_START).as_ref()) {
        return Err(invalid(
            "SnapStart is not supported for sandboxes that run several invocations. Turn it off, or set PerExecutionEnvironmentMaxConcurrency to 1.",
        ));
    }
    Ok(())
}

/// Completes and checks the configuration of a new function. Shared sandboxes log in JSON by
/// default, because each record then names its request.
pub(crate) fn complete_creation(config: &mut FunctionConfig) -> Result<(), ApiError> {
    complete(config);
    let mut logging: LoggingConfig = member(&config.other_fields, LOGGING).unwrap_or_default();
    if config.sandbox_size().slots > 1 && logging.log_format.is_none() {
        logging.log_format = Some("JSON".to_owned());
        let text = hearth_core::json::sorted_text(&json!(logging));
        config.other_fields.insert(LOGGING.into(), text);
    }
    check(config)
}

/// Whether an update needs [`complete_update`].
pub(crate) fn is_affected_by(patch: &ConfigPatch) -> bool {
    let has = |name| patch.other_fields.contains_key(name);
    patch.memory_mib.is_some() || has(PROVIDER_CONFIG) || has(SNAP_START)
}

/// Completes and checks an update of the configuration `config`.
pub(crate) fn complete_update(
    mut config: FunctionConfig,
    patch: &mut ConfigPatch,
) -> Result<(), ApiError> {
    patch.apply_to(&mut config);
    if patch.other_fields.contains_key(PROVIDER_CONFIG) {
        complete(&mut config);
        for name in [PROVIDER_CONFIG, MANAGED_MARKER] {
            let field = config.other_fields.get_key_value(name);
            patch
                .other_fields
                .extend(field.map(|(name, text)| (name.clone(), text.clone())));
        }
    }
    check(&config)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(runtime: Option<&str>, memory_mib: u32, settings: &str) -> FunctionConfig {
        let mut config = FunctionConfig::with_defaults(String::new());
        (config.runtime, config.memory_mib) = (runtime.map(str::to_owned), memory_mib);
        let text = format!(
            r#"{{"LambdaManagedInstancesCapacityProviderConfig":{{"CapacityProviderArn":"a"{settings}}}}}"#
        );
        config.other_fields.insert(PROVIDER_CONFIG.into(), text);
        config
    }

    #[test]
    fn the_default_number_of_slots_follows_the_runtime_and_the_vcpus() {
        for (runtime, memory_mib, slots) in [
            (Some("nodejs24.x"), 2_048, 64),
            (Some("nodejs22.x"), 32_768, 1_024),
            (Some("nodejs20.x"), 2_048, 1),
            (Some("python3.13"), 4_096, 32),
            (Some("python3.13"), 128, 1),
            (Some("python3.8"), 2_048, 1),
            (Some("java21"), 2_048, 32),
            (Some("java8.al2"), 2_048, 1),
            (Some("ruby3.4"), 2_048, 1),
            (Some("provided.al2023"), 2_048, 8),
            (None, 2_048, 8),
        ] {
            let mut config = config(runtime, memory_mib, "");
            complete_creation(&mut config).unwrap();
            assert_eq!(config.sandbox_size().slots, slots, "{runtime:?}");
            assert_eq!(config.other_fields.contains_key(LOGGING), slots > 1);
        }
    }

    #[test]
    fn an_older_function_shares_only_after_its_provider_is_sent_again() {
        let settings = r#","PerExecutionEnvironmentMaxConcurrency":200"#;
        let old = config(Some("nodejs24.x"), 512, settings);
        let mut patch = ConfigPatch {
            memory_mib: Some(128),
            ..ConfigPatch::default()
        };
        complete_update(old.clone(), &mut patch).unwrap();
        assert!(patch.other_fields.is_empty());

        patch.other_fields.clone_from(&old.other_fields);
        let error = complete_update(old.clone(), &mut patch).unwrap_err();
        assert!(error.message().ends_with("at least 200 MB."));
        patch.memory_mib = None;
        complete_update(old.clone(), &mut patch).unwrap();
        let mut new = old;
        patch.apply_to(&mut new);
        assert_eq!(new.sandbox_size().slots, 200);
    }
}
