//! A function as the cluster stores it: configuration, code by digest, state. The wire formats are
//! elsewhere.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::architecture::MachineCode;
use crate::attached::FunctionSettings;
use crate::ids::{AccountId, Digest, PoolKey, UnixMs, Version, VersionKey};
use crate::isolation::Isolation;
use crate::limits;
use crate::name::{FunctionName, Qualifier};
use crate::provider::WorkerPlacement;
use crate::signing::Signature;
use crate::versions::{Alias, ProvisionedConcurrency, PublishedVersion};

/// How a function's code is packaged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PackageType {
    /// A zip archive.
    #[default]
    Zip,
    /// A container image.
    Image,
}

/// The code of a version: an archive or an image, by digest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CodeRef {
    /// The SHA-256 of the zip archive, which is also its key in the blob store. For an image, the
    /// SHA-256 of its manifest.
    pub digest: Digest,
    /// The size of the zip archive in bytes. It is zero for an image, because images stay in their
    /// registry.
    pub size_bytes: u64,
    /// The size of the unpacked code in bytes, as the archive declares it. Zero if the size was not
    /// read from the archive.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub unpacked_bytes: u64,
    /// The container image reference as given in the request. Its tag may have moved to another
    /// image since, so `digest` decides which image is run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// The result of verifying the archive's code signature. It is set only if the gateway found a
    /// signature and has signing profiles to check it against.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signed: Option<Signature>,
    /// ARN of the key that AWS would encrypt the archive with (`SourceKMSKeyArn`). Here it is only
    /// shown and has no effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kms_key: Option<String>,
    /// The machine code of the package, if all of it is for one CPU architecture.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine_code: Option<Box<MachineCode>>,
}

impl CodeRef {
    /// Returns a reference to a zip archive of which only the digest and the size are known.
    pub fn archive(digest: Digest, size_bytes: u64) -> Self {
        Self {
            digest,
            size_bytes,
            unpacked_bytes: 0,
            image: None,
            signed: None,
            kms_key: None,
            machine_code: None,
        }
    }

    /// Returns AWS's `CodeSha256`: the digest in base64 for an archive, and in hexadecimal for an
    /// image.
    pub fn code_sha256(&self) -> String {
        match self.image {
            Some(_) => self.digest.to_string(),
            None => self.digest.base64(),
        }
    }
}

/// The configuration that a user sets. Each version has its own snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FunctionConfig {
    /// The runtime's name (`python3.11`); absent for images.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runtime: Option<String>,
    /// The handler in the runtime's own notation; absent for images.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handler: Option<String>,
    /// ARN of the execution role.
    pub role: String,
    /// Free text, may be empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// The invocation timeout, in seconds.
    pub timeout_s: u32,
    /// The memory limit of a sandbox, in MB. The sandbox's CPU share is proportional to it.
    pub memory_mib: u32,
    /// Size of /tmp, MB.
    pub ephemeral_storage_mib: u32,
    /// The environment variables. `None` if the user never set any, which AWS's API shows
    /// differently from an empty map.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub environment: Option<BTreeMap<String, String>>,
    /// The encrypted environment variables, in place of `environment`. The Raft log, snapshots and
    /// backups store them in this form, and controllers decrypt them for the nodes that need them.
    /// If this field is set anywhere else, the decryption key is missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sealed_environment: Option<String>,
    /// How the code is packaged.
    pub package_type: PackageType,
    /// Instruction sets (`x86_64`).
    pub architectures: Vec<String>,
    /// Layer version ARNs in the order they are merged.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub layers: Vec<String>,
    /// The archives of the layers, in the order of `layers`. A function keeps its archive even
    /// after the layer version is deleted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub layer_contents: Vec<CodeRef>,
    /// The remaining API fields, validated and stored as JSON text under their names in the API
    /// model. Workers apply `ImageConfig`. `DeadLetterConfig` is the destination of failed events.
    /// `TenancyConfig` gives each tenant its own sandboxes. `VpcConfig` names the sandboxes'
    /// network. The other fields have no effect.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub other_fields: BTreeMap<String, String>,
    /// The workers that the function may run on, as a copy of its capacity provider's selector. The
    /// controllers update the copy when the provider changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<Box<WorkerPlacement>>,
}

impl FunctionConfig {
    /// Whether this is a version that was published with SnapStart. The controllers set the key
    /// (`controller/src/state/snap_start.rs`).
    pub fn has_snap_start(&self) -> bool {
        self.other_fields.contains_key("SnapStartFallback")
    }

    /// Returns a configuration with AWS's defaults.
    pub fn with_defaults(role: String) -> Self {
        Self {
            runtime: None,
            handler: None,
            role,
            description: String::new(),
            timeout_s: limits::TIMEOUT_DEFAULT_S,
            memory_mib: limits::MEMORY_DEFAULT_MIB,
            ephemeral_storage_mib: limits::EPHEMERAL_STORAGE_DEFAULT_MIB,
            environment: None,
            sealed_environment: None,
            package_type: PackageType::Zip,
            architectures: vec!["x86_64".into()],
            layers: Vec::new(),
            layer_contents: Vec::new(),
            other_fields: BTreeMap::new(),
            placement: None,
        }
    }

