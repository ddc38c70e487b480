//! Shared fixtures for tests: functions, a runtime pack, and packages in memory.

use std::collections::HashMap;
use std::io::{Cursor, Write};
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use hearth_core::function::{
    CodeRef, Function, FunctionConfig, FunctionVersion, PackageType, State, UpdateStatus,
};
use hearth_core::ids::{Digest, UnixMs, Version, VersionKey};
use hearth_core::image::{Descriptor, Reference};
use hearth_oci_registry::{Image, RegistryError};

use crate::code::{CodeError, PackageSource};

pub(crate) const ACCOUNT: &str = "123456789012";

/// The host name of a container registry that never responds. The same text, as the content of an
/// archive, marks an archive whose download never completes.
const SILENT: &str = "silent.example.com";

/// Returns a zip archive of these files.
pub(crate) fn zip_of(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut zip = zip::ZipWriter::new(Cursor::new(Vec::new()));
    for (name, content) in files {
        let options = zip::write::SimpleFileOptions::default().unix_permissions(0o755);
        zip.start_file(*name, options).unwrap();
        zip.write_all(content).unwrap();
    }
    zip.finish().unwrap().into_inner()
}

/// Creates the directory `name` in `dir`, with these files.
pub(crate) fn tree(dir: &Path, name: &str, files: &[(&str, &str)]) -> PathBuf {
    let root = dir.join(name);
    std::fs::create_dir(&root).unwrap();
    for (path, content) in files {
        let path = root.join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, content).unwrap();
    }
    root
}

pub(crate) fn code_of(archive: &[u8]) -> CodeRef {
    CodeRef::archive(Digest::of(archive), archive.len() as u64)
}

/// A source of packages in memory that counts fetches.
#[derive(Debug, Default)]
pub(crate) struct FakePackageSource {
    pub(crate) by_digest: HashMap<Digest, Vec<u8>>,
    pub(crate) fetches: std::sync::atomic::AtomicUsize,
    /// The images by the digest of their manifest. Their layers are packages.
    pub(crate) images: HashMap<Digest, Image>,
}

impl FakePackageSource {
    pub(crate) fn of(archives: &[Vec<u8>]) -> Self {
        let entries = archives.iter().map(|a| (code_of(a).digest, a.clone()));
        Self {
            by_digest: entries.collect(),
            fetches: Default::default(),
            images: HashMap::new(),
        }
    }
}

#[async_trait]
impl PackageSource for FakePackageSource {
    async fn fetch(&self, code: &CodeRef, file: &Path) -> Result<(), CodeError> {
        self.fetches
            .fetch_add(1, std::sync::atomic::Ordering::SeqCst);
        let digest = code.digest;
        if digest == code_of(SILENT.as_bytes()).digest {
            std::future::pending::<()>().await;
        }
        let bytes = self
            .by_digest
            .get(&digest)
            .ok_or_else(|| CodeError::Fetch {
                digest,
                reason: "not in memory".into(),
            })?;
        std::fs::write(file, bytes).unwrap();
        Ok(())
    }

    async fn image(&self, reference: &Reference, _: &str) -> Result<Image, CodeError> {
        if reference.host == SILENT {
            std::future::pending::<()>().await;
        }
        let found = reference.digest.and_then(|digest| self.images.get(&digest));
        let missing = || RegistryError::NotFound {
            host: reference.host.clone(),
            what: reference.digest_or_tag(),
        };
        Ok(found.cloned().ok_or_else(missing)?)
    }

    async fn layer(&self, _: &Reference, blob: &Descriptor, file: &Path) -> Result<(), CodeError> {
        let code = CodeRef::archive(blob.digest, blob.size_bytes);
        self.fetch(&code, file).await
    }
}

