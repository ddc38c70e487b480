//! Pulls a manifest with its image configuration, or a layer's blob, and verifies each digest.
//! Mirrors and the registry are tried in turn. If none is available, the whole round is repeated a
//! few times.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use hearth_core::ids::Digest;
use hearth_core::image::manifest::{self, ACCEPTED, ManifestDocument};
use hearth_core::image::{Descriptor, ImageConfigFile, Manifest, ManifestError, Reference};
use hearth_core::limits::IMAGE_MANIFEST_MAX_BYTES;
use hearth_node::blocking;
use reqwest::Response;
use sha2::{Digest as _, Sha256};
use tracing::debug;

use crate::client::{Registry, RegistryRequest, cause, read_limited};
use crate::error::RegistryError;

/// The maximum number of rounds over a registry and its mirrors.
const ROUNDS: u32 = 3;
/// The pause before the second round. The pause before the third round is twice as long.
const PAUSE: Duration = Duration::from_millis(200);
/// The timeout for a manifest or a configuration.
const DOCUMENT_DEADLINE: Duration = Duration::from_secs(30);
/// The total time that all mirrors together get for a manifest or an image configuration. It is
/// short, so that most of the client's waiting time is left for the registry itself.
const MIRRORS_DEADLINE: Duration = Duration::from_secs(10);
/// The timeout for a layer: enough for 10 GB at 10 MB a second, and a margin.
const LAYER_DEADLINE: Duration = Duration::from_secs(20 * 60);
/// The bytes of a layer that are buffered before they are written.
const WRITE_BYTES: usize = 1 << 20;
/// The name of the header with the manifest's digest, as the registry computes it.
const CONTENT_DIGEST: &str = "docker-content-digest";

/// An image with a fixed digest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    /// The SHA-256 of the manifest.
    pub digest: Digest,
    pub manifest: Manifest,
    /// The configuration file.
    pub file: ImageConfigFile,
}

impl Registry {
    /// Returns the image that a reference names now, for Linux on an architecture (`amd64`).
    ///
    /// # Errors
    /// The reason why the image cannot be pulled or used.
    pub async fn image(
        &self,
        reference: &Reference,
        architecture: &str,
    ) -> Result<Image, RegistryError> {
        let reference = self.options.resolve_ecr(reference);
        let hosts = self.options.hosts_for(&reference.host)?;
        let reference = &reference.canonical();
        let mut failed = None;
        for round in 0..ROUNDS {
            pause(round).await;
            for (at, host) in hosts.iter().enumerate() {
                let deadline = document_deadline(at, hosts.len());
                let image = self.image_from(host, reference, architecture);
                match within(host, deadline, image).await {
                    Ok(image) => return Ok(image),
                    Err(error) => failed = Some(allow_fallback(error)?),
                }
            }
            if !failed.as_ref().is_some_and(RegistryError::is_transient) {
                break;
            }
        }
        Err(failed.unwrap_or_else(|| nobody(reference)))
    }

    /// Returns the digest of the manifest that a reference names now.
    ///
    /// # Errors
    /// The reason why there is none.
    pub async fn digest(&self, reference: &Reference) -> Result<Digest, RegistryError> {
        let reference = &reference.canonical();
        let (host, expected) = (&reference.host, reference.digest_or_tag());
        let request = self.manifest(host, &reference.repository, &expected, reference.digest);
        let (digest, _) = within(host, DOCUMENT_DEADLINE, request).await?;
        Ok(digest)
    }

    /// Writes a layer's blob to `path`, and checks its digest and length.
    ///
    /// # Errors
    /// The reason why the layer cannot be pulled.
    pub async fn layer(
        &self,
        reference: &Reference,
        blob: &Descriptor,
        path: &Path,
    ) -> Result<(), RegistryError> {
        let reference = self.options.resolve_ecr(reference);
        let hosts = self.options.hosts_for(&reference.host)?;
        let reference = &reference.canonical();
        let mut failed = None;
        for round in 0..ROUNDS {
            pause(round).await;
            for host in &hosts {
                let layer = self.layer_from(host, reference, blob, path);
                match within(host, LAYER_DEADLINE, layer).await {
                    Ok(()) => return Ok(()),
                    Err(error) => failed = Some(allow_fallback(error)?),
                }
            }
            if !failed.as_ref().is_some_and(RegistryError::is_transient) {
                break;
            }
        }
        Err(failed.unwrap_or_else(|| nobody(reference)))
    }

