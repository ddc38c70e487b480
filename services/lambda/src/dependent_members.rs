//! The members of a configuration that depend on other members: subnets and security groups, file
//! systems and their network, log levels and the log format. An update may name one of them and
//! leave the others unchanged.

use hearth_aws_protocol::ApiError;
use hearth_core::function::{ConfigPatch, FunctionConfig};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::errors::invalid;
use crate::{FileSystemConfig, LoggingConfig, SnapStart, VpcConfig};

pub(super) const VPC: &str = hearth_core::vpc::VpcConfig::MEMBER;
const FILES: &str = hearth_core::file_system::FileSystemConfig::MEMBER;
pub(super) const SNAP_START: &str = "SnapStart";
pub(super) const LOGGING: &str = "LoggingConfig";

/// Whether an update must be checked together with the function's current configuration.
pub(super) fn needs_cross_check(patch: &ConfigPatch) -> bool {
    let members = [VPC, FILES, LOGGING, SNAP_START];
    members
        .iter()
        .any(|name| patch.other_fields.contains_key(*name))
}

pub(super) fn wants_snapshots(request: Option<&SnapStart>) -> bool {
    request.and_then(|s| s.apply_on.as_deref()) == Some("PublishedVersions")
}

/// Fills in the missing members of a function's VPC configuration, so that it serializes the same
/// whether or not the request sent the default values.
pub(super) fn network(config: VpcConfig) -> Value {
    json!({
        "SubnetIds": config.subnet_ids.unwrap_or_default(),
        "SecurityGroupIds": config.security_group_ids.unwrap_or_default(),
        "Ipv6AllowedForDualStack": config.ipv6_allowed_for_dual_stack.unwrap_or_default(),
    })
}

/// Returns the VPC configuration in an update. Members that the update does not name are null.
pub(super) fn sent_network(config: &VpcConfig) -> Value {
    json!({
        "SubnetIds": config.subnet_ids,
        "SecurityGroupIds": config.security_group_ids,
        "Ipv6AllowedForDualStack": config.ipv6_allowed_for_dual_stack,
    })
}

/// Returns the VPC configuration after an update. Members that were not sent stay as they are.
/// Without subnets the VPC configuration is empty.
fn merged_network(had: VpcConfig, sent: VpcConfig) -> VpcConfig {
    let subnet_ids = sent.subnet_ids.or(had.subnet_ids);
    let has_subnets = subnet_ids.as_ref().is_some_and(|ids| !ids.is_empty());
    let ipv6 = had.ipv6_allowed_for_dual_stack.filter(|_| has_subnets);
    VpcConfig {
        subnet_ids,
        security_group_ids: sent.security_group_ids.or(had.security_group_ids),
        ipv6_allowed_for_dual_stack: sent.ipv6_allowed_for_dual_stack.or(ipv6),
    }
}

/// Merges an update into a logging configuration. Members that were not sent keep their values. Log
/// levels exist only with the JSON format, and an update that sends that format resets them.
fn merged_logging(had: LoggingConfig, sent: LoggingConfig) -> LoggingConfig {
    let begins_json = sent.log_format.as_deref() == Some("JSON");
    let log_format = sent.log_format.or(had.log_format);
    let keeps_levels = !begins_json && log_format.as_deref() == Some("JSON");
    let retained = |level: Option<String>| level.filter(|_| keeps_levels);
    LoggingConfig {
        application_log_level: sent
            .application_log_level
            .or_else(|| retained(had.application_log_level)),
        system_log_level: sent
            .system_log_level
            .or_else(|| retained(had.system_log_level)),
        log_group: sent.log_group.or(had.log_group),
        log_format,
    }
}

/// Applies an update to the configuration `before`, and checks the result.
pub(super) fn check_update(
    before: &FunctionConfig,
    patch: &mut ConfigPatch,
) -> Result<(), ApiError> {
    if let Some(sent) = member(&patch.other_fields, LOGGING) {
        let had = member(&before.other_fields, LOGGING).unwrap_or_default();
        let text = serde_json::to_string(&merged_logging(had, sent))
            .expect("all keys of this JSON are strings");
        patch.other_fields.insert(LOGGING.to_owned(), text);
    }
    if let Some(sent) = member(&patch.other_fields, VPC) {
        let had = member(&before.other_fields, VPC).unwrap_or_default();
        let merged = network(merged_network(had, sent));
        let text = hearth_core::json::sorted_text(&merged);
        patch.other_fields.insert(VPC.to_owned(), text);
    }
    let mut after = before.clone();
    patch.apply_to(&mut after);
    let has_left = has_network(before) && !has_network(&after);
    match access_point(&after).filter(|_| has_left) {
        Some(arn) => Err(invalid(format!(
            "Function VPC configuration cannot be removed with access point {arn} referenced."
        ))),
        None => check(&after),
    }
}

