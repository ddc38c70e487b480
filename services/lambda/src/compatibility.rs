//! Deploys functions that name a runtime or a CPU architecture that the cluster does not have.

use std::collections::BTreeMap;

use hearth_aws_protocol::ApiError;
use hearth_core::architecture::{self, ARM64, NATIVE};
use hearth_core::control::{ControlReply, ControlRequest};
use hearth_core::function::{CodeRef, FunctionConfig, RUNTIME_SUBSTITUTE};
use hearth_core::name::FunctionName;
use hearth_core::provider::ARCHITECTURE_LABEL;
use hearth_core::runtime::{RETIRED, RuntimeSubstitutes};
use hearth_kit::Context;
use serde_json::json;

use crate::errors::{api_error, invalid};
use crate::part::lambda;

/// The start of AWS's message for a retired runtime.
pub(crate) const RETIRED_MESSAGE: &str = "The runtime parameter of";

/// Returns the operator's substitute for a runtime. Rejects a retired runtime that has none.
fn substitute<'a>(
    substitutes: &'a RuntimeSubstitutes,
    runtime: &str,
) -> Result<Option<&'a str>, ApiError> {
    match substitutes.get(runtime) {
        None if RETIRED.contains(&runtime) => Err(invalid(format!(
            "{RETIRED_MESSAGE} {runtime} is no longer supported for creating or updating AWS Lambda functions. We recommend you use a supported runtime while creating or updating functions."
        ))),
        found => Ok(found),
    }
}

/// Records in `other_fields` which runtime runs in place of the one that a request sets.
pub(crate) fn resolve_runtime(
    cx: &Context,
    function: &FunctionName,
    runtime: Option<&str>,
    other_fields: &mut BTreeMap<String, String>,
) -> Result<(), ApiError> {
    let runtime = runtime.unwrap_or_default();
    if let Some(substitute) = substitute(&lambda(cx).runtime_substitutes, runtime)? {
        other_fields.insert(RUNTIME_SUBSTITUTE.to_owned(), json!(substitute).to_string());
        let notice = format!("warning: {function} declares {runtime}, and runs on {substitute}");
        lambda(cx).notices.post(&notice);
    }
    Ok(())
}

/// Rejects a function whose machine code no worker can run.
///
/// Code for this gateway's own architecture is not checked, which saves most deployments a request.
/// If no worker can run it, the controllers fail the deployment with the same message.
pub(crate) async fn check_architecture(
    cx: &Context,
    function: &FunctionName,
    config: &FunctionConfig,
    code: &CodeRef,
) -> Result<(), ApiError> {
    let required = architecture::required(config, code);
    let Some(required) = required.filter(|code| code.architecture != NATIVE) else {
        if NATIVE != ARM64 && config.architectures.iter().any(|name| name == ARM64) {
            let notice = format!(
                "warning: {function} declares arm64, has no ARM machine code, and may run on {NATIVE}"
            );
            lambda(cx).notices.post(&notice);
        }
        return Ok(());
    };
    let status = lambda(cx)
        .controllers
        .execute(&ControlRequest::ClusterStatus)
        .await;
    let ControlReply::Cluster(cluster) = status.map_err(api_error)? else {
        return Ok(());
    };
    let mut architectures = cluster
        .nodes
        .iter()
        .filter_map(|node| node.labels.get(ARCHITECTURE_LABEL));
    if architectures.any(|name| *name == required.architecture) {
        return Ok(());
    }
    let message = architecture::no_workers_message(&required.architecture);
    Err(invalid(format!("{message} ({})", required.file)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retired_runtime_needs_a_substitute() {
        let table = RuntimeSubstitutes([("java8".to_owned(), "java11".to_owned())].into());
        assert_eq!(substitute(&table, "java8").unwrap(), Some("java11"));
        assert_eq!(substitute(&table, "java21").unwrap(), None);
        assert!(substitute(&table, "python3.7").is_err());
    }
}