    async fn image_from(
        &self,
        host: &str,
        reference: &Reference,
        architecture: &str,
    ) -> Result<Image, RegistryError> {
        let repository = &reference.repository;
        let expected = reference.digest_or_tag();
        let (mut digest, bytes) = self
            .manifest(host, repository, &expected, reference.digest)
            .await?;
        let read = manifest::read(&bytes).map_err(RegistryError::Manifest)?;
        let manifest = match read {
            ManifestDocument::Image(manifest) => manifest,
            ManifestDocument::Index(index) => {
                let chosen = index
                    .choose(architecture)
                    .map_err(RegistryError::Manifest)?;
                digest = chosen.digest;
                let expected = format!("sha256:{digest}");
                let (_, bytes) = self
                    .manifest(host, repository, &expected, Some(digest))
                    .await?;
                match manifest::read(&bytes).map_err(RegistryError::Manifest)? {
                    ManifestDocument::Image(manifest) => manifest,
                    ManifestDocument::Index(_) => {
                        let text = "an index in an index".to_owned();
                        return Err(RegistryError::Manifest(ManifestError::MediaType(text)));
                    }
                }
            }
        };
        let bytes = self.config(host, repository, &manifest.config).await?;
        let file = manifest::read_file(&bytes, &manifest, architecture)
            .map_err(RegistryError::Manifest)?;
        Ok(Image {
            digest,
            manifest,
            file,
        })
    }

    /// Returns a manifest and its digest. If a digest is expected, the manifest must have it.
    async fn manifest(
        &self,
        host: &str,
        repository: &str,
        requested: &str,
        expected: Option<Digest>,
    ) -> Result<(Digest, Vec<u8>), RegistryError> {
        let path = format!("manifests/{requested}");
        let question = RegistryRequest {
            host,
            repository,
            path: &path,
            accept: ACCEPTED,
        };
        let response = self.get(&question).await?;
        let output = header_digest(&response);
        let bytes = read_limited(&question, response, IMAGE_MANIFEST_MAX_BYTES).await?;
        let digest = Digest::of(&bytes);
        if [output, expected]
            .into_iter()
            .flatten()
            .any(|other| other != digest)
        {
            return Err(lied(&question));
        }
        Ok((digest, bytes))
    }

    async fn config(
        &self,
        host: &str,
        repository: &str,
        config: &Descriptor,
    ) -> Result<Vec<u8>, RegistryError> {
        let path = format!("blobs/sha256:{}", config.digest);
        let question = blob_question(host, repository, &path);
        let response = self.get(&question).await?;
        let bytes = read_limited(&question, response, IMAGE_MANIFEST_MAX_BYTES).await?;
        if Digest::of(&bytes) != config.digest {
            return Err(lied(&question));
        }
        Ok(bytes)
    }

    async fn layer_from(
        &self,
        host: &str,
        reference: &Reference,
        blob: &Descriptor,
        path: &Path,
    ) -> Result<(), RegistryError> {
        let below = format!("blobs/sha256:{}", blob.digest);
        let question = blob_question(host, &reference.repository, &below);
        let mut response = self.get(&question).await?;
        let mut sink = HashingFileWriter::create(path).await?;
        while let Some(chunk) = response
            .chunk()
            .await
            .map_err(|error| question.unreachable(cause(error)))?
        {
            if sink.length + chunk.len() as u64 > blob.size_bytes {
                return Err(lied(&question));
            }
            sink.take(&chunk).await?;
        }
        if sink.finish().await? == (blob.digest, blob.size_bytes) {
            Ok(())
        } else {
            Err(lied(&question))
        }
    }
}

fn blob_question<'a>(host: &'a str, repository: &'a str, path: &'a str) -> RegistryRequest<'a> {
    RegistryRequest {
        host,
        repository,
        path,
        accept: "application/octet-stream",
    }
}

/// Returns the digest of a manifest from the registry's own header.
fn header_digest(response: &Response) -> Option<Digest> {
    let header = response.headers().get(CONTENT_DIGEST)?.to_str().ok()?;
    header.strip_prefix("sha256:")?.parse().ok()
}