/// Checks that the members of a configuration are consistent.
pub(super) fn check(config: &FunctionConfig) -> Result<(), ApiError> {
    let rejected = |text: String| Err(invalid(text));
    let vpc: VpcConfig = member(&config.other_fields, VPC).unwrap_or_default();
    let has = |ids: &Option<Vec<String>>| ids.as_ref().is_some_and(|ids| !ids.is_empty());
    if has(&vpc.subnet_ids) != has(&vpc.security_group_ids) {
        return rejected(
            "SubnetIds and SecurityIds must coexist or be both empty list.".to_owned(),
        );
    }
    if let Some(arn) = access_point(config).filter(|_| !has_network(config)) {
        return rejected(format!(
            "Function must be configured to execute in a VPC to reference access point {arn}"
        ));
    }
    let snap_start: Option<SnapStart> = member(&config.other_fields, SNAP_START);
    if wants_snapshots(snap_start.as_ref()) && access_point(config).is_some() {
        return rejected(
            "SnapStart is not supported for functions with a file system. Remove FileSystemConfigs or turn SnapStart off."
                .to_owned(),
        );
    }
    let logging: LoggingConfig = member(&config.other_fields, LOGGING).unwrap_or_default();
    let has_levels = logging.application_log_level.is_some() || logging.system_log_level.is_some();
    if has_levels && logging.log_format.as_deref() != Some("JSON") {
        return rejected(
            "LogLevel is not supported when LogFormat is set to \"Text\". Remove LogLevel from your request or change the LogFormat to \"Json\" and try again."
                .to_owned(),
        );
    }
    Ok(())
}

fn has_network(config: &FunctionConfig) -> bool {
    let vpc: Option<VpcConfig> = member(&config.other_fields, VPC);
    let subnets = vpc.and_then(|vpc| vpc.subnet_ids);
    subnets.is_some_and(|subnets| !subnets.is_empty())
}

/// Returns the first access point that a function mounts.
fn access_point(config: &FunctionConfig) -> Option<String> {
    let files: Vec<FileSystemConfig> = member(&config.other_fields, FILES)?;
    Some(files.into_iter().next()?.arn)
}

