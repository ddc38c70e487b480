//! The permissions of other accounts to use a layer version: AddLayerVersionPermission,
//! GetLayerVersionPolicy, RemoveLayerVersionPermission.

use std::collections::BTreeMap;

use hearth_aws_protocol::ApiError;
use hearth_core::error::Error;
use hearth_core::layer::{LayerArn, LayerStatement, LayerVersion};
use hearth_core::policy::{Effect, Policy, PolicyValues, Principal, Statement};
use hearth_kit::{Context, StoredDocument};

use super::errors::api_error;
use super::layers::{own_layer, read, version_number};
use super::resources;
use crate::{
    AddLayerVersionPermissionRequest, AddLayerVersionPermissionResponse,
    GetLayerVersionPolicyRequest, GetLayerVersionPolicyResponse,
    RemoveLayerVersionPermissionRequest, codes,
};

pub(super) async fn add(
    cx: &Context,
    input: AddLayerVersionPermissionRequest,
) -> Result<AddLayerVersionPermissionResponse, ApiError> {
    let layer = own_layer(cx, "AddLayerVersionPermission", &input.layer_name)?;
    let version = version_number(input.version_number)?;
    let id = input.statement_id;
    let statement = LayerStatement {
        principal: input.principal,
        organization: input.organization_id,
    };
    let expected = input.revision_id.as_deref();
    let changed = change(cx, layer, version, |found, next| {
        found.permit(&id, &statement, expected, next)
    })
    .await?;
    let arn = changed.arn(&cx.region).to_string();
    let statement = changed.policy.statements.get(&id);
    Ok(AddLayerVersionPermissionResponse {
        statement: statement.map(|statements| {
            serde_json::to_string(&document(&id, statements, &arn))
                .expect("all keys of this JSON are strings")
        }),
        revision_id: Some(changed.policy.revision_id),
    })
}

pub(super) async fn get(
    cx: &Context,
    input: GetLayerVersionPolicyRequest,
) -> Result<GetLayerVersionPolicyResponse, ApiError> {
    let layer = own_layer(cx, "GetLayerVersionPolicy", &input.layer_name)?;
    let version = version_number(input.version_number)?;
    let found = read(cx, &layer, version).await;
    let found = found.map_err(|error| match error.code() {
        codes::RESOURCE_NOT_FOUND => {
            let arn = LayerArn {
                version: Some(version),
                ..layer
            };
            ApiError::new(
                codes::RESOURCE_NOT_FOUND,
                format!("Layer version {arn} does not exist."),
            )
        }
        _ => error,
    })?;
    if found.policy.is_empty() {
        return Err(ApiError::new(
            codes::RESOURCE_NOT_FOUND,
            "No policy is associated with the given resource.",
        ));
    }
    let arn = found.arn(&cx.region).to_string();
    let all = found.policy.statements.iter();
    let statements = all.map(|(id, fields)| document(id, fields, &arn));
    let policy = Policy::from_statements(statements.collect());
    Ok(GetLayerVersionPolicyResponse {
        policy: Some(policy.text()),
        revision_id: Some(found.policy.revision_id),
    })
}

pub(super) async fn remove(
    cx: &Context,
    input: RemoveLayerVersionPermissionRequest,
) -> Result<(), ApiError> {
    let layer = own_layer(cx, "RemoveLayerVersionPermission", &input.layer_name)?;
    let version = version_number(input.version_number)?;
    let id = input.statement_id;
    let expected = input.revision_id.as_deref();
    change(cx, layer, version, |found, next| {
        found.revoke(&id, expected, next)
    })
    .await?;
    Ok(())
}

/// Changes the policy of a version. `edit` gets the policy's next revision.
async fn change(
    cx: &Context,
    layer: LayerArn,
    version: u64,
    edit: impl Fn(&mut LayerVersion, &str) -> Result<(), Error> + Send + Sync,
) -> Result<LayerVersion, ApiError> {
    let cx = &cx.in_account(&layer.account);
    let name = LayerVersion::document_name(&layer.name, version);
    let arn = LayerArn {
        version: Some(version),
        ..layer
    };
    let missing = || {
        ApiError::new(
            codes::RESOURCE_NOT_FOUND,
            format!("Layer version {arn} does not exist."),
        )
    };
    let next = cx.uuid();
    let change =
        |found: &mut StoredDocument<LayerVersion>| edit(&mut found.value, &next).map_err(api_error);
    let changed = resources::change(cx, &name, missing, change).await?;
    Ok(changed.value)
}

/// Returns a statement in IAM's form.
fn document(id: &str, statements: &LayerStatement, arn: &str) -> Statement {
    let aws = |arn: String| {
        Principal::Named(BTreeMap::from([("AWS".to_owned(), PolicyValues::One(arn))]))
    };
    let principal = match statements.principal.as_str() {
        "*" => Principal::Everybody("*".to_owned()),
        account if account.bytes().all(|b| b.is_ascii_digit()) => {
            aws(format!("arn:aws:iam::{account}:root"))
        }
        arn => aws(arn.to_owned()),
    };
    let organization = statements.organization.iter().map(|organization| {
        let key = "aws:PrincipalOrgID".to_owned();
        let demanded = BTreeMap::from([(key, PolicyValues::One(organization.clone()))]);
        ("StringEquals".to_owned(), demanded)
    });
    Statement {
        sid: Some(id.to_owned()),
        principal: Some(principal),
        action: Some(PolicyValues::One("lambda:GetLayerVersion".to_owned())),
        resource: Some(PolicyValues::One(arn.to_owned())),
        condition: organization.collect(),
        ..Statement::new(Effect::Allow)
    }
}
