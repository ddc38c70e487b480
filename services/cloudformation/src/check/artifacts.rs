//! Does for a dry run what `sam package` does for a deployment. Documents that are local files are
//! uploaded. All code is replaced by one small archive, because no function runs.

use std::io::ErrorKind::NotFound;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use hearth_kit::cloudformation::{is_non_empty, send_s3};
use hearth_kit::{CallError, Context, Error};
use http::Request;
use serde_json::{Map, Value, json};

use super::report::{RESOURCES, Report};
use super::{CheckRequest, Verdict};
use crate::macros::{BUILT_IN, RESERVED_PREFIX};
use crate::template::Template;
use crate::{nested, serverless};

const BUCKET: &str = "hearth-check-artifacts";
const CODE_KEY: &str = "code.zip";
/// The properties that name a document in S3, or a local file before the template is packaged.
const DOCUMENTS: [&str; 3] = ["BodyS3Location", "DefinitionS3Location", "DefinitionUri"];
/// The property of a version or an alias that waits for sandboxes.
pub(super) const PROVISIONED: &str = "ProvisionedConcurrencyConfig";
/// SAM's properties that name code.
const SAM_CODE: [&str; 3] = ["CodeUri", "ContentUri", "SchemaUri"];

fn unavailable(failure: CallError) -> Error {
    Error::internal_failure("An artifact cannot be uploaded.").with_source(failure)
}

async fn upload(cx: &Context, key: &str, content: Bytes) -> Result<(), Error> {
    let request = Request::put(format!("/{BUCKET}/{key}")).body(content);
    send_s3(cx, request).await.map(drop).map_err(unavailable)
}

/// Creates the bucket of the artifacts, with the archive that stands in for all code.
pub(super) async fn upload_code(cx: &Context) -> Result<(), Error> {
    let request = Request::put(format!("/{BUCKET}")).body(Bytes::new());
    send_s3(cx, request).await.map_err(unavailable)?;
    let archive = serverless::archive().map_err(|error| {
        Error::internal_failure("The code cannot be packed.").with_source(error)
    })?;
    upload(cx, CODE_KEY, archive.into()).await
}

/// Returns the path of a file that a template names. `None` for a URL.
pub(super) fn local_path(template: &Path, location: &Value) -> Option<PathBuf> {
    let path = location.as_str().filter(|path| !path.contains("://"))?;
    Some(template.parent()?.join(path))
}

/// Returns the template with its local files in S3. `None` if a macro transforms all of it.
pub(super) async fn package(
    cx: &Context,
    request: &CheckRequest<'_>,
    report: &Report<'_>,
) -> Result<Option<Template>, Error> {
    let mut packager = Packager {
        request,
        report,
        globals: report.original.section("Globals"),
        documents: Vec::new(),
    };
    let transforms = report.original.transforms();
    if let Some(name) = transforms.iter().find(|name| !BUILT_IN.contains(&&***name)) {
        packager.report_macro("Transform", name);
        return Ok(None);
    }

    let mut root = report.original.root().clone();
    let resources = root[RESOURCES].as_object_mut().into_iter().flatten();
    for (name, resource) in resources {
        packager.package_resource(name, resource);
        packager.package_includes(name, resource);
    }
    packager.package_includes(RESOURCES, &mut root);
    if let Some(globals) = root.get_mut("Globals") {
        packager.replace_sam_code("Globals", globals);
    }

    for document in packager.documents {
        upload(cx, &document.key, document.text.into()).await?;
    }
    Ok(Some(report.original.with_root(root)))
}

struct Document {
    key: String,
    text: String,
}

struct Packager<'a> {
    request: &'a CheckRequest<'a>,
    report: &'a Report<'a>,
    globals: &'a Map<String, Value>,
    documents: Vec<Document>,
}