    /// Returns the operator's substitute for the declared runtime, if one applied when the runtime
    /// was set.
    pub fn runtime_substitute(&self) -> Option<&str> {
        let name = self.other_fields.get(RUNTIME_SUBSTITUTE)?;
        Some(name.trim_matches('"'))
    }

    /// Returns the runtime that runs the function. `None` for images.
    pub fn effective_runtime(&self) -> Option<&str> {
        self.runtime_substitute().or(self.runtime.as_deref())
    }

    /// Returns the ARN of the capacity provider that the configuration references.
    pub fn provider(&self) -> Option<String> {
        provider(&self.other_fields)
    }

    /// Returns the ARN of the dead-letter queue or topic for failed events. An empty ARN counts as
    /// none, because that is how an update removes it.
    pub fn dead_letter(&self) -> Option<String> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct DeadLetterConfig {
            target_arn: Option<String>,
        }
        let text = self.other_fields.get("DeadLetterConfig")?;
        // Harmless: the API validated the field against the model before it was stored.
        let config: DeadLetterConfig = crate::json::from_str(text).ok()?;
        config.target_arn.filter(|arn| !arn.is_empty())
    }
}

/// The key of [`FunctionConfig::other_fields`] for the runtime that runs in place of the declared one.
pub const RUNTIME_SUBSTITUTE: &str = "RuntimeSubstitute";

/// The message for callers of a function when the cluster does not have the key for its encrypted
/// variables.
pub const ENVIRONMENT_IS_ENCRYPTED: &str = "Lambda was unable to decrypt the environment variables because KMS access was denied. Please check the function's KMS key settings.";

/// The fields of an update request. Other fields are left unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigPatch {
    /// See [`FunctionConfig::runtime`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runtime: Option<String>,
    /// See [`FunctionConfig::handler`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handler: Option<String>,
    /// See [`FunctionConfig::role`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// See [`FunctionConfig::description`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// See [`FunctionConfig::timeout_s`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_s: Option<u32>,
    /// See [`FunctionConfig::memory_mib`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_mib: Option<u32>,
    /// See [`FunctionConfig::ephemeral_storage_mib`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ephemeral_storage_mib: Option<u32>,
    /// See [`FunctionConfig::environment`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub environment: Option<BTreeMap<String, String>>,
    /// See [`FunctionConfig::sealed_environment`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sealed_environment: Option<String>,
    /// The layers that replace the current ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layers: Option<ReferencedLayers>,
    /// The worker selector of the capacity provider, if `other_fields` names a provider. See
    /// [`FunctionConfig::placement`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<Box<WorkerPlacement>>,
    /// See [`FunctionConfig::other_fields`]. A field in the request replaces the current one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub other_fields: BTreeMap<String, String>,
}

/// Layer versions that a function references.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReferencedLayers {
    /// See [`FunctionConfig::layers`].
    pub arns: Vec<String>,
    /// See [`FunctionConfig::layer_contents`].
    pub contents: Vec<CodeRef>,
}

/// Returns the ARN of the capacity provider from the stored fields.
fn provider(other_fields: &BTreeMap<String, String>) -> Option<String> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct ProviderReference {
        capacity_provider_arn: String,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct CapacityProviderConfig {
        lambda_managed_instances_capacity_provider_config: ProviderReference,
    }
    // Harmless: the API validated the field against the model before it was stored.
    let config: CapacityProviderConfig =
        crate::json::from_str(other_fields.get(crate::sharing::PROVIDER_CONFIG)?).ok()?;
    let named = config.lambda_managed_instances_capacity_provider_config;
    Some(named.capacity_provider_arn)
}

impl ConfigPatch {
    /// Returns the ARN of the capacity provider that the patch references.
    pub fn provider(&self) -> Option<String> {
        provider(&self.other_fields)
    }

    /// Applies the patch's fields to `config`.
    pub fn apply_to(&self, config: &mut FunctionConfig) {
        fn set<T: Clone>(to: &mut T, from: Option<&T>) {
            if let Some(value) = from {
                *to = value.clone();
            }
        }
        if self.runtime.is_some() {
            config.runtime.clone_from(&self.runtime);
            config.other_fields.remove(RUNTIME_SUBSTITUTE);
        }
        if self.handler.is_some() {
            config.handler.clone_from(&self.handler);
        }
        if self.environment.is_some() || self.sealed_environment.is_some() {
            config.environment.clone_from(&self.environment);
            config
                .sealed_environment
                .clone_from(&self.sealed_environment);
        }
        set(&mut config.role, self.role.as_ref());
        set(&mut config.description, self.description.as_ref());
        set(&mut config.timeout_s, self.timeout_s.as_ref());
        set(&mut config.memory_mib, self.memory_mib.as_ref());
        set(
            &mut config.ephemeral_storage_mib,
            self.ephemeral_storage_mib.as_ref(),
        );
        if let Some(layers) = &self.layers {
            config.layers.clone_from(&layers.arns);
            config.layer_contents.clone_from(&layers.contents);
        }
        if self.placement.is_some() {
            config.placement.clone_from(&self.placement);
        }
        config.other_fields.extend(
            self.other_fields
                .iter()
                .map(|(k, v)| (k.clone(), v.clone())),
        );
    }
}

