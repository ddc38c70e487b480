//! The settings of a version whose sandboxes run several invocations at a time, as in Lambda Managed
//! Instances (ADR 84). Each running invocation occupies one *slot* of its sandbox.

use serde::Deserialize;

use crate::function::FunctionConfig;
use crate::limits::{MANAGED_SYNC_TIMEOUT_MAX_S, MEMORY_PER_VCPU_MIB};

/// The key of [`FunctionConfig::other_fields`] for the capacity provider and its settings.
pub const PROVIDER_CONFIG: &str = "CapacityProviderConfig";
/// The key of [`FunctionConfig::other_fields`] that gives those settings their effect. Earlier
/// builds only stored them, and their versions keep one slot.
pub const MANAGED_MARKER: &str = "ManagedInstances";
/// AWS's default for `ExecutionEnvironmentMemoryGiBPerVCpu`.
pub const GIB_PER_VCPU_DEFAULT: f64 = 2.0;

/// The size of one sandbox of a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SandboxSize {
    /// The maximum number of concurrent invocations. It is at least 1, and at most the memory in MB.
    pub slots: u32,
    /// The CPU quota, in thousandths of a CPU.
    pub cpu_millis: u32,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ProviderConfig {
    lambda_managed_instances_capacity_provider_config: ManagedSettings,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ManagedSettings {
    per_execution_environment_max_concurrency: u32,
    #[serde(rename = "ExecutionEnvironmentMemoryGiBPerVCpu")]
    gib_per_vcpu: f64,
}

impl FunctionConfig {
    /// Whether the limits and the settings of Lambda Managed Instances apply.
    pub fn is_managed(&self) -> bool {
        self.other_fields.contains_key(MANAGED_MARKER)
    }

    /// Returns the size of the version's sandboxes. It parses JSON, so callers keep the result.
    pub fn sandbox_size(&self) -> SandboxSize {
        let text = self.other_fields.get(PROVIDER_CONFIG);
        // Harmless: the API completed and validated the field before it was stored.
        let settings = text
            .filter(|_| self.is_managed())
            .and_then(|text| crate::json::from_str::<ProviderConfig>(text).ok())
            .map(|config| config.lambda_managed_instances_capacity_provider_config);
        match settings {
            Some(ManagedSettings {
                per_execution_environment_max_concurrency: slots @ 2..,
                gib_per_vcpu,
            }) => SandboxSize {
                slots: slots.min(self.memory_mib),
                cpu_millis: cpu_millis(self.memory_mib, gib_per_vcpu),
            },
            Some(_) | None => SandboxSize {
                slots: 1,
                cpu_millis: (self.memory_mib * 1_000).div_ceil(MEMORY_PER_VCPU_MIB),
            },
        }
    }

    /// Returns the timeout of an invocation for which a client waits, in seconds.
    pub fn sync_timeout_s(&self) -> u32 {
        if self.is_managed() {
            self.timeout_s.min(MANAGED_SYNC_TIMEOUT_MAX_S)
        } else {
            self.timeout_s
        }
    }
}

/// Returns the CPU quota of a shared sandbox, in thousandths of a CPU.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the API limits both arguments"
)]
pub fn cpu_millis(memory_mib: u32, gib_per_vcpu: f64) -> u32 {
    (f64::from(memory_mib) * 1_000.0 / (gib_per_vcpu * 1_024.0)).ceil() as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(slots: u32, memory_mib: u32, is_managed: bool) -> FunctionConfig {
        let mut config = FunctionConfig::with_defaults(String::new());
        let text = format!(
            r#"{{"LambdaManagedInstancesCapacityProviderConfig":{{"CapacityProviderArn":"a",
            "ExecutionEnvironmentMemoryGiBPerVCpu":4.0,"PerExecutionEnvironmentMaxConcurrency":{slots}}}}}"#
        );
        config.other_fields.insert(PROVIDER_CONFIG.into(), text);
        if is_managed {
            config
                .other_fields
                .insert(MANAGED_MARKER.into(), "true".into());
        }
        (config.memory_mib, config.timeout_s) = (memory_mib, 1_000);
        config
    }

    #[test]
    fn only_a_managed_version_with_several_slots_shares_its_sandboxes() {
        for (config, expected) in [
            (config(16, 8_192, true), (16, 2_000, 900)),
            (config(1_600, 128, true), (128, 32, 900)),
            (config(1, 1_769, true), (1, 1_000, 900)),
            (config(16, 1_769, false), (1, 1_000, 1_000)),
        ] {
            let SandboxSize { slots, cpu_millis } = config.sandbox_size();
            assert_eq!((slots, cpu_millis, config.sync_timeout_s()), expected);
        }
    }
}
