//! Manifests and configuration files of container images, as registries send them (OCI image
//! specification 1.1, Docker's schema 2). This module picks the manifest for a platform from an
//! image index, and validates an image before its layers are fetched.

use serde::{Deserialize, Serialize};

use super::reference::parse_digest;
use crate::ids::Digest;
use crate::limits::{IMAGE_LAYERS_MAX, IMAGE_MAX_BYTES};

/// Media types of manifests that this module understands, in the form of an `Accept` header.
pub const ACCEPTED: &str = "application/vnd.oci.image.manifest.v1+json, application/vnd.docker.distribution.manifest.v2+json, application/vnd.oci.image.index.v1+json, application/vnd.docker.distribution.manifest.list.v2+json";

const INDEXES: [&str; 2] = [
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
];
const MANIFESTS: [&str; 2] = [
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.v2+json",
];
const CONFIGS: [&str; 2] = [
    "application/vnd.oci.image.config.v1+json",
    "application/vnd.docker.container.image.v1+json",
];
const GZIPPED: [&str; 2] = [
    "application/vnd.oci.image.layer.v1.tar+gzip",
    "application/vnd.docker.image.rootfs.diff.tar.gzip",
];
const PLAIN: [&str; 2] = [
    "application/vnd.oci.image.layer.v1.tar",
    "application/vnd.docker.image.rootfs.diff.tar",
];

/// Reasons for rejecting a manifest or configuration file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    /// The manifest or configuration file cannot be parsed or is invalid.
    #[error("{what} cannot be read: {reason}")]
    Unreadable {
        /// The kind of document: `the manifest` or `the configuration`.
        what: &'static str,
        /// A description of what is wrong with the document.
        reason: String,
    },
    /// The media type of a manifest, configuration or layer is not supported.
    #[error("its media type {0} is not supported")]
    MediaType(String),
    /// An index has no image for the platform of functions, or the image is for another platform.
    #[error("it has no image for linux/{wanted}, only for {found}")]
    Platform {
        /// The requested architecture.
        wanted: String,
        /// The platforms that the image has.
        found: String,
    },
    /// The image has too many layers.
    #[error("it has {0} layers, more than {IMAGE_LAYERS_MAX}")]
    TooManyLayers(usize),
    /// The image is over the size limit even as stored in the registry, so it would be over the
    /// limit when unpacked too.
    #[error("its layers have {0} bytes, more than {IMAGE_MAX_BYTES}")]
    TooLarge(u64),
}

/// A blob's entry in a manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Descriptor {
    /// The blob's SHA-256.
    pub digest: Digest,
    /// The blob's length, bytes.
    pub size_bytes: u64,
}

/// A layer: the blob and its compression.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layer {
    pub blob: Descriptor,
    /// Whether the blob is compressed with gzip. Otherwise it is a plain tar.
    pub is_gzip: bool,
}

/// The manifest of one image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The configuration file.
    pub config: Descriptor,
    /// The layers, from the lowest to the topmost.
    pub layers: Vec<Layer>,
}

/// The document that a registry returns for a reference.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ManifestDocument {
    /// An image index, which lists one manifest for each platform.
    Index(Index),
    Image(Manifest),
}

/// An OCI image index, which lists one manifest for each platform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Index(Vec<WireDescriptor>);

/// The fields of an image's configuration file that functions need.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageConfigFile {
    /// `ENTRYPOINT`.
    pub entrypoint: Vec<String>,
    /// `CMD`.
    pub cmd: Vec<String>,
    /// `ENV`, each `NAME=value`.
    pub env: Vec<String>,
    /// `WORKDIR`; empty when there is none.
    pub working_dir: String,
    /// SHA-256 of each layer's plain tar, in the manifest's order.
    pub diff_ids: Vec<Digest>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
