//! Rotation: a key gets new material, and the former material still decrypts.

use hearth_kit::{Context, Error, Found, timestamp};

use crate::address::Address;
use crate::documents::{Key, Material, Role, Secrets, State};
use crate::model::{
    DisableKeyRotationRequest, EnableKeyRotationRequest, GetKeyRotationStatusRequest,
    GetKeyRotationStatusResponse, ListKeyRotationsRequest, ListKeyRotationsResponse,
    RotateKeyOnDemandRequest, RotateKeyOnDemandResponse, RotationsListEntry, codes,
};
use crate::pages::{self, LIST};
use crate::{material, states, unsupported};

pub(crate) const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
/// The time between two rotations, if the request does not say.
pub(crate) const YEAR_DAYS: i32 = 365;
/// Rotations on demand of one key, as recorded on AWS. The documentation has 25 by now.
const ON_DEMAND_MAX: u32 = 10;

/// Returns the time some days after another one.
pub(crate) fn after_days(now_ms: u64, days: i32) -> u64 {
    now_ms.saturating_add(u64::from(days.unsigned_abs()) * DAY_MS)
}

/// Refuses keys that cannot be rotated. AWS sends no text.
fn check_symmetric(key: &Key) -> Result<(), Error> {
    match key.spec.is_symmetric() {
        true => Ok(()),
        false => Err(unsupported("")),
    }
}

/// Makes other material the current one: the one that waits for it, or new bytes.
fn rotate(cx: &Context, found: &mut Found<Key>, is_on_demand: bool) -> Result<(), Error> {
    let key = &mut found.value;
    for one in key
        .materials
        .iter_mut()
        .filter(|one| one.role == Role::Current)
    {
        one.role = Role::Former;
    }
    if !key.materials.iter().any(|one| one.role == Role::Pending) {
        let secret = material::random(cx, material::SYMMETRIC_LEN);
        let id = material::id(&found.name, &secret);
        key.materials.push(Material::current(id.clone()));
        let mut secrets = Secrets::of(found)?;
        secrets.0.insert(id, secret.into());
        found.secret = Some(secrets.text()?);
    }
    // The newest material is the last one.
    if let Some(newest) = found.value.materials.last_mut() {
        newest.role = Role::Current;
        newest.rotated_ms = Some(cx.platform.unix_ms());
        newest.was_on_demand = is_on_demand;
    }
    Ok(())
}

/// Whether the next rotation is due. A disabled key is rotated as soon as it is enabled again.
pub(crate) fn is_due(key: &Key, now_ms: u64) -> bool {
    let is_past = key.rotation.next_ms.is_some_and(|next| next <= now_ms);
    is_past && key.state(now_ms) == State::Enabled
}

/// Does the work on a key that is due by the clock: forgets imported material that has expired, and
/// rotates the key.
pub(crate) fn keep_up(cx: &Context, found: &mut Found<Key>) -> Result<(), Error> {
    let now_ms = cx.platform.unix_ms();
    let expired = found.value.materials.iter();
    let expired = expired.filter(|one| !one.is_there(now_ms));
    let expired: Vec<String> = expired.map(|one| one.id.clone()).collect();
    let mut secrets = Secrets::of(found)?;
    for id in &expired {
        found.value.forget(id);
        secrets.0.remove(id);
    }
    found.secret = Some(secrets.text()?);
    if !is_due(&found.value, now_ms) {
        return Ok(());
    }
    let period = found.value.rotation.period_days.unwrap_or(YEAR_DAYS);
    found.value.rotation.next_ms = Some(after_days(now_ms, period));
    rotate(cx, found, false)
}

pub(crate) async fn enable_key_rotation(
    cx: &Context,
    input: EnableKeyRotationRequest,
) -> Result<(), Error> {
    let now_ms = cx.platform.unix_ms();
    let set = |_: &Address, found: &mut Found<Key>| {
        check_symmetric(&found.value)?;
        if found.value.is_external {
            return Err(unsupported(""));
        }
        let rotation = &mut found.value.rotation;
        let period = input.rotation_period_in_days;
        let period = period.or(rotation.period_days).unwrap_or(YEAR_DAYS);
        if rotation.next_ms.is_none() || rotation.period_days != Some(period) {
            rotation.next_ms = Some(after_days(now_ms, period));
        }
        rotation.period_days = Some(period);
        Ok(())
    };
    let changed = states::change(cx, &input.key_id, &[], set).await;
    changed.map(drop)
}

pub(crate) async fn disable_key_rotation(
    cx: &Context,
    input: DisableKeyRotationRequest,
) -> Result<(), Error> {
    let set = |_: &Address, found: &mut Found<Key>| {
        check_symmetric(&found.value)?;
        found.value.rotation.next_ms = None;
        found.value.rotation.period_days = None;
        Ok(())
    };
    let changed = states::change(cx, &input.key_id, &[], set).await;
    changed.map(drop)
}

