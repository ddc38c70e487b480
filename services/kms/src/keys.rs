//! Key creation and metadata.

use std::collections::BTreeMap;

use hearth_aws_protocol::types::Blob;
use hearth_kit::{
    Context, Error, NewDocument, StoredDocument, TransactionBuilder, timestamp, too_many_writers,
};

use crate::address::{KeyRef, MULTI_REGION};
use crate::documents::{Key, KeyLifecycleState, KeyMaterial, KeySecrets, Rotation};
use crate::import::IMPORT_SECRET;
use crate::model::{
    CreateKeyRequest, CreateKeyResponse, DescribeKeyRequest, DescribeKeyResponse, KeyListEntry,
    KeyMetadata, ListKeysRequest, ListKeysResponse, MultiRegionConfiguration, MultiRegionKey,
    codes,
};
use crate::pages::{self, LIST};
use crate::specs::{AGREE, ENCRYPT, MAC, SIGN, SYMMETRIC, Spec};
use crate::states::TAGS;
use crate::{invalid, material, policies, unsupported};

/// The maximum number of keys per account. The limit is Hearth's own, since each key is in the
/// replicated state.
const KEYS_MAX: u32 = 10_000;

/// The parameters of a new key.
pub(crate) struct NewKeyParams<'a> {
    pub(crate) spec: Spec,
    pub(crate) usage: &'a str,
    pub(crate) is_external: bool,
    pub(crate) policy: String,
}

impl NewKeyParams<'_> {
    pub(crate) async fn build_document(
        self,
        cx: &Context,
        id: &str,
    ) -> Result<StoredDocument<Key>, Error> {
        let mut secrets = KeySecrets::default();
        let (mut materials, mut public) = (Vec::new(), None);
        if self.is_external {
            let secret = material::random(cx, material::SYMMETRIC_LEN);
            secrets.0.insert(IMPORT_SECRET.to_owned(), secret.into());
        } else {
            let (secret, other) = material::generate_material(cx, self.spec.kind()).await?;
            let material = material::id(id, &secret);
            materials.push(KeyMaterial::current(material.clone()));
            secrets.0.insert(material, secret.into());
            public = other.map(Blob::from);
        }
        let value = Key {
            created_ms: cx.platform.unix_ms(),
            description: String::new(),
            spec: self.spec,
            usage: self.usage.to_owned(),
            is_external: self.is_external,
            is_managed: false,
            is_disabled: false,
            deletion_ms: None,
            policy: self.policy,
            rotation: Rotation::default(),
            materials,
            public,
        };
        Ok(StoredDocument {
            name: id.to_owned(),
            revision: 0,
            value,
            tags: BTreeMap::new(),
            secret: Some(secrets.text()?),
        })
    }
}

/// Adds a new key to a transaction.
pub(crate) fn add(
    plan: &mut TransactionBuilder,
    created: &StoredDocument<Key>,
) -> Result<(), Error> {
    let text = format!("You have reached the maximum number of keys ({KEYS_MAX}).");
    let rejection = Error::new(codes::LIMIT_EXCEEDED, text);
    plan.require_fewer_than::<Key>("", KEYS_MAX, rejection);
    plan.create(NewDocument {
        name: &created.name,
        value: &created.value,
        tags: &created.tags,
        secret: created.secret.as_deref(),
    })
}

/// Returns the spec and the usage that a request chooses.
fn spec_and_usage(input: &CreateKeyRequest) -> Result<(Spec, &str), Error> {
    let name: &str = match (&input.key_spec, &input.customer_master_key_spec) {
        (Some(_), Some(_)) => {
            return Err(invalid(
                "You cannot specify KeySpec and CustomerMasterKeySpec in the same request. \
                 CustomerMasterKeySpec is deprecated.",
            ));
        }
        (Some(name), None) | (None, Some(name)) => name,
        (None, None) => SYMMETRIC,
    };
    let spec = Spec::from_name(name);
    let spec = spec.ok_or_else(|| unsupported(format!("KeySpec {name} is not supported")))?;
    let usage: &str = match &input.key_usage {
        Some(usage) => usage,
        None if spec.is_symmetric() => ENCRYPT,
        None => {
            return Err(invalid(
                "You must specify a KeyUsage value for all KMS keys except for symmetric \
                 encryption keys.",
            ));
        }
    };
    match spec.algorithms(usage) {
        Some(_) => Ok((spec, usage)),
        None => Err(invalid(format!(
            "KeyUsage {usage} is not compatible with KeySpec {name}"
        ))),
    }
}

/// Returns whether the key material of a new key is imported.
fn is_external(input: &CreateKeyRequest) -> Result<bool, Error> {
    if input.custom_key_store_id.is_some() || input.xks_key_id.is_some() {
        let text = "Hearth has no custom key stores.";
        return Err(Error::new(codes::CUSTOM_KEY_STORE_NOT_FOUND, text));
    }
    match input.origin.as_deref() {
        None | Some("AWS_KMS") => Ok(false),
        Some("EXTERNAL") => Ok(true),
        Some(origin) => Err(unsupported(format!(
            "Hearth has no custom key stores. So Origin cannot be {origin}."
        ))),
    }
}

