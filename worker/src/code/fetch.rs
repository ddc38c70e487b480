//! The transfer of packages from controllers and of images from registries. Each is verified while
//! it is written. [`super`] unpacks and caches them.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use hearth_core::function::CodeRef;
use hearth_core::image::{Descriptor, Reference};
use hearth_node::disk::write_within_budget;
use hearth_node::{NodeEnv, blocking};
use hearth_oci_registry::{Image, Registry};
use hearth_proto::internal::v1 as pb;
use pb::blob_peer_client::BlobPeerClient;
use tracing::debug;

use super::{CodeError, PackageSource};
use crate::controllers::Controllers;

/// The number of rounds over all controllers before a fetch fails.
const ROUNDS: u32 = 3;

/// The pause between rounds.
const PAUSE: Duration = Duration::from_millis(200);

/// The maximum wait for the next chunk of a package.
const CHUNK_DEADLINE: Duration = Duration::from_secs(10);

/// The maximum chunk size in bytes.
const CHUNK_MAX_BYTES: usize = 1 << 20;

/// The source of packages (the controllers) and of images (the registries).
#[derive(Debug)]
pub(crate) struct RemotePackageSource {
    pub(crate) controllers: Controllers,
    pub(crate) cluster_id: String,
    pub(crate) node_env: NodeEnv,
    pub(crate) registry: Registry,
}

#[async_trait]
impl PackageSource for RemotePackageSource {
    async fn fetch(&self, code: &CodeRef, file: &Path) -> Result<(), CodeError> {
        let mut reasons = Vec::new();
        for round in 0..ROUNDS {
            if round > 0 {
                tokio::time::sleep(PAUSE * round).await;
            }
            reasons.clear();
            // Not every controller has every package, and a controller serves only its own copies.
            // So all are tried in turn, starting at a random one.
            for controller in self.controllers.in_random_order(&self.node_env) {
                match self.fetch_from(&controller, code, file).await {
                    Ok(()) => return Ok(()),
                    Err(FetchFailure::Peer(reason)) => {
                        debug!(%controller, reason, "a code package could not be fetched");
                        reasons.push(format!("{controller}: {reason}"));
                    }
                    Err(FetchFailure::Local(error)) => return Err(error),
                }
            }
        }
        Err(CodeError::Fetch {
            digest: code.digest,
            reason: if reasons.is_empty() {
                "no controller is known".to_owned()
            } else {
                reasons.join("; ")
            },
        })
    }

    async fn image(&self, reference: &Reference, architecture: &str) -> Result<Image, CodeError> {
        Ok(self.registry.image(reference, architecture).await?)
    }

    async fn layer(
        &self,
        reference: &Reference,
        blob: &Descriptor,
        file: &Path,
    ) -> Result<(), CodeError> {
        Ok(self.registry.layer(reference, blob, file).await?)
    }
}

enum FetchFailure {
    /// The controller failed. Another controller may succeed.
    Peer(String),
    /// The disk of this worker failed.
    Local(CodeError),
}

async fn create(path: &Path) -> io::Result<File> {
    let path = path.to_owned();
    let created = blocking::run(move || File::create(path)).await;
    created.unwrap_or_else(|ended| Err(io::Error::other(ended)))
}

async fn write(file: File, data: Bytes) -> io::Result<File> {
    let written = blocking::run(move || write_within_budget(&file, &data).map(|()| file)).await;
    written.unwrap_or_else(|ended| Err(io::Error::other(ended)))
}

impl RemotePackageSource {
    async fn fetch_from(
        &self,
        addr: &str,
        code: &CodeRef,
        path: &Path,
    ) -> Result<(), FetchFailure> {
        let peer = |status: &dyn std::fmt::Display| FetchFailure::Peer(status.to_string());
        let own = |source| {
            let path = path.to_owned();
            FetchFailure::Local(CodeError::Disk { path, source })
        };
        let channel = self.controllers.channel(addr).map_err(|e| peer(&e))?;
        let mut client = BlobPeerClient::new(channel).max_decoding_message_size(CHUNK_MAX_BYTES);
        let request = pb::GetBlobRequest {
            cluster_id: self.cluster_id.clone(),
            sha256: code.digest.0.to_vec().into(),
        };
        let opened = hearth_node::grpc::with_deadline(client.get_blob(request), CHUNK_DEADLINE);
        let mut chunks = opened.await.map_err(|e| peer(&e.message()))?.into_inner();
        let mut file = create(path).await.map_err(own)?;
        let (mut hash, mut length) = (Context::new(&SHA256), 0);
        loop {
            let next = hearth_node::grpc::with_deadline(chunks.message(), CHUNK_DEADLINE);
            let Some(chunk) = next.await.map_err(|e| peer(&e.message()))? else {
                break;
            };
            length += chunk.data.len() as u64;
            if length > code.size_bytes {
                return Err(peer(&"the download is larger than the package"));
            }
            hash.update(&chunk.data);
            file = write(file, chunk.data).await.map_err(own)?;
        }
        if hash.finish().as_ref() != code.digest.0 {
            return Err(peer(&"the content does not match the digest"));
        }
        Ok(())
    }
}
