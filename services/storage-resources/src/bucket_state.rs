//! Reads the current state of S3 buckets for CloudFormation. S3 responds with XML, and each bucket
//! setting has its own URL.

use hearth_aws_protocol::xml::texts;
use hearth_kit::cloudformation::{ResourceJob, get_s3, is_equivalent, is_non_empty, text};
use hearth_kit::{CallError, Context};
use serde_json::{Map, Value, json};

use crate::xml;

/// The bucket settings that are read, each as its CloudFormation property and its S3 subresource.
const SETTINGS: [(&str, &str); 6] = [
    ("BucketEncryption", "encryption"),
    ("CorsConfiguration", "cors"),
    ("OwnershipControls", "ownershipControls"),
    ("PublicAccessBlockConfiguration", "publicAccessBlock"),
    ("Tags", "tagging"),
    ("VersioningConfiguration", "versioning"),
];

/// Returns the attributes of a bucket.
pub(super) fn attributes(cx: &Context, name: &str) -> Value {
    let region = &cx.region;
    json!({
        "Arn": format!("arn:aws:s3:::{name}"),
        "DomainName": format!("{name}.s3.amazonaws.com"),
        "DualStackDomainName": format!("{name}.s3.dualstack.{region}.amazonaws.com"),
        "RegionalDomainName": format!("{name}.s3.{region}.amazonaws.com"),
        "WebsiteURL": cx.urls().website(name),
    })
}

/// Reads the settings of the bucket that `properties` names, and adds them to `properties`.
pub(super) async fn read(
    cx: &Context,
    properties: &mut Map<String, Value>,
) -> Result<(), CallError> {
    let name = properties.get("BucketName").map(text).unwrap_or_default();
    get_s3(cx, &format!("/{name}?location")).await?;
    for (property, subresource) in SETTINGS {
        let path = format!("/{name}?{subresource}");
        let document = match get_s3(cx, &path).await {
            Ok(document) => document,
            Err(failure) if failure.is_not_found() => continue,
            Err(failure) => return Err(failure),
        };
        let value = match xml::read_setting(property, &document)? {
            Value::Object(mut members) if property == "Tags" => {
                let set = members.get_mut("TagSet").map(Value::take);
                set.and_then(|mut set| set.get_mut("Tags").map(Value::take))
                    .unwrap_or_default()
            }
            value => value,
        };
        properties
            .extend(Some((property.to_owned(), value)).filter(|(_, value)| is_non_empty(value)));
    }
    if let Value::Object(attributes) = attributes(cx, &name) {
        properties.extend(attributes);
    }
    Ok(())
}

/// Lists the buckets of the account.
pub(super) async fn list(cx: &Context) -> Result<Vec<Map<String, Value>>, CallError> {
    let document = get_s3(cx, "/").await?;
    let names = texts(&document, "Name").into_iter();
    Ok(names
        .map(|name| Map::from_iter([("BucketName".to_owned(), name.into())]))
        .collect())
}

/// Reads the bucket settings that [`read`] does not cover. A template can write each of them in
/// several equivalent forms, so the desired value is converted to its S3 document before the
/// comparison. A setting that differs is reported in S3's form.
pub(super) async fn read_others(job: &ResourceJob<'_>) -> Result<Value, CallError> {
    let mut found = json!({});
    for (property, subresource, root) in crate::buckets::SETTINGS {
        let is_read =
            SETTINGS.iter().any(|(known, _)| *known == property) && property != "BucketEncryption";
        let Some(desired) = job.property(property).filter(|_| !is_read) else {
            continue;
        };
        let actual = match get_s3(job.cx, &format!("/{}?{subresource}", job.id())).await {
            Err(failure) if failure.is_not_found() => continue,
            document => xml::read_setting(property, &document?)?,
        };
        let expected = xml::read_setting(property, &xml::bucket_setting(property, root, desired))?;
        let is_same = is_equivalent(&expected, &without_additions(&expected, actual.clone()));
        found[property] = if is_same { desired.clone() } else { actual };
    }
    if job.property("ObjectLockEnabled").is_some() {
        let lock = get_s3(job.cx, &format!("/{}?object-lock", job.id())).await;
        found["ObjectLockEnabled"] = match lock {
            Ok(_) => true.into(),
            Err(failure) if failure.is_not_found() => false.into(),
            Err(failure) => return Err(failure),
        };
    }
    Ok(found)
}

/// Removes the members that S3 adds to a setting, such as generated ids and empty elements.
fn without_additions(expected: &Value, actual: Value) -> Value {
    const ADDED: [&str; 3] = [
        "BucketKeyEnabled",
        "Id",
        "TransitionDefaultMinimumObjectSize",
    ];
    match actual {
        Value::Array(all) => {
            let all = all.into_iter().enumerate();
            all.map(|(index, item)| without_additions(&expected[index], item))
                .collect()
        }
        Value::Object(members) => {
            let all = members.into_iter();
            let retained = all.filter(|(name, value)| {
                let is_added = ADDED.contains(&&**name) || !is_non_empty(value);
                !is_added || !expected[name].is_null()
            });
            retained
                .map(|(name, value)| (name.clone(), without_additions(&expected[&name], value)))
                .collect()
        }
        other => other,
    }
}

pub(super) async fn read_policy(job: &ResourceJob<'_>) -> Result<Value, CallError> {
    let bucket = job.text("Bucket").unwrap_or_default();
    let policy = get_s3(job.cx, &format!("/{bucket}?policy")).await?;
    Ok(json!({ "PolicyDocument": policy }))
}
