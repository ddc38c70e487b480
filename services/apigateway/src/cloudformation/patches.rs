//! CloudFormation updates of REST API sub-resources. API Gateway accepts updates only as patch
//! operations, so this module computes the patch from the current state to the desired one.

use hearth_aws_protocol::validate::lower_camel;
use hearth_kit::CallError;
use hearth_kit::cloudformation::{ResourceJob, text};
use serde_json::{Value, json};

use super::apis::SERVICE;

/// The properties whose member name is not just the property name with a lowercase first letter.
const RENAMED: [(&str, &str); 6] = [
    ("AccessLogSetting", "accessLogSettings"),
    ("ApiKeySourceType", "apiKeySource"),
    ("CanarySetting", "canarySettings"),
    ("CloudWatchRoleArn", "cloudwatchRoleArn"),
    ("RestApiId", "restapiId"),
    ("UsagePlanName", "name"),
];
/// The settings of a stage's methods, with their path suffixes.
const METHOD_SETTINGS: [(&str, &str); 8] = [
    ("CacheDataEncrypted", "caching/dataEncrypted"),
    ("CacheTtlInSeconds", "caching/ttlInSeconds"),
    ("CachingEnabled", "caching/enabled"),
    ("DataTraceEnabled", "logging/dataTrace"),
    ("LoggingLevel", "logging/loglevel"),
    ("MetricsEnabled", "metrics/enabled"),
    ("ThrottlingBurstLimit", "throttling/burstLimit"),
    ("ThrottlingRateLimit", "throttling/rateLimit"),
];

/// Reads the API sub-resource that `ids` identifies, and patches the properties listed in
/// `desired`. A null value means that the property was removed.
pub(super) async fn apply(
    job: &ResourceJob<'_>,
    noun: &str,
    mut ids: Value,
    desired: &[(&str, Value)],
) -> Result<(), CallError> {
    if desired.is_empty() {
        return Ok(());
    }
    let current = job
        .call(SERVICE, &format!("Get{noun}"), ids.clone())
        .await?;
    let mut patch = Patch::default();
    for (property, value) in desired {
        let renamed = RENAMED.iter().find(|(known, _)| known == property);
        let member = renamed.map_or_else(|| lower_camel(property), |(_, name)| (*name).to_owned());
        patch.property(&member, current.get(&member).unwrap_or(&Value::Null), value);
    }
    if !patch.0.is_empty() {
        ids["PatchOperations"] = patch.0.into();
        job.call(SERVICE, &format!("Update{noun}"), ids).await?;
    }
    Ok(())
}

/// Returns a job's changed properties with their values, omitting those in `except`.
pub(super) fn changed<'j>(job: &'j ResourceJob<'_>, except: &[&str]) -> Vec<(&'j str, Value)> {
    let names = job.changed.iter().map(String::as_str);
    let names = names.filter(|name| *name != "Tags" && !except.contains(name));
    let value = |name: &str| match job.property(name) {
        Some(value) => value.clone(),
        None if ["Name", "UsagePlanName"].contains(&name) => job.name(name, 128).into(),
        None => Value::Null,
    };
    names.map(|name| (name, value(name))).collect()
}

/// Escapes a name for use as a path segment.
fn escape(name: &str) -> String {
    name.replace('~', "~0").replace('/', "~1")
}

/// Converts a method key such as `pets/GET` to a patch path, with the resource path escaped.
fn method_path(key: &str) -> String {
    let (resource, method) = key.rsplit_once('/').unwrap_or((key, "*"));
    format!("{}/{method}", escape(resource))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// The operations of a patch.
#[derive(Debug, Default)]
struct Patch(Vec<Value>);

impl Patch {
    fn push(&mut self, operation: &str, path: &str, value: &Value) {
        let operation = json!({ "op": operation, "path": path, "value": text(value) });
        self.0.push(operation);
    }

    /// Adds the operations that change a member from `old` to `new`.
    fn property(&mut self, member: &str, old: &Value, new: &Value) {
        let path = format!("/{member}");
        match member {
            "apiStages" => self.stages(old, new),
            "binaryMediaTypes" | "providerARNs" => {
                for (operation, list) in [("remove", old), ("add", new)] {
                    for item in items(list) {
                        // Unescape first, because CloudFormation templates may already write `/` as
                        // `~1` in media types.
                        let item = escape(&text(item).replace("~1", "/"));
                        self.push(operation, &format!("{path}/{item}"), &Value::Null);
                    }
                }
            }
            "endpointConfiguration" => {
                for kind in items(&new["Types"]) {
                    let old = text(&old["types"][0]);
                    self.push("replace", &format!("{path}/types/{old}"), kind);
                }
                let private = json!(["PRIVATE"]);
                let default = if new["Types"] == private {
                    "dualstack"
                } else {
                    "ipv4"
                }
                .into();
                let family = new.get("IpAddressType").unwrap_or(&default);
                self.push("replace", &format!("{path}/ipAddressType"), family);
                for (operation, ids) in [
                    ("remove", &old["vpcEndpointIds"]),
                    ("add", &new["VpcEndpointIds"]),
                ] {
                    items(ids)
                        .for_each(|id| self.push(operation, &format!("{path}/vpcEndpointIds"), id));
                }
            }
            "methodSettings" => self.method_settings(old, new),
            "accessLogSettings" | "canarySettings" | "quota" | "throttle" | "variables" => {
                if !old.is_null() {
                    self.push("remove", &path, &Value::Null);
                }
                for (name, value) in members(new) {
                    let name = if member == "variables" {
                        escape(name)
                    } else {
                        lower_camel(name)
                    };
                    for (key, value) in members(value) {
                        self.push("replace", &format!("{path}/{name}/{}", escape(key)), value);
                    }
                    if !value.is_object() {
                        self.push("replace", &format!("{path}/{name}"), value);
                    }
                }
            }
            _ if text(old) == text(new) => {}
            _ => self.push("replace", &path, new),
        }
    }

    /// Adds the operations for the stages of a usage plan.
    fn stages(&mut self, old: &Value, new: &Value) {
        for stage in items(old) {
            let name = format!("{}:{}", text(&stage["apiId"]), text(&stage["stage"]));
            self.push("remove", "/apiStages", &name.into());
        }
        for stage in items(new) {
            let name = format!("{}:{}", text(&stage["ApiId"]), text(&stage["Stage"]));
            self.push("add", "/apiStages", &name.as_str().into());
            for (method, limits) in members(&stage["Throttle"]) {
                for (limit, value) in members(limits) {
                    let (method, limit) = (method_path(method), lower_camel(limit));
                    let path = format!("/apiStages/{name}/throttle/{method}/{limit}");
                    self.push("replace", &path, value);
                }
            }
        }
    }

    fn method_settings(&mut self, old: &Value, new: &Value) {
        for (key, _) in members(old) {
            self.push("remove", &format!("/{}", method_path(key)), &Value::Null);
        }
        for setting in items(new) {
            let resource = setting["ResourcePath"].as_str().unwrap_or("/*");
            let resource = resource.trim_start_matches('/').replace('/', "~1");
            let method = setting["HttpMethod"].as_str().unwrap_or("*");
            for (name, end) in METHOD_SETTINGS {
                if let Some(value) = setting.get(name) {
                    self.push("replace", &format!("/{resource}/{method}/{end}"), value);
                }
            }
        }
    }
}