impl Packager<'_> {
    fn report_macro(&self, name: &str, transform: &str) {
        if transform.starts_with(RESERVED_PREFIX) {
            let message = format!("Hearth does not have the transform {transform}.");
            self.report.leave_out(name, Verdict::Rejected, &message);
        } else {
            let message = format!("It needs the macro {transform}, which a check does not run.");
            self.report.leave_out(name, Verdict::Unchecked, &message);
        }
    }

    fn has_file(&self, path: &Value) -> bool {
        local_path(self.report.file, path).is_some_and(|file| (self.request.read)(&file).is_ok())
    }

    /// Reads a local file for the upload, and returns its key.
    fn add_document(&mut self, name: &str, location: &Value) -> Option<String> {
        let Some(path) = local_path(self.report.file, location) else {
            let message = format!("A check reads only local files, and not {location}.");
            self.report.leave_out(name, Verdict::Unchecked, &message);
            return None;
        };
        match (self.request.read)(&path) {
            Ok(text) => {
                let key = crate::text::digest(&text);
                self.documents.push(Document {
                    key: key.clone(),
                    text,
                });
                Some(key)
            }
            Err(error) => {
                let message = format!("{} cannot be read: {error}", path.display());
                self.report.leave_out(name, Verdict::Rejected, &message);
                None
            }
        }
    }

    fn package_resource(&mut self, name: &str, resource: &mut Value) {
        if name.starts_with("Fn::ForEach") {
            let body = resource.get_mut(2).and_then(Value::as_object_mut);
            let inner = body.into_iter().flatten();
            return inner.for_each(|(name, one)| self.package_resource(name, one));
        }
        let kind = resource["Type"].as_str().unwrap_or_default().to_owned();
        let metadata = resource["Metadata"].clone();
        let properties = resource.get_mut("Properties");
        let Some(properties) = properties.and_then(Value::as_object_mut) else {
            return;
        };

        // The CDK names the local file of an asset in the metadata. Without it, the upload counts.
        let (asset, path) = (
            metadata["aws:asset:property"].as_str(),
            &metadata["aws:asset:path"],
        );
        let is_document = |one: &&str| DOCUMENTS.contains(one) || kind == nested::TYPE;
        if let Some(asset) = asset.filter(is_document).filter(|_| self.has_file(path)) {
            properties.insert(asset.to_owned(), path.clone());
        }
        for property in DOCUMENTS.into_iter().filter(|_| kind.starts_with("AWS::")) {
            if let Some(location) = properties.get_mut(property) {
                // Without metadata, the CDK's file has the name of its key in S3.
                let asset = location["Key"]
                    .as_str()
                    .map(|key| format!("asset.{key}").into());
                let key = self.add_document(
                    name,
                    &asset
                        .filter(|file| self.has_file(file))
                        .unwrap_or_else(|| location.clone()),
                );
                *location = json!({ "Bucket": BUCKET, "Key": key.as_deref().unwrap_or("none") });
            }
        }

        let Some(sam_kind) = kind.strip_prefix("AWS::Serverless::") else {
            return;
        };
        let is_in_repository = |location: &Value| location.get("ApplicationId").is_some();
        if properties.get("Location").is_some_and(is_in_repository) {
            let message = "Hearth has no Serverless Application Repository: give the application's template as Location.";
            self.report.leave_out(name, Verdict::Rejected, message);
            properties.insert("Location".to_owned(), format!("s3://{BUCKET}/none").into());
        }
        if sam_kind == "Function" {
            add_default_code(
                properties,
                self.globals.get(sam_kind).unwrap_or(&Value::Null),
            );
        }
        self.replace_sam_code(name, &mut resource["Properties"]);
    }

    /// Replaces local paths of code, which SAM's translator rejects, and reports the missing ones.
    fn replace_sam_code(&self, name: &str, value: &mut Value) {
        for (property, member) in value.as_object_mut().into_iter().flatten() {
            if SAM_CODE.contains(&property.as_str())
                && let Some(path) = local_path(self.report.file, member)
            {
                // This is no rejection, because a build may still write the code.
                if (self.request.read)(&path).is_err_and(|error| error.kind() == NotFound) {
                    let message = format!(
                        "Its {property} {member} does not exist. Build the code first, or correct the path."
                    );
                    self.report.add(name, Verdict::Different, &message);
                }
                *member = format!("s3://{BUCKET}/{CODE_KEY}").into();
            }
            self.replace_sam_code(name, member);
        }
    }

    /// Points each `AWS::Include` at its upload, and removes the transforms that cannot run.
    /// Returns whether nothing else is left of the value.
    fn package_includes(&mut self, name: &str, value: &mut Value) -> bool {
        if let Value::Array(items) = value {
            items.retain_mut(|item| !self.package_includes(name, item));
        }
        let Value::Object(members) = value else {
            return false;
        };
        members.retain(|_, member| !self.package_includes(name, member));
        let Some(transforms) = members.get_mut("Fn::Transform") else {
            return false;
        };

        let can_run = match transforms {
            Value::Array(all) => all.iter_mut().all(|one| self.package_transform(name, one)),
            one => self.package_transform(name, one),
        };
        if !can_run {
            members.remove("Fn::Transform");
        }
        members.is_empty()
    }

    /// Returns whether a dry run can apply a transform.
    fn package_transform(&mut self, name: &str, transform: &mut Value) -> bool {
        let known = crate::functions::text(transform.get("Name").unwrap_or(transform));
        if known != "AWS::Include" {
            self.report_macro(name, &known);
            return false;
        }
        let Some(location) = transform.pointer_mut("/Parameters/Location") else {
            return true;
        };
        let bucket = format!("s3://{BUCKET}/");
        if location
            .as_str()
            .is_some_and(|url| url.starts_with(&bucket))
        {
            return true;
        }
        let key = self.add_document(name, location);
        key.map(|key| *location = (bucket + &key).into()).is_some()
    }
}

