//! Converts bucket settings between CloudFormation properties and S3's XML documents. Some elements
//! have different names in the two.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_aws_protocol::xml::Element;
use hearth_kit::CallError;
use hearth_kit::cloudformation::text;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

/// The names of lists in templates, with the names of their items in S3.
const ITEMS: [(&str, &str); 13] = [
    ("AllowedHeaders", "AllowedHeader"),
    ("AllowedMethods", "AllowedMethod"),
    ("AllowedOrigins", "AllowedOrigin"),
    ("CorsRules", "CORSRule"),
    ("ExposedHeaders", "ExposeHeader"),
    ("LambdaConfigurations", "CloudFunctionConfiguration"),
    (
        "NoncurrentVersionTransitions",
        "NoncurrentVersionTransition",
    ),
    ("QueueConfigurations", "QueueConfiguration"),
    ("Rules", "Rule"),
    ("ServerSideEncryptionConfiguration", "Rule"),
    ("TagFilters", "Tag"),
    ("TopicConfigurations", "TopicConfiguration"),
    ("Transitions", "Transition"),
];
/// The names, other than those of lists, that differ between templates and S3's XML.
const NAMES: [(&str, &str); 10] = [
    ("DestinationBucketName", "TargetBucket"),
    ("ExpirationInDays", "Days"),
    ("Function", "CloudFunction"),
    ("Id", "ID"),
    ("LogFilePrefix", "TargetPrefix"),
    ("MaxAge", "MaxAgeSeconds"),
    ("NoncurrentVersionExpirationInDays", "NoncurrentDays"),
    ("RedirectRule", "Redirect"),
    ("RoutingRuleCondition", "Condition"),
    (
        "ServerSideEncryptionByDefault",
        "ApplyServerSideEncryptionByDefault",
    ),
];

/// The maximum number of elements that are read. It fits 1,000 lifecycle rules.
const ELEMENTS_MAX: usize = 50_000;

/// Returns the SHA-256 of a document in base64.
pub(crate) fn checksum(body: &[u8]) -> String {
    STANDARD.encode(Sha256::digest(body))
}

/// Converts a template property to the XML document of a bucket setting. `property` is the
/// property's name, and `root` is the document's root element.
pub(crate) fn bucket_setting(property: &str, root: &str, value: &Value) -> String {
    let value = match property {
        "Tags" => json!({ "TagSet": { "Tag": value } }),
        "LifecycleConfiguration" => lifecycle(value),
        "BucketEncryption" => encryption(value),
        "LoggingConfiguration" if value.get("DestinationBucketName").is_some() => {
            let mut logging = value.clone();
            logging["LogFilePrefix"] = text(&value["LogFilePrefix"]).into();
            json!({ "LoggingEnabled": logging })
        }
        "LoggingConfiguration" => json!({}),
        "WebsiteConfiguration" => website(value),
        "AccelerateConfiguration" => json!({ "Status": value.get("AccelerationStatus") }),
        "NotificationConfiguration" => notification(value),
        _ => value.clone(),
    };
    to_element(root, &value).document()
}

/// Returns the encryption rules with AES256 as the default algorithm, because templates may omit
/// the algorithm but S3 requires it.
fn encryption(value: &Value) -> Value {
    let mut out = value.clone();
    let rules = out.get_mut("ServerSideEncryptionConfiguration");
    let rules = rules.and_then(Value::as_array_mut).into_iter().flatten();
    for rule in rules.filter_map(Value::as_object_mut) {
        rule.entry("ServerSideEncryptionByDefault")
            .or_insert_with(|| json!({ "SSEAlgorithm": "AES256" }));
    }
    out
}

/// Converts a notification configuration to S3's element names. If the template disables
/// EventBridge, its element is left out, because in S3 the element's presence enables it.
fn notification(value: &Value) -> Value {
    let mut out = value.as_object().cloned().unwrap_or_default();
    for entry in out.values_mut().filter_map(Value::as_array_mut).flatten() {
        let key = entry.pointer_mut("/Filter/S3Key");
        if let Some(key) = key.and_then(Value::as_object_mut)
            && let Some(rules) = key.remove("Rules")
        {
            key.insert("FilterRule".to_owned(), rules);
        }
    }
    let bridge = value.pointer("/EventBridgeConfiguration/EventBridgeEnabled");
    if bridge.is_some_and(|is_on| text(is_on) == "false") {
        out.remove("EventBridgeConfiguration");
    }
    out.into()
}