pub(crate) async fn get_key_rotation_status(
    cx: &Context,
    input: GetKeyRotationStatusRequest,
) -> Result<GetKeyRotationStatusResponse, Error> {
    let address = Address::of(cx, &input.key_id).await?;
    let key = address.key().await?.value;
    check_symmetric(&key)?;
    // "While the KMS key is pending deletion, its key rotation status is `false`."
    let next_ms = key.rotation.next_ms.filter(|_| key.deletion_ms.is_none());
    Ok(GetKeyRotationStatusResponse {
        key_rotation_enabled: Some(next_ms.is_some()),
        key_id: Some(address.arn()),
        rotation_period_in_days: key.rotation.period_days.filter(|_| next_ms.is_some()),
        next_rotation_date: next_ms.map(timestamp),
        // A rotation has ended before its answer is sent.
        on_demand_rotation_start_date: None,
    })
}

pub(crate) async fn rotate_key_on_demand(
    cx: &Context,
    input: RotateKeyOnDemandRequest,
) -> Result<RotateKeyOnDemandResponse, Error> {
    let now_ms = cx.platform.unix_ms();
    let set = |address: &Address, found: &mut Found<Key>| {
        let key = &mut found.value;
        check_symmetric(key)?;
        let is_next = |one: &Material| one.role == Role::Pending && one.is_there(now_ms);
        if key.is_external && !key.materials.iter().any(is_next) {
            let text = format!(
                "No available key material pending rotation for the key: {}.",
                address.arn()
            );
            return Err(Error::new(codes::KMS_INVALID_STATE, text));
        }
        if key.rotation.on_demand >= ON_DEMAND_MAX {
            let text = format!(
                "The on-demand rotations limit has been reached for the given keyId. No more \
                 on-demand rotations can be performed for this key: {}",
                address.arn()
            );
            return Err(Error::new(codes::LIMIT_EXCEEDED, text));
        }
        key.rotation.on_demand += 1;
        rotate(cx, found, true)
    };
    let (address, ()) = states::change(cx, &input.key_id, &[], set).await?;
    Ok(RotateKeyOnDemandResponse {
        key_id: Some(address.arn()),
    })
}

/// Returns material as lists of rotations show it.
fn entry(arn: &str, key: &Key, one: &Material, now_ms: u64) -> RotationsListEntry {
    let state = match one.role {
        Role::Current => "CURRENT",
        Role::Former => "NON_CURRENT",
        Role::Pending => "PENDING_ROTATION",
    };
    let import = match one.is_there(now_ms) {
        true => "IMPORTED",
        false => "PENDING_IMPORT",
    };
    let expiration = match one.expires_ms {
        Some(_) => "KEY_MATERIAL_EXPIRES",
        None => "KEY_MATERIAL_DOES_NOT_EXPIRE",
    };
    let kind = if one.was_on_demand {
        "ON_DEMAND"
    } else {
        "AUTOMATIC"
    };
    let imported = |text: &str| key.is_external.then(|| text.to_owned());
    RotationsListEntry {
        key_id: Some(arn.to_owned()),
        key_material_id: Some(one.id.clone()),
        key_material_description: one.description.clone(),
        import_state: imported(import),
        key_material_state: Some(state.to_owned()),
        expiration_model: imported(expiration),
        valid_to: one.expires_ms.map(timestamp),
        rotation_date: one.rotated_ms.map(timestamp),
        rotation_type: one.rotated_ms.map(|_| kind.to_owned()),
    }
}

/// Lists the rotations of a key, or all its material.
pub(crate) async fn list_key_rotations(
    cx: &Context,
    input: ListKeyRotationsRequest,
) -> Result<ListKeyRotationsResponse, Error> {
    let address = Address::of_own(cx, &input.key_id).await?;
    let key = address.key().await?.value;
    check_symmetric(&key)?;
    let is_whole = input.include_key_material.as_deref() == Some("ALL_KEY_MATERIAL");
    let (arn, now_ms) = (address.arn(), cx.platform.unix_ms());
    let listed = key.materials.iter();
    let listed = listed.filter(|one| is_whole || one.rotated_ms.is_some());
    let listed = listed.map(|one| entry(&arn, &key, one, now_ms));
    let listed: Vec<RotationsListEntry> = listed.collect();
    let place = (input.marker.as_deref(), pages::limit(input.limit, LIST));
    let (rotations, next_marker) = pages::cut(listed, |one| one.key_material_id.as_deref(), place)?;
    Ok(ListKeyRotationsResponse {
        rotations: Some(rotations),
        truncated: Some(next_marker.is_some()),
        next_marker,
    })
}