// Harmless: members are stored as the JSON of the types that are read here.
pub(super) fn member<T: DeserializeOwned>(
    retained: &std::collections::BTreeMap<String, String>,
    name: &str,
) -> Option<T> {
    hearth_core::json::from_str(retained.get(name)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(members: Value) -> FunctionConfig {
        let mut config = FunctionConfig::with_defaults("r".into());
        config.other_fields = patch(members).other_fields;
        config
    }

    fn patch(members: Value) -> ConfigPatch {
        let members = members.as_object().unwrap().iter();
        ConfigPatch {
            other_fields: members.map(|(k, v)| (k.clone(), v.to_string())).collect(),
            ..ConfigPatch::default()
        }
    }

    fn updated(before: Value, patched: Value) -> Result<(), String> {
        let checked = check_update(&config(before), &mut patch(patched));
        checked.map_err(|error| error.message().to_owned())
    }

    #[test]
    fn members_fit_each_other() {
        let vpc = json!({"SubnetIds": ["s"], "SecurityGroupIds": ["g"]});
        let files = json!([{"Arn": "arn:ap", "LocalMountPath": "/mnt/a"}]);
        for good in [
            json!({}),
            json!({"VpcConfig": vpc, "FileSystemConfigs": files}),
            json!({"VpcConfig": {"SubnetIds": [], "SecurityGroupIds": []}, "FileSystemConfigs": []}),
            json!({"LoggingConfig": {"LogFormat": "JSON", "SystemLogLevel": "WARN"}}),
            json!({"LoggingConfig": {"LogFormat": "Text"}}),
        ] {
            assert!(check(&config(good.clone())).is_ok(), "{good}");
        }
        for (bad, text) in [
            (
                json!({"VpcConfig": {"SubnetIds": ["s"]}}),
                "SubnetIds and SecurityIds",
            ),
            (
                json!({"FileSystemConfigs": files}),
                "Function must be configured to execute in a VPC to reference access point arn:ap",
            ),
            (
                json!({"VpcConfig": vpc, "FileSystemConfigs": files, "SnapStart": {"ApplyOn": "PublishedVersions"}}),
                "SnapStart is not supported",
            ),
            (
                json!({"LoggingConfig": {"ApplicationLogLevel": "DEBUG"}}),
                "LogLevel is not supported",
            ),
        ] {
            let error = check(&config(bad)).unwrap_err();
            assert!(error.message().starts_with(text), "{}", error.message());
        }
    }

    #[test]
    fn an_update_is_seen_beside_what_there_is() {
        let vpc = json!({"SubnetIds": ["s"], "SecurityGroupIds": ["g"]});
        let files = json!([{"Arn": "arn:ap", "LocalMountPath": "/mnt/a"}]);
        let both = json!({"VpcConfig": vpc, "FileSystemConfigs": files});
        assert_eq!(
            updated(
                json!({"VpcConfig": vpc}),
                json!({"FileSystemConfigs": files})
            ),
            Ok(())
        );
        let none = json!({"VpcConfig": {"SubnetIds": [], "SecurityGroupIds": []}});
        let left = updated(both, none).unwrap_err();
        assert!(
            left.starts_with("Function VPC configuration cannot be removed"),
            "{left}"
        );
        let level = json!({"LoggingConfig": {"ApplicationLogLevel": "DEBUG"}});
        assert!(updated(json!({}), level).is_err());
    }

    #[test]
    fn an_update_of_the_network_leaves_what_it_does_not_name() {
        let had = VpcConfig {
            subnet_ids: Some(vec!["s".into()]),
            security_group_ids: Some(vec!["g".into()]),
            ipv6_allowed_for_dual_stack: Some(true),
        };
        let had = config(json!({"VpcConfig": network(had)}));
        for (sent, requested) in [
            (
                json!({"SecurityGroupIds": ["h"]}),
                json!([["s"], ["h"], true]),
            ),
            (json!({"SubnetIds": ["t"]}), json!([["t"], ["g"], true])),
            (
                json!({"Ipv6AllowedForDualStack": false}),
                json!([["s"], ["g"], false]),
            ),
            (
                json!({"SubnetIds": [], "SecurityGroupIds": []}),
                json!([[], [], false]),
            ),
        ] {
            let request: VpcConfig = serde_json::from_value(sent.clone()).unwrap();
            let mut patch = patch(json!({"VpcConfig": sent_network(&request)}));
            check_update(&had, &mut patch).unwrap();
            let now: VpcConfig = member(&patch.other_fields, VPC).unwrap();
            let ipv6 = now.ipv6_allowed_for_dual_stack;
            let now = json!([now.subnet_ids, now.security_group_ids, ipv6]);
            assert_eq!(now, requested, "{sent}");
        }
        let groups = json!({"VpcConfig": {"SecurityGroupIds": ["h"]}});
        assert!(updated(json!({}), groups).is_err());
    }

    #[test]
    fn an_update_of_how_a_function_logs_leaves_what_it_does_not_name() {
        let had = json!({"LogFormat": "JSON", "ApplicationLogLevel": "DEBUG", "LogGroup": "g"});
        for (sent, requested) in [
            (
                json!({"LogGroup": "x"}),
                json!({"LogFormat": "JSON", "ApplicationLogLevel": "DEBUG", "LogGroup": "x"}),
            ),
            (
                json!({"SystemLogLevel": "WARN"}),
                json!({"LogFormat": "JSON", "ApplicationLogLevel": "DEBUG", "SystemLogLevel": "WARN", "LogGroup": "g"}),
            ),
            (
                json!({"LogFormat": "Text"}),
                json!({"LogFormat": "Text", "LogGroup": "g"}),
            ),
            (
                json!({"LogFormat": "JSON"}),
                json!({"LogFormat": "JSON", "LogGroup": "g"}),
            ),
        ] {
            let mut patch = patch(json!({"LoggingConfig": sent}));
            check_update(&config(json!({"LoggingConfig": had})), &mut patch).unwrap();
            let merged: Value = serde_json::from_str(&patch.other_fields[LOGGING]).unwrap();
            assert_eq!(merged, requested, "{sent}");
        }
    }
}