struct WireDescriptor {
    #[serde(default)]
    media_type: String,
    digest: String,
    size: u64,
    #[serde(default)]
    platform: Option<WirePlatform>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
struct WirePlatform {
    #[serde(default)]
    os: String,
    #[serde(default)]
    architecture: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct WireDocument {
    #[serde(default)]
    schema_version: u64,
    #[serde(default)]
    media_type: Option<String>,
    #[serde(default)]
    manifests: Option<Vec<WireDescriptor>>,
    #[serde(default)]
    config: Option<WireDescriptor>,
    #[serde(default)]
    layers: Option<Vec<WireDescriptor>>,
}

#[derive(Deserialize)]
struct WireFile {
    #[serde(flatten)]
    platform: WirePlatform,
    #[serde(default)]
    config: Option<WireProcess>,
    rootfs: WireRoot,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct WireProcess {
    #[serde(default)]
    entrypoint: Option<Vec<String>>,
    #[serde(default)]
    cmd: Option<Vec<String>>,
    #[serde(default)]
    env: Option<Vec<String>>,
    #[serde(default)]
    working_dir: Option<String>,
}

#[derive(Deserialize)]
struct WireRoot {
    diff_ids: Vec<String>,
}

const MANIFEST: &str = "the manifest";
const CONFIG: &str = "the configuration";

fn unreadable(what: &'static str, reason: impl Into<String>) -> ManifestError {
    let reason = reason.into();
    ManifestError::Unreadable { what, reason }
}

/// Parses a registry's response to a manifest request. The `Content-Type` header is ignored,
/// because no digest protects it.
pub fn read(bytes: &[u8]) -> Result<ManifestDocument, ManifestError> {
    let wire: WireDocument =
        crate::json::from_slice(bytes).map_err(|error| unreadable(MANIFEST, error.to_string()))?;
    if wire.schema_version != 2 {
        let text = format!("schema version {}", wire.schema_version);
        return Err(ManifestError::MediaType(text));
    }
    if let Some(media_type) = &wire.media_type {
        let is_known = INDEXES
            .iter()
            .chain(&MANIFESTS)
            .any(|known| known == media_type);
        if !is_known {
            return Err(ManifestError::MediaType(media_type.clone()));
        }
    }
    match (wire.manifests, wire.config, wire.layers) {
        (Some(images), None, None) => Ok(ManifestDocument::Index(Index(images))),
        (None, Some(config), Some(layers)) => image(&config, &layers).map(ManifestDocument::Image),
        _ => Err(unreadable(MANIFEST, "it is neither an image nor an index")),
    }
}

fn image(config: &WireDescriptor, layers: &[WireDescriptor]) -> Result<Manifest, ManifestError> {
    if !CONFIGS.contains(&config.media_type.as_str()) {
        return Err(ManifestError::MediaType(config.media_type.clone()));
    }
    if layers.len() > IMAGE_LAYERS_MAX {
        return Err(ManifestError::TooManyLayers(layers.len()));
    }
    let bytes = layers
        .iter()
        .fold(0_u64, |sum, layer| sum.saturating_add(layer.size));
    if bytes > IMAGE_MAX_BYTES {
        return Err(ManifestError::TooLarge(bytes));
    }
    let layer = |wire: &WireDescriptor| {
        let media_type = wire.media_type.as_str();
        if !GZIPPED
            .iter()
            .chain(&PLAIN)
            .any(|known| *known == media_type)
        {
            return Err(ManifestError::MediaType(media_type.to_owned()));
        }
        Ok(Layer {
            blob: descriptor(wire)?,
            is_gzip: GZIPPED.contains(&media_type),
        })
    };
    Ok(Manifest {
        config: descriptor(config)?,
        layers: layers.iter().map(layer).collect::<Result<_, _>>()?,
    })
}

fn descriptor(wire: &WireDescriptor) -> Result<Descriptor, ManifestError> {
    Ok(Descriptor {
        digest: digest(MANIFEST, &wire.digest)?,
        size_bytes: wire.size,
    })
}

fn digest(what: &'static str, text: &str) -> Result<Digest, ManifestError> {
    parse_digest(text).ok_or_else(|| unreadable(what, format!("{text:?} is no SHA-256 digest")))
}

impl Index {
    /// Returns the first manifest for Linux on an architecture, such as `amd64`. Attestation
    /// manifests are never chosen, because their platform is `unknown`.
    pub fn choose(&self, architecture: &str) -> Result<Descriptor, ManifestError> {
        let platform = |one: &WireDescriptor| one.platform.clone().unwrap_or_default();
        let is_wanted = |one: &&WireDescriptor| {
            let platform = platform(one);
            platform.os == "linux" && platform.architecture == architecture
        };
        let Some(chosen) = self.0.iter().find(is_wanted) else {
            let found = self.0.iter().map(platform).map(|p| shown(&p));
            return Err(ManifestError::Platform {
                wanted: architecture.to_owned(),
                found: format_platforms(found.collect()),
            });
        };
        if !MANIFESTS.contains(&chosen.media_type.as_str()) {
            return Err(ManifestError::MediaType(chosen.media_type.clone()));
        }
        descriptor(chosen)
    }
}

fn shown(platform: &WirePlatform) -> String {
    format!("{}/{}", platform.os, platform.architecture)
}

/// Formats at most a few platforms, as a hostile index may have thousands.
fn format_platforms(mut platforms: Vec<String>) -> String {
    const SHOWN: usize = 8;
    platforms.retain(|platform| platform != "unknown/unknown");
    platforms.truncate(SHOWN);
    if platforms.is_empty() {
        return "nothing".to_owned();
    }
    platforms.join(", ")
}

/// Parses an image's configuration file, and checks that it fits the image's manifest and is for
/// Linux on the given architecture.
pub fn read_file(
    bytes: &[u8],
    manifest: &Manifest,
    architecture: &str,
) -> Result<ImageConfigFile, ManifestError> {
    let wire: WireFile =
        crate::json::from_slice(bytes).map_err(|error| unreadable(CONFIG, error.to_string()))?;
    if wire.platform.os != "linux" || wire.platform.architecture != architecture {
        return Err(ManifestError::Platform {
            wanted: architecture.to_owned(),
            found: shown(&wire.platform),
        });
    }
    let diff_ids = wire.rootfs.diff_ids.iter().map(|id| digest(CONFIG, id));
    let diff_ids = diff_ids.collect::<Result<Vec<_>, _>>()?;
    if diff_ids.len() != manifest.layers.len() {
        let text = format!(
            "it knows {} layers and the manifest {}",
            diff_ids.len(),
            manifest.layers.len()
        );
        return Err(unreadable(CONFIG, text));
    }
    let process = wire.config.unwrap_or_default();
    Ok(ImageConfigFile {
        entrypoint: process.entrypoint.unwrap_or_default(),
        cmd: process.cmd.unwrap_or_default(),
        env: process.env.unwrap_or_default(),
        working_dir: process.working_dir.unwrap_or_default(),
        diff_ids,
    })
}

/// Converts an architecture name of the Lambda API or of the kernel to the name that container
/// images use.
pub fn architecture(name: &str) -> &str {
    match name {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const A: &str = "sha256:aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";
    const B: &str = "sha256:bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb";

    fn docker() -> Value {
        json!({
            "schemaVersion": 2, "mediaType": MANIFESTS[1],
            "config": {"mediaType": CONFIGS[1], "digest": A, "size": 7},
            "layers": [{"mediaType": GZIPPED[1], "digest": B, "size": 9}],
        })
    }

    fn oci() -> Value {
        json!({
            "schemaVersion": 2,
            "config": {"mediaType": CONFIGS[0], "digest": A, "size": 7},
            "layers": [{"mediaType": GZIPPED[0], "digest": B, "size": 9}, {"mediaType": PLAIN[0], "digest": A, "size": 9}],
        })
    }

    fn read_value(value: &Value) -> Result<ManifestDocument, ManifestError> {
        read(value.to_string().as_bytes())
    }

    fn manifest(value: &Value) -> Manifest {
        match read_value(value).unwrap() {
            ManifestDocument::Image(manifest) => manifest,
            ManifestDocument::Index(index) => panic!("{index:?}"),
        }
    }

    fn one(os: &str, architecture: &str, digest: &str) -> Value {
        json!({"mediaType": MANIFESTS[0], "digest": digest, "size": 3,
               "platform": {"os": os, "architecture": architecture}})
    }

    fn index(images: &[Value]) -> Index {
        let value = json!({"schemaVersion": 2, "mediaType": INDEXES[0], "manifests": images});
        match read_value(&value).unwrap() {
            ManifestDocument::Index(index) => index,
            ManifestDocument::Image(manifest) => panic!("{manifest:?}"),
        }
    }

    #[test]
    fn manifests_of_docker_and_of_oci_are_read_alike() {
        let docker = manifest(&docker());
        assert_eq!(docker.config.digest, parse_digest(A).unwrap());
        assert!(docker.layers[0].is_gzip && docker.layers[0].blob.size_bytes == 9);
        let gzipped: Vec<bool> = manifest(&oci()).layers.iter().map(|l| l.is_gzip).collect();
        assert_eq!(gzipped, [true, false]);
    }

    #[test]
    fn of_an_index_the_image_of_the_platform_is_chosen() {
        let attestation = one("unknown", "unknown", B);
        let many = index(&[
            attestation.clone(),
            one("linux", "arm64", B),
            one("linux", "amd64", A),
        ]);
        assert_eq!(
            many.choose("amd64").unwrap().digest,
            parse_digest(A).unwrap()
        );
        let error = index(&[
            one("linux", "arm64", A),
            one("windows", "amd64", A),
            attestation,
        ])
        .choose("amd64");
        assert_eq!(
            error.unwrap_err().to_string(),
            "it has no image for linux/amd64, only for linux/arm64, windows/amd64"
        );
        assert!(
            index(&[])
                .choose("amd64")
                .unwrap_err()
                .to_string()
                .ends_with("only for nothing")
        );
        let mut nested = one("linux", "amd64", A);
        nested["mediaType"] = INDEXES[0].into();
        assert!(matches!(
            index(&[nested]).choose("amd64"),
            Err(ManifestError::MediaType(_))
        ));
    }

    #[test]
    fn unsupported_manifests_are_rejected() {
        let change = |path: &str, value: Value| {
            let mut wire = docker();
            *wire.pointer_mut(path).unwrap() = value;
            read_value(&wire).unwrap_err()
        };
        for (path, value) in [
            ("/schemaVersion", json!(1)),
            ("/mediaType", json!("application/vnd.docker.plugin.v1+json")),
            (
                "/config/mediaType",
                json!("application/vnd.cncf.helm.config.v1+json"),
            ),
            (
                "/layers/0/mediaType",
                json!("application/vnd.oci.image.layer.v1.tar+zstd"),
            ),
            (
                "/layers/0/mediaType",
                json!("application/vnd.docker.image.rootfs.foreign.diff.tar.gzip"),
            ),
        ] {
            assert!(
                matches!(change(path, value), ManifestError::MediaType(_)),
                "{path}"
            );
        }
        for (path, value) in [
            ("/layers/0/digest", json!("sha256:../../etc")),
            ("/layers/0/digest", json!("md5:00")),
            ("/layers/0/size", json!(-1)),
            ("/config", Value::Null),
        ] {
            assert!(
                matches!(change(path, value), ManifestError::Unreadable { .. }),
                "{path}"
            );
        }
        for bytes in [&b""[..], b"{}", b"[]", b"<html>"] {
            assert!(read(bytes).is_err());
        }
        let many: Vec<Value> = vec![docker()["layers"][0].clone(); IMAGE_LAYERS_MAX + 1];
        assert!(matches!(
            change("/layers", many.into()),
            ManifestError::TooManyLayers(_)
        ));
        let huge = json!([{"mediaType": GZIPPED[0], "digest": A, "size": u64::MAX}, {"mediaType": GZIPPED[0], "digest": A, "size": 2}]);
        assert!(matches!(
            change("/layers", huge),
            ManifestError::TooLarge(_)
        ));
    }

    #[test]
    fn a_configuration_file_fits_its_manifest_and_the_platform() {
        let manifest = manifest(&docker());
        let file = json!({
            "architecture": "amd64", "os": "linux", "created": "2024-01-01T00:00:00Z",
            "config": {"Entrypoint": ["/e"], "Cmd": null, "Env": ["PATH=/bin"], "WorkingDir": "/w", "User": "x"},
            "rootfs": {"type": "layers", "diff_ids": [A]},
        });
        let read = |file: &Value| read_file(file.to_string().as_bytes(), &manifest, "amd64");
        let found = read(&file).unwrap();
        assert_eq!(
            (found.entrypoint, found.cmd),
            (vec!["/e".to_owned()], vec![])
        );
        assert_eq!(
            (found.env, &*found.working_dir),
            (vec!["PATH=/bin".to_owned()], "/w")
        );
        let with = |path: &str, value: Value| {
            let mut file = file.clone();
            *file.pointer_mut(path).unwrap() = value;
            read(&file)
        };
        assert_eq!(with("/config", Value::Null).unwrap().entrypoint, [""; 0]);
        assert!(matches!(
            with("/architecture", json!("arm64")),
            Err(ManifestError::Platform { .. })
        ));
        assert!(
            with("/rootfs/diff_ids", json!([A, B]))
                .unwrap_err()
                .to_string()
                .contains("2 layers")
        );
        assert!(with("/rootfs/diff_ids", json!(["x"])).is_err());
    }
}