/// Converts lifecycle rules to S3's form, which nests properties such as the filter and the
/// expiration in elements of their own.
fn lifecycle(value: &Value) -> Value {
    let rule = |rule: &Value| {
        let mut out = Map::new();
        let (mut filter, mut expiration) = (Map::new(), Map::new());
        for (name, value) in rule.as_object().into_iter().flatten() {
            let (parent, name) = match name.as_str() {
                "ExpirationInDays" => (&mut expiration, "Days"),
                "ExpirationDate" => {
                    expiration.insert("Date".to_owned(), with_time_zone(value));
                    continue;
                }
                "ExpiredObjectDeleteMarker" if value == false => continue,
                name @ "ExpiredObjectDeleteMarker" => (&mut expiration, name),
                name @ ("ObjectSizeGreaterThan"
                | "ObjectSizeLessThan"
                | "Prefix"
                | "TagFilters") => (&mut filter, name),
                "NoncurrentVersionExpirationInDays" => {
                    let expiration = json!({ "NoncurrentDays": value });
                    out.insert("NoncurrentVersionExpiration".to_owned(), expiration);
                    continue;
                }
                // `Transition` and `NoncurrentVersionTransition` are deprecated forms of the lists.
                name if name.ends_with("Transition") || name.ends_with("Transitions") => {
                    let list = name.trim_end_matches('s').to_owned() + "s";
                    let is_noncurrent = name.starts_with("Noncurrent");
                    let new = one_or_more(value).iter();
                    if let Value::Array(all) = out.entry(list).or_insert_with(|| json!([])) {
                        all.extend(new.map(|one| transition(one, is_noncurrent)));
                    }
                    continue;
                }
                name => (&mut out, name),
            };
            parent.insert(name.to_owned(), value.clone());
        }
        if !expiration.is_empty() {
            out.insert("Expiration".to_owned(), expiration.into());
        }
        let filter = match filter.len() {
            0 => json!({ "Prefix": "" }),
            1 if !filter.contains_key("TagFilters") => filter.into(),
            _ => json!({ "And": filter }),
        };
        out.insert("Filter".to_owned(), filter);
        Value::Object(out)
    };
    let rules = value.get("Rules").and_then(Value::as_array);
    json!({ "Rules": rules.into_iter().flatten().map(rule).collect::<Vec<_>>() })
}

/// Adds UTC to a date without a time zone, as CDK writes it.
fn with_time_zone(date: &Value) -> Value {
    match date.as_str().and_then(|date| date.split_once('T')) {
        Some((day, time)) if !time.contains(['Z', '+', '-']) => format!("{day}T{time}Z").into(),
        _ => date.clone(),
    }
}

/// Converts a transition of a lifecycle rule to S3's form.
fn transition(value: &Value, is_noncurrent: bool) -> Value {
    let days = if is_noncurrent {
        "NoncurrentDays"
    } else {
        "Days"
    };
    // Only templates have the spelling `Glacier`.
    let class = text(&value["StorageClass"]).to_uppercase();
    json!({
        days: value["TransitionInDays"],
        "Date": with_time_zone(&value["TransitionDate"]),
        "NewerNoncurrentVersions": value["NewerNoncurrentVersions"],
        "StorageClass": class,
    })
}

/// Returns the items of a list, or a single value as a list of one.
fn one_or_more(value: &Value) -> &[Value] {
    match value {
        Value::Array(items) => items,
        one => std::slice::from_ref(one),
    }
}

fn website(value: &Value) -> Value {
    let mut out = value.clone();
    for (name, member) in [("IndexDocument", "Suffix"), ("ErrorDocument", "Key")] {
        if let Some(document) = value.get(name) {
            out[name] = json!({ member: document });
        }
    }
    if let Some(rules) = value.get("RoutingRules") {
        out["RoutingRules"] = json!({ "RoutingRule": rules });
    }
    out
}

fn to_element(name: &str, value: &Value) -> Element {
    let Value::Object(members) = value else {
        return Element::leaf(name, &text(value));
    };
    // The order of the elements must not depend on the order of a template's properties.
    let mut members: Vec<(&String, &Value)> = members.iter().collect();
    members.sort_by(|a, b| a.0.cmp(b.0));
    let mut element = Element::leaf(name, "");
    for (name, value) in members {
        let renamed = ITEMS.iter().chain(&NAMES).find(|(known, _)| known == name);
        let name = renamed.map_or(name.as_str(), |(_, renamed)| renamed);
        let values = one_or_more(value).iter().filter(|value| !value.is_null());
        element
            .children
            .extend(values.map(|value| to_element(name, value)));
    }
    element
}

/// Converts the XML document of a bucket setting to the form that templates use.
pub(crate) fn read_setting(property: &str, document: &str) -> Result<Value, CallError> {
    if document.trim().is_empty() {
        return Ok(json!({}));
    }
    let root = Element::parse_up_to(document.as_bytes(), ELEMENTS_MAX)?;
    Ok(to_value(property, &root))
}