pub(crate) async fn create_key(
    cx: &Context,
    input: CreateKeyRequest,
) -> Result<CreateKeyResponse, Error> {
    let (spec, usage) = spec_and_usage(&input)?;
    let is_external = is_external(&input)?;
    let tags = TAGS.create(input.tags.clone())?;
    let id = match input.multi_region {
        Some(true) => format!("{MULTI_REGION}{}", cx.uuid().replace('-', "")),
        _ => cx.uuid(),
    };
    let address = KeyRef::new(cx.clone(), id);
    let policy = match &input.policy {
        Some(text) => {
            let is_bypassed = input.bypass_policy_lockout_safety_check == Some(true);
            policies::check(&address, text, is_bypassed)?;
            text.clone()
        }
        None => policies::default(cx.account()),
    };
    let design = NewKeyParams {
        spec,
        usage,
        is_external,
        policy,
    };
    let mut created = design.build_document(cx, &address.id).await?;
    created.value.description = input.description.clone().unwrap_or_default();
    created.tags = tags;
    let mut plan = cx.plan();
    add(&mut plan, &created)?;
    if cx.commit(plan).await? {
        Ok(CreateKeyResponse {
            key_metadata: Some(metadata(&address, &created.value)),
        })
    } else {
        Err(too_many_writers())
    }
}

pub(crate) async fn describe_key(
    cx: &Context,
    input: DescribeKeyRequest,
) -> Result<DescribeKeyResponse, Error> {
    let address = KeyRef::resolve(cx, &input.key_id).await?;
    let key = address.key().await?.value;
    Ok(DescribeKeyResponse {
        key_metadata: Some(metadata(&address, &key)),
    })
}

pub(crate) async fn list_keys(
    cx: &Context,
    input: ListKeysRequest,
) -> Result<ListKeysResponse, Error> {
    let now_ms = cx.platform.unix_ms();
    let take = |found: StoredDocument<Key>| {
        let is_there = !found.value.is_deleted(now_ms);
        is_there.then(|| KeyListEntry {
            key_arn: Some(cx.arn("kms", &format!("key/{}", found.name))),
            key_id: Some(found.name),
        })
    };
    let after = pages::after(input.marker.as_deref())?;
    let limit = pages::limit(input.limit, LIST);
    let (keys, next_marker) = cx.list("", after, limit, take).await?;
    Ok(ListKeysResponse {
        keys: Some(keys),
        truncated: Some(next_marker.is_some()),
        next_marker,
    })
}

/// Returns the algorithms that a key supports for `usage`. `None`: the key has a different usage.
pub(crate) fn algorithms(key: &Key, usage: &str) -> Option<Vec<String>> {
    let algorithms = key.spec.algorithms(usage).filter(|_| key.usage == usage)?;
    Some(algorithms.iter().map(|&name| name.to_owned()).collect())
}

/// Returns a key's metadata.
fn metadata(address: &KeyRef, key: &Key) -> KeyMetadata {
    let now_ms = address.home.platform.unix_ms();
    let state = key.state(now_ms);
    let spec = key.spec.name().to_owned();
    let current = key.current();
    let imported = current.filter(|one| key.is_external && one.is_available(now_ms));
    let expires = |material: &KeyMaterial| match material.expires_ms {
        Some(_) => "KEY_MATERIAL_EXPIRES".to_owned(),
        None => "KEY_MATERIAL_DOES_NOT_EXPIRE".to_owned(),
    };
    let origin = if key.is_external {
        "EXTERNAL"
    } else {
        "AWS_KMS"
    };
    let manager = if key.is_managed { "AWS" } else { "CUSTOMER" };
    let is_multi_region = address.id.starts_with(MULTI_REGION);
    KeyMetadata {
        aws_account_id: Some(address.home.account().as_str().to_owned()),
        key_id: Some(address.id.clone()),
        arn: Some(address.arn()),
        creation_date: Some(timestamp(key.created_ms)),
        enabled: Some(state == KeyLifecycleState::Enabled),
        key_state: Some(state.name().to_owned()),
        deletion_date: key.deletion_ms.map(timestamp),
        valid_to: imported.and_then(|one| one.expires_ms).map(timestamp),
        expiration_model: imported.map(expires),
        origin: Some(origin.to_owned()),
        key_manager: Some(manager.to_owned()),
        customer_master_key_spec: Some(spec.clone()),
        key_spec: Some(spec),
        encryption_algorithms: algorithms(key, ENCRYPT),
        signing_algorithms: algorithms(key, SIGN),
        key_agreement_algorithms: algorithms(key, AGREE),
        mac_algorithms: algorithms(key, MAC),
        multi_region: Some(is_multi_region),
        multi_region_configuration: is_multi_region.then(|| primary(address)),
        current_key_material_id: current
            .filter(|_| key.spec.is_symmetric())
            .map(|one| one.id.clone()),
        key_usage: Some(key.usage.clone()),
        description: Some(key.description.clone()),
        ..KeyMetadata::default()
    }
}

/// Returns the multi-Region configuration of a key. A cluster has only one region, so the key is
/// the primary key and has no replicas.
fn primary(address: &KeyRef) -> MultiRegionConfiguration {
    MultiRegionConfiguration {
        multi_region_key_type: Some("PRIMARY".to_owned()),
        primary_key: Some(MultiRegionKey {
            arn: Some(address.arn()),
            region: Some(address.home.region.to_string()),
        }),
        replica_keys: Some(Vec::new()),
    }
}
