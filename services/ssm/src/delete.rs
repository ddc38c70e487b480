//! DeleteParameter and DeleteParameters.

use std::collections::BTreeSet;

use hearth_kit::{Context, Error, transact};

use crate::documents::{Parameter, StoredVersion};
use crate::model::{
    DeleteParameterRequest, DeleteParameterResult, DeleteParametersRequest, DeleteParametersResult,
};
use crate::names::{ParameterName, ParameterRef};
use crate::not_found;

/// Deletes a parameter with all its versions.
pub(crate) async fn delete_parameter(
    cx: &Context,
    input: DeleteParameterRequest,
) -> Result<DeleteParameterResult, Error> {
    let name = input.name.as_str();
    let name = ParameterRef::parse_unversioned(cx.scope(), name)?;
    if delete(cx, &name).await? {
        Ok(DeleteParameterResult::default())
    } else {
        Err(not_found())
    }
}

/// Deletes several parameters, and lists those that do not exist.
pub(crate) async fn delete_parameters(
    cx: &Context,
    input: DeleteParametersRequest,
) -> Result<DeleteParametersResult, Error> {
    let names: BTreeSet<String> = input.names.into_iter().collect();
    let (mut deleted, mut missing) = (Vec::new(), Vec::new());
    for text in names {
        let is_deleted = match ParameterRef::parse_unversioned(cx.scope(), &text) {
            Ok(name) => delete(cx, &name).await?,
            // Harmless: the response lists an invalid name under `InvalidParameters`.
            Err(_) => false,
        };
        let list = if is_deleted {
            &mut deleted
        } else {
            &mut missing
        };
        list.push(text);
    }
    Ok(DeleteParametersResult {
        deleted_parameters: Some(deleted),
        invalid_parameters: Some(missing),
    })
}

/// Deletes a parameter, if it exists. All its documents fit into one transaction.
async fn delete(cx: &Context, name: &ParameterName) -> Result<bool, Error> {
    transact!(cx, |plan| {
        let Some(found) = cx.get::<Parameter>(name.document()).await? else {
            return Ok(false);
        };
        plan.delete(&found);
        for number in found.value.oldest()..found.value.latest.number {
            plan.remove::<StoredVersion>(&name.version(number));
        }
    })?;
    Ok(true)
}