fn to_value(property: &str, element: &Element) -> Value {
    if element.children.is_empty() && !element.text.trim().is_empty() {
        return match element.text.as_str() {
            "true" => true.into(),
            "false" => false.into(),
            text => text
                .parse::<u32>()
                .map_or_else(|_| Value::from(text), Value::from),
        };
    }
    let mut members = Map::new();
    for child in &element.children {
        let name = child.name.as_str();
        let value = match name {
            // This element has no content: its presence alone means that EventBridge is enabled.
            "EventBridgeConfiguration" => json!({ "EventBridgeEnabled": true }),
            // S3 reports the name of a filter rule with a capital letter.
            "Name" if element.name == "FilterRule" => child.text.to_lowercase().into(),
            _ => to_value(property, child),
        };
        let in_templates = |names: &[(&'static str, &str)]| {
            let found = names.iter().find(|(_, in_s3)| *in_s3 == name);
            found.map(|(in_templates, _)| *in_templates)
        };
        let list = match name {
            "Rule" if property == "BucketEncryption" => Some("ServerSideEncryptionConfiguration"),
            "Rule" => Some("Rules"),
            "Tag" => Some("Tags"),
            _ => in_templates(&ITEMS),
        };
        let Some(list) = list else {
            members.insert(in_templates(&NAMES).unwrap_or(name).to_owned(), value);
            continue;
        };
        if let Value::Array(items) = members.entry(list).or_insert_with(|| json!([])) {
            items.push(value);
        }
    }
    Value::Object(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_spelling_is_read_and_a_malformed_document_is_an_error() {
        let document = "<?xml version=\"1.0\"?><T><Key>a&apos;&#98;</Key><Days>3</Days></T>";
        let value = read_setting("Tags", document).unwrap();
        assert_eq!(value["Key"], "a'b");
        assert_eq!(value["ExpirationInDays"], 3);
        assert!(read_setting("Tags", "<T><Key>a</Key>").is_err());
    }

    #[test]
    fn settings_have_the_names_of_s3() {
        for (property, root, value, expected) in [
            (
                "VersioningConfiguration",
                "V",
                json!({"Status": "Enabled"}),
                "<Status>Enabled</Status>",
            ),
            (
                "Tags",
                "T",
                json!([{"Key": "a", "Value": "<b>"}]),
                "<TagSet><Tag><Key>a</Key><Value>&lt;b&gt;</Value></Tag></TagSet>",
            ),
            (
                "CorsConfiguration",
                "C",
                json!({"CorsRules": [{"AllowedMethods": ["GET", "PUT"], "MaxAge": 5}]}),
                "<CORSRule><AllowedMethod>GET</AllowedMethod><AllowedMethod>PUT</AllowedMethod><MaxAgeSeconds>5</MaxAgeSeconds></CORSRule>",
            ),
            (
                "NotificationConfiguration",
                "N",
                json!({
                    "QueueConfigurations": [{
                        "Event": "s3:ObjectCreated:*",
                        "Filter": {"S3Key": {"Rules": [{"Name": "prefix", "Value": "in/"}]}},
                        "Queue": "q",
                    }],
                    "EventBridgeConfiguration": {"EventBridgeEnabled": false},
                }),
                "<QueueConfiguration><Event>s3:ObjectCreated:*</Event><Filter><S3Key><FilterRule><Name>prefix</Name><Value>in/</Value></FilterRule></S3Key></Filter><Queue>q</Queue></QueueConfiguration>",
            ),
            (
                "BucketEncryption",
                "E",
                json!({"ServerSideEncryptionConfiguration": [{"ServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}),
                "<Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault></Rule>",
            ),
            (
                "LifecycleConfiguration",
                "L",
                json!({"Rules": [{"Status": "Enabled", "ExpirationInDays": 3, "Prefix": "p"}]}),
                "<Rule><Expiration><Days>3</Days></Expiration><Filter><Prefix>p</Prefix></Filter><Status>Enabled</Status></Rule>",
            ),
            (
                "LifecycleConfiguration",
                "L",
                json!({"Rules": [{
                    "NoncurrentVersionTransitions": [{"StorageClass": "GLACIER", "TransitionInDays": 90}],
                    "Transition": {"StorageClass": "Glacier", "TransitionDate": "2030-01-01T00:00:00"},
                }]}),
                "<Rule><Filter><Prefix></Prefix></Filter><NoncurrentVersionTransition><NoncurrentDays>90</NoncurrentDays><StorageClass>GLACIER</StorageClass></NoncurrentVersionTransition><Transition><Date>2030-01-01T00:00:00Z</Date><StorageClass>GLACIER</StorageClass></Transition></Rule>",
            ),
        ] {
            let document = bucket_setting(property, root, &value);
            let expected = format!(
                "<{root} xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">{expected}</{root}>"
            );
            assert_eq!(document, expected);
            if [
                "BucketEncryption",
                "CorsConfiguration",
                "VersioningConfiguration",
            ]
            .contains(&property)
            {
                assert_eq!(read_setting(property, &document).unwrap(), value);
            }
        }
    }
}