fn lied(question: &RegistryRequest<'_>) -> RegistryError {
    RegistryError::Digest {
        host: question.host.to_owned(),
        what: question.object_name(),
    }
}

fn nobody(reference: &Reference) -> RegistryError {
    RegistryError::Unreachable {
        host: reference.host.clone(),
        reason: "no request was sent".to_owned(),
    }
}

/// Returns the timeout for fetching a manifest or configuration from the host at index `at`, out of
/// `hosts` hosts. The last host is the registry itself, and the others are mirrors.
fn document_deadline(at: usize, hosts: usize) -> Duration {
    let mirrors = hosts.saturating_sub(1);
    if at >= mirrors {
        return DOCUMENT_DEADLINE;
    }
    MIRRORS_DEADLINE / u32::try_from(mirrors).unwrap_or(u32::MAX)
}

async fn pause(round: u32) {
    if round > 0 {
        tokio::time::sleep(PAUSE * round).await;
    }
}

/// Returns `Ok(error)` if the pull may continue with another host. Returns `Err(error)` for a local
/// failure, with which another host would not help.
fn allow_fallback(error: RegistryError) -> Result<RegistryError, RegistryError> {
    if error.is_local() {
        return Err(error);
    }
    debug!(%error, "an image cannot be pulled");
    Ok(error)
}

async fn within<T>(
    host: &str,
    deadline: Duration,
    work: impl Future<Output = Result<T, RegistryError>>,
) -> Result<T, RegistryError> {
    let done = tokio::time::timeout(deadline, work).await;
    done.map_err(|_| RegistryError::Unreachable {
        host: host.to_owned(),
        reason: format!("it took longer than {} s", deadline.as_secs()),
    })?
}

/// A file that is being written. It is hashed at the same time.
struct HashingFileWriter<'a> {
    path: &'a Path,
    /// The open file. `None` while another thread writes to it.
    file: Option<File>,
    hash: Sha256,
    length: u64,
    gathered: Vec<u8>,
}

impl<'a> HashingFileWriter<'a> {
    async fn create(path: &'a Path) -> Result<Self, RegistryError> {
        let target = path.to_owned();
        let file = blocking::run(move || File::create(target)).await;
        Ok(Self {
            path,
            file: Some(disk(path, file.unwrap_or_else(interrupted))?),
            hash: Sha256::new(),
            length: 0,
            gathered: Vec::new(),
        })
    }

    async fn take(&mut self, chunk: &[u8]) -> Result<(), RegistryError> {
        self.length += chunk.len() as u64;
        self.gathered.extend_from_slice(chunk);
        if self.gathered.len() < WRITE_BYTES {
            return Ok(());
        }
        self.write().await
    }

    /// Writes and hashes the buffered bytes.
    async fn write(&mut self) -> Result<(), RegistryError> {
        let Some(mut file) = self.file.take() else {
            let lost = io::Error::other("an earlier write was cancelled");
            return disk(self.path, Err(lost));
        };
        let (mut hash, data) = (
            std::mem::take(&mut self.hash),
            std::mem::take(&mut self.gathered),
        );
        let written = blocking::run(move || {
            hash.update(&data);
            file.write_all(&data).map(|()| (file, hash))
        });
        let (file, hash) = disk(self.path, written.await.unwrap_or_else(interrupted))?;
        (self.file, self.hash) = (Some(file), hash);
        Ok(())
    }

    async fn finish(mut self) -> Result<(Digest, u64), RegistryError> {
        self.write().await?;
        Ok((Digest(self.hash.finalize().into()), self.length))
    }
}

fn interrupted<T>(error: impl std::error::Error + Send + Sync + 'static) -> io::Result<T> {
    Err(io::Error::other(error))
}

fn disk<T>(path: &Path, result: io::Result<T>) -> Result<T, RegistryError> {
    result.map_err(|source| RegistryError::Disk {
        path: path.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirrors_that_hang_leave_the_registry_most_of_the_time() {
        for hosts in 1..10 {
            let mirrors: Duration = (0..hosts - 1).map(|at| document_deadline(at, hosts)).sum();
            assert!(mirrors <= DOCUMENT_DEADLINE / 3, "{hosts}");
            assert_eq!(document_deadline(hosts - 1, hosts), DOCUMENT_DEADLINE);
        }
    }
}