/// Returns `$LATEST` of a function of this generation.
pub(crate) fn version(name: &str, generation: u64) -> (VersionKey, FunctionVersion) {
    let mut config = FunctionConfig::with_defaults("arn:aws:iam::123456789012:role/r".into());
    config.runtime = Some("fake".into());
    config.handler = Some("app.handler".into());
    let key = VersionKey {
        account: ACCOUNT.parse().unwrap(),
        function: name.parse().unwrap(),
        version: Version::Latest,
        generation,
        tenant: None,
    };
    let version = FunctionVersion {
        version: Version::Latest,
        generation,
        config,
        code: code_of(b""),
        last_modified: UnixMs(0),
        revision_id: "r".into(),
    };
    (key, version)
}

/// Returns `$LATEST` of a function with an image that never arrives.
pub(crate) fn silent_image(name: &str) -> (VersionKey, FunctionVersion) {
    let (key, mut version) = version(name, 1);
    version.config.package_type = PackageType::Image;
    version.config.runtime = None;
    version.config.handler = None;
    version.code.image = Some(format!("{SILENT}/{name}:1"));
    (key, version)
}

/// Returns `$LATEST` of a function with an archive that never arrives.
pub(crate) fn silent_archive(name: &str) -> (VersionKey, FunctionVersion) {
    let (key, mut version) = version(name, 1);
    version.code = code_of(SILENT.as_bytes());
    (key, version)
}

pub(crate) fn function(name: &str, version: FunctionVersion) -> Function {
    Function {
        state: State::Active,
        update: UpdateStatus::Successful,
        ..Function::new(ACCOUNT.parse().unwrap(), name.parse().unwrap(), version)
    }
}

/// Creates a directory with the pack `fake`. The fake driver's script simulates its program.
pub(crate) fn fake_runtimes(dir: &Path) {
    let pack = dir.join("fake");
    std::fs::create_dir_all(pack.join("root/var/task")).unwrap();
    let manifest = "name = 'fake'\nrecipe = '1'\nargv = ['/fake', '{handler}']\n";
    std::fs::write(pack.join("runtime.toml"), manifest).unwrap();
}

/// A runtime client for scripts of the fake driver. It uses one keep-alive connection.
#[derive(Debug)]
pub(crate) struct Client {
    sender: hyper::client::conn::http1::SendRequest<http_body_util::Full<bytes::Bytes>>,
}

/// A response from the Runtime API.
#[derive(Debug)]
pub(crate) struct ApiResponse {
    pub(crate) status: u16,
    pub(crate) headers: http::HeaderMap,
    pub(crate) body: bytes::Bytes,
}

impl ApiResponse {
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers
            .get(name)
            .map_or("", |value| value.to_str().unwrap())
    }
}

impl Client {
    pub(crate) async fn connect(api: &crate::sandbox::fake::FakeRuntimeApi) -> Self {
        let io = hyper_util::rt::TokioIo::new(api.connect().await.unwrap());
        let (sender, connection) = hyper::client::conn::http1::handshake(io).await.unwrap();
        tokio::spawn(connection);
        Self { sender }
    }

    pub(crate) async fn send(&mut self, method: &str, path: &str, body: Vec<u8>) -> ApiResponse {
        let path = format!("/2018-06-01/runtime/{path}");
        self.call(method, &path, "x-test", "", body).await
    }

    /// Sends a request with an additional header and the full path.
    pub(crate) async fn call(
        &mut self,
        method: &str,
        path: &str,
        name: &str,
        value: &str,
        body: Vec<u8>,
    ) -> ApiResponse {
        use http_body_util::BodyExt as _;
        let request = http::Request::builder()
            .method(method)
            .uri(path)
            .header("host", "127.0.0.1:9001")
            .header(name, value)
            .body(http_body_util::Full::new(body.into()))
            .unwrap();
        let (head, body) = self
            .sender
            .send_request(request)
            .await
            .unwrap()
            .into_parts();
        ApiResponse {
            status: head.status.as_u16(),
            headers: head.headers,
            body: body.collect().await.unwrap().to_bytes(),
        }
    }

    pub(crate) async fn next(&mut self) -> ApiResponse {
        self.send("GET", "invocation/next", Vec::new()).await
    }
}
