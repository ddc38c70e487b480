//! Converts bucket settings between CloudFormation properties and S3's XML documents. Some elements
//! have different names in the two.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_kit::cloudformation::{text, xml_text};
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
const NAMES: [(&str, &str); 11] = [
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
    ("TransitionInDays", "Days"),
];

/// The maximum nesting depth of elements that are read.
const DEPTH_MAX: usize = 20;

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
    let mut out = format!("<{root} xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">");
    write(&mut out, &value);
    out + &format!("</{root}>")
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
            let (place, name) = match name.as_str() {
                "ExpirationInDays" => (&mut expiration, "Days"),
                "ExpirationDate" => (&mut expiration, "Date"),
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
                name => (&mut out, name),
            };
            place.insert(name.to_owned(), value.clone());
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

fn write(out: &mut String, value: &Value) {
    match value {
        Value::Object(members) => {
            for (name, value) in members {
                let items = ITEMS.iter().find(|(known, _)| known == name);
                let other = NAMES.iter().find(|(known, _)| known == name);
                let element = items
                    .or(other)
                    .map_or(name.as_str(), |(_, element)| element);
                let values = match value {
                    Value::Array(items) => items.as_slice(),
                    one => std::slice::from_ref(one),
                };
                for value in values.iter().filter(|value| !value.is_null()) {
                    *out += &format!("<{element}>");
                    write(out, value);
                    *out += &format!("</{element}>");
                }
            }
        }
        other => {
            let text = text(other)
                .replace('&', "&amp;")
                .replace('<', "&lt;")
                .replace('>', "&gt;");
            *out += &text;
        }
    }
}

/// Converts the XML document of a bucket setting to the form that templates use.
pub(crate) fn read_setting(property: &str, document: &str) -> Value {
    let body = document.trim_start();
    let body = body.strip_prefix("<?").map_or(body, |rest| {
        rest.split_once("?>").map_or("", |(_, body)| body)
    });
    let (value, _) = read(property, body, DEPTH_MAX);
    // The parsed value has a single member, the document's root element, which is unwrapped here.
    match value {
        Value::Object(members) => members.into_iter().next().map(|(_, value)| value),
        _ => None,
    }
    .unwrap_or_default()
}

/// Parses elements up to the end of their parent. Also returns the remaining text.
fn read<'d>(property: &str, document: &'d str, depth: usize) -> (Value, &'d str) {
    if depth == 0 {
        return (Value::Null, "");
    }
    let (mut members, mut rest) = (Map::new(), document);
    loop {
        let Some((before, after)) = rest.split_once('<') else {
            return (Value::Object(members), "");
        };
        let Some((tag, inside)) = after.split_once('>') else {
            return (Value::Object(members), "");
        };
        if tag.starts_with('/') {
            let is_text = members.is_empty() && !before.trim().is_empty();
            let value = match before {
                "true" => true.into(),
                "false" => false.into(),
                number if is_text && number.parse::<u32>().is_ok() => {
                    number.parse::<u32>().unwrap_or_default().into()
                }
                text if is_text => xml_text(text).into(),
                _ => Value::Object(members),
            };
            return (value, inside);
        }
        let name = tag.split([' ', '/']).next().unwrap_or_default();
        let (value, after) = if tag.ends_with('/') {
            (Value::Null, inside)
        } else {
            read(property, inside, depth - 1)
        };
        rest = after;
        let value = match name {
            // This element has no content: its presence alone means that EventBridge is enabled.
            "EventBridgeConfiguration" => json!({ "EventBridgeEnabled": true }),
            _ if value.is_null() => continue,
            _ => value,
        };
        let is_encryption = property == "BucketEncryption";
        let list = match name {
            "Rule" if is_encryption => Some("ServerSideEncryptionConfiguration"),
            "Rule" => Some("Rules"),
            "Tag" => Some("Tags"),
            _ => ITEMS
                .iter()
                .find(|(_, item)| *item == name)
                .map(|(list, _)| *list),
        };
        let other = NAMES.iter().find(|(_, element)| *element == name);
        match list {
            Some(list) => {
                let items = members.entry(list).or_insert_with(|| json!([]));
                items
                    .as_array_mut()
                    .into_iter()
                    .for_each(|items| items.push(value.clone()));
            }
            None => drop(members.insert(other.map_or(name, |(name, _)| *name).to_owned(), value)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
                assert_eq!(read_setting(property, &document), value);
            }
        }
    }
}
