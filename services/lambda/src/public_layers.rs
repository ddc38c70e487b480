//! Builds well-known public layers on first use, and stores them under their publishers' ARNs.

use std::time::Duration;

use hearth_aws_protocol::ApiError;
use hearth_core::ids::UnixMs;
use hearth_core::layer::{LayerArn, LayerDescription, LayerPolicy, LayerVersion};
use hearth_core::public_layer;
use hearth_kit::{Context, NewDocument};

use crate::code_source;
use crate::errors::{from_kit_error, invalid, too_busy};
use crate::part::lambda;
use crate::resources::{commit, find};

/// The time limit of a build, and of the wait for other builds. A build takes seconds.
const BUILD_LIMIT: Duration = Duration::from_secs(180);

/// Returns a layer version. A missing version is built first, if it has a recipe.
pub(crate) async fn find_or_build(
    cx: &Context,
    arn: &LayerArn,
) -> Result<Option<LayerVersion>, ApiError> {
    let found = read(cx, arn).await?;
    let is_buildable = *arn.region == *cx.region && public_layer::recipe(arn).is_some();
    if found.is_some() || !is_buildable || lambda(cx).public_layers.is_none() {
        return Ok(found);
    }
    // The task outlives a client that times out, so that its retry finds the layer. It is limited
    // in time, and only the holder of the lock starts one.
    let lock = lambda(cx).public_layers.clone().unwrap_or_default();
    let locked = tokio::time::timeout(BUILD_LIMIT, lock.lock_owned())
        .await
        .map_err(|_| too_busy())?;
    if let Some(found) = read(cx, arn).await? {
        return Ok(Some(found));
    }
    let (own_cx, own_arn) = (cx.clone(), arn.clone());
    let building = tokio::spawn(async move {
        let _locked = locked;
        build_and_store(&own_cx, &own_arn).await
    });
    building.await.map_err(|_| too_busy())??;
    read(cx, arn).await
}

async fn read(cx: &Context, arn: &LayerArn) -> Result<Option<LayerVersion>, ApiError> {
    let name = LayerVersion::document_name(&arn.name, arn.version.unwrap_or(0));
    let found = find::<LayerVersion>(&cx.in_account(&arn.account), &name).await?;
    Ok(found.map(|found| found.value))
}

async fn build_and_store(cx: &Context, arn: &LayerArn) -> Result<(), ApiError> {
    let owner = cx.in_account(&arn.account);
    let version = arn.version.unwrap_or(0);
    let name = LayerVersion::document_name(&arn.name, version);
    let zip = build(cx, arn).await.map_err(|reason| {
        let text = format!(
            "The layer {arn} could not be built from its packages: {reason}. An operator can run \
             `hearth layers import {arn}` on a machine that reaches the package registry."
        );
        lambda(cx).notices.post(&text);
        invalid(text)
    })?;
    let new = LayerVersion {
        account: arn.account.clone(),
        name: arn.name.clone(),
        version,
        content: code_source::keep(cx, zip.into(), true).await?,
        description: LayerDescription {
            text: "Built by Hearth from public packages".to_owned(),
            ..LayerDescription::default()
        },
        created: UnixMs(cx.platform.unix_ms()),
        policy: LayerPolicy::public(),
    };
    let mut plan = owner.plan();
    let document = NewDocument::new(&name, &new);
    plan.create(document).map_err(from_kit_error)?;
    // If another gateway was faster, its version is the one to use.
    commit(&owner, plan).await.map(drop)
}

async fn build(cx: &Context, arn: &LayerArn) -> Result<Vec<u8>, String> {
    let dir = tempfile::tempdir().map_err(|error| format!("no temporary directory: {error}"))?;
    let (file, arn) = (dir.path().join("layer.zip"), arn.to_string());
    let arguments = [
        "layers".as_ref(),
        "build".as_ref(),
        arn.as_ref(),
        file.as_os_str(),
    ];
    hearth_node::subcommand::run(&arguments, BUILD_LIMIT, |line| {
        lambda(cx).notices.post(line)
    })
    .await?;
    tokio::fs::read(file)
        .await
        .map_err(|error| error.to_string())
}
