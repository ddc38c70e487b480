//! The state of buckets. S3 answers with XML, and each setting has an address of its own.

use bytes::Bytes;
use hearth_kit::{Context, Failure};
use http::Request;
use serde_json::{Map, Value, json};

use super::reading::is_filled;
use crate::functions::text;
use crate::xml;

/// The settings that are read: property and subresource.
const SETTINGS: [(&str, &str); 6] = [
    ("BucketEncryption", "encryption"),
    ("CorsConfiguration", "cors"),
    ("OwnershipControls", "ownershipControls"),
    ("PublicAccessBlockConfiguration", "publicAccessBlock"),
    ("Tags", "tagging"),
    ("VersioningConfiguration", "versioning"),
];

/// Returns the document at a path of S3.
async fn get(cx: &Context, path: &str) -> Result<String, Failure> {
    let request = Request::get(path).body(Bytes::new());
    let request =
        request.map_err(|error| Failure::new("InvalidBucketName", error.to_string(), 400))?;
    let response = cx.platform.send(cx, "s3", request).await?;
    let status = response.status();
    let document = String::from_utf8_lossy(response.body()).into_owned();
    if status.is_success() {
        return Ok(document);
    }
    let element = |name| xml::element(&document, name).unwrap_or_else(|| status.to_string());
    Err(Failure::new(
        element("Code"),
        element("Message"),
        status.as_u16(),
    ))
}

/// Returns the attributes of a bucket.
pub(super) fn attributes(region: &str, name: &str) -> Value {
    json!({
        "Arn": format!("arn:aws:s3:::{name}"),
        "DomainName": format!("{name}.s3.amazonaws.com"),
        "DualStackDomainName": format!("{name}.s3.dualstack.{region}.amazonaws.com"),
        "RegionalDomainName": format!("{name}.s3.{region}.amazonaws.com"),
        "WebsiteURL": format!("http://{name}.s3-website-{region}.amazonaws.com"),
    })
}

/// Adds the settings of a bucket to its name.
pub(super) async fn read(cx: &Context, properties: &mut Map<String, Value>) -> Result<(), Failure> {
    let name = properties.get("BucketName").map(text).unwrap_or_default();
    get(cx, &format!("/{name}?location")).await?;
    for (property, subresource) in SETTINGS {
        let path = format!("/{name}?{subresource}");
        let document = match get(cx, &path).await {
            Ok(document) => document,
            Err(failure) if failure.is_missing() => continue,
            Err(failure) => return Err(failure),
        };
        let value = match xml::read_setting(property, &document) {
            Value::Object(mut members) if property == "Tags" => {
                let set = members.get_mut("TagSet").map(Value::take);
                set.and_then(|mut set| set.get_mut("Tags").map(Value::take))
                    .unwrap_or_default()
            }
            value => value,
        };
        properties.extend(Some((property.to_owned(), value)).filter(|(_, value)| is_filled(value)));
    }
    if let Value::Object(attributes) = attributes(&cx.region, &name) {
        properties.extend(attributes);
    }
    Ok(())
}

/// Lists the buckets of the account.
pub(super) async fn list(cx: &Context) -> Result<Vec<Map<String, Value>>, Failure> {
    let document = get(cx, "/").await?;
    let names = document.split("<Name>").skip(1);
    let names = names.filter_map(|rest| Some(rest.split_once("</Name>")?.0));
    Ok(names
        .map(|name| Map::from_iter([("BucketName".to_owned(), name.into())]))
        .collect())
}