/// Adds the code that SAM CLI builds for a function that names none.
fn add_default_code(properties: &mut Map<String, Value>, globals: &Value) {
    if properties
        .get("PackageType")
        .is_some_and(|kind| kind == "Image")
    {
        properties.entry("ImageUri").or_insert("image".into());
    } else if !properties.contains_key("InlineCode") && globals.get("CodeUri").is_none() {
        properties.entry("CodeUri").or_insert(".".into());
    }
}

/// Replaces the code in the resolved properties of a resource, and removes those that need a worker
/// or the real code.
pub(super) fn replace_code(kind: &str, properties: &mut Map<String, Value>) {
    let archive = json!({ "S3Bucket": BUCKET, "S3Key": CODE_KEY });
    let is_archive = |name: &str| {
        let is_in_s3 = |code: &Value| code.get("S3Bucket").is_some() && code.get("S3Key").is_some();
        properties
            .get(name)
            .is_some_and(|code| code.is_string() || is_in_s3(code))
    };
    let is_image = properties
        .get("PackageType")
        .is_some_and(|kind| kind == "Image")
        && properties
            .get("Code")
            .is_some_and(|code| code.get("ImageUri").is_some())
        && !["Handler", "Layers", "Runtime"]
            .iter()
            .any(|name| properties.get(*name).is_some_and(is_non_empty));
    let mut changes: Vec<(&'static str, Option<Value>)> = Vec::new();
    match kind {
        "AWS::Lambda::Function" if is_image => changes.extend([
            ("Code", Some(archive)),
            ("Handler", Some("bootstrap".into())),
            ("ImageConfig", None),
            ("PackageType", None),
            ("Runtime", Some("provided.al2023".into())),
        ]),
        "AWS::Lambda::Function" if is_archive("Code") => {
            changes.extend([("Code", Some(archive)), ("CodeSigningConfigArn", None)]);
        }
        "AWS::Lambda::LayerVersion" if is_archive("Content") => {
            changes.push(("Content", Some(archive)));
        }
        "AWS::Lambda::Alias" | "AWS::Lambda::Version" => {
            changes.extend([("CodeSha256", None), (PROVISIONED, None)]);
        }
        _ => {}
    }

    for (name, value) in changes {
        properties.remove(name);
        properties.extend(value.map(|value| (name.to_owned(), value)));
    }
}