/// The lifecycle state of a function, which determines whether it can be invoked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// The function is being created; invocations are rejected.
    Pending,
    /// At least one worker holds the code, unpacked and valid.
    Active,
    /// The function could not be created.
    Failed(StateReason),
}

/// The result of the last update.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpdateStatus {
    /// The function is still being created and was never updated.
    None,
    /// The update is in progress. Invocations still run the previous code and configuration.
    InProgress,
    /// The update has completed. Invocations run the new code and configuration.
    Successful,
    /// The update failed. Invocations still run the previous code and configuration.
    Failed(StateReason),
}

/// The reason for a state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateReason {
    /// AWS's code (`InvalidRuntime`, `InvalidZipFileException`, ...).
    pub code: String,
    /// A human-readable message that says what to do next.
    pub message: String,
}

/// One version: a snapshot of code and configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FunctionVersion {
    /// The version: `$LATEST` or a number.
    pub version: Version,
    /// The Raft log index of the version's last change. Sandboxes are keyed by version and
    /// generation, so a change leads to new sandboxes.
    pub generation: u64,
    pub config: FunctionConfig,
    pub code: CodeRef,
    /// The time of the last change.
    pub last_modified: UnixMs,
    /// The revision, which changes with every mutation.
    pub revision_id: String,
}

/// A Lambda function with all its versions, aliases and settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Function {
    /// The owner.
    pub account: AccountId,
    pub name: FunctionName,
    /// `$LATEST` as the API shows it.
    pub latest: FunctionVersion,
    /// `$LATEST` as invocations run it. It differs from `latest` while an update is in progress or
    /// after one failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serving: Option<FunctionVersion>,
    /// Whether the function can be invoked.
    pub state: State,
    /// The result of the last update.
    pub update: UpdateStatus,
    /// Reserved concurrency, when set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reserved_concurrency: Option<u32>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    /// Published versions, by number.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub versions: BTreeMap<u64, PublishedVersion>,
    /// The highest version number ever assigned. Numbers are never reused. Zero before the first.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub last_version: u64,
    /// Aliases, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub aliases: BTreeMap<String, Alias>,
    /// The provisioned concurrency settings, by the version or alias that they were requested for.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub provisioned: BTreeMap<Qualifier, ProvisionedConcurrency>,
    /// The settings besides code and configuration, such as resource policies and URLs, of the
    /// function, its versions and aliases.
    #[serde(default, skip_serializing_if = "FunctionSettings::is_empty")]
    pub attached: FunctionSettings,
    /// The operator's requirements, copied from the account and the cluster.
    #[serde(default, skip_serializing_if = "Isolation::is_default")]
    pub isolation: Isolation,
    /// Log index of the newest change of versions, aliases, concurrency, tags or other settings.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub changed: u64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
fn is_zero(n: &u64) -> bool {
    *n == 0
}

impl Function {
    /// Returns a pending function that has only `$LATEST`.
    pub fn new(account: AccountId, name: FunctionName, latest: FunctionVersion) -> Self {
        Self {
            account,
            name,
            latest,
            serving: None,
            state: State::Pending,
            update: UpdateStatus::None,
            reserved_concurrency: None,
            tags: BTreeMap::new(),
            versions: BTreeMap::new(),
            last_version: 0,
            aliases: BTreeMap::new(),
            provisioned: BTreeMap::new(),
            attached: FunctionSettings::default(),
            isolation: Isolation::default(),
            changed: 0,
        }
    }

    /// Returns the key of a version's sandboxes.
    pub fn version_key(&self, version: &FunctionVersion) -> VersionKey {
        VersionKey {
            account: self.account.clone(),
            function: self.name.clone(),
            version: version.version,
            generation: version.generation,
            tenant: None,
        }
    }

    /// Returns the function's on-demand concurrency pool: its reserved pool if it has reserved
    /// concurrency, else the account's unreserved pool. Invocations use it when no provisioned
    /// permit is free.
    pub fn pool(&self) -> PoolKey {
        match self.reserved_concurrency {
            Some(_) => PoolKey::reserved(&self.account, &self.name),
            None => PoolKey::unreserved(&self.account),
        }
    }
}
