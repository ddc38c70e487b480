//! An operator's access to the cluster's documents and blobs, which bypasses the AWS APIs.

use std::time::Duration;

use anyhow::{Context as _, bail};
use hearth_core::control::{ControlReply, ControlRequest};
use hearth_core::ids::{AccountId, Digest};
use hearth_core::store::{
    Blob, DocumentContent, DocumentQuery, DocumentType, DocumentWrite, JsonBody, Key, Transaction,
};
use hearth_node::grpc::{ClusterChannel, with_deadline};
use hearth_proto::internal::v1 as pb;
use pb::put_blob_request::Part;

use crate::cli::MembersArgs;
use crate::{members, nodes};

/// The size of one chunk of an upload. The protocol accepts at most 256 KiB.
const CHUNK_BYTES: usize = 128 << 10;
const UPLOAD_LIMIT: Duration = Duration::from_secs(600);

/// A connection to a controller.
#[derive(Debug)]
pub(crate) struct OperatorStore {
    pub(crate) channel: ClusterChannel,
    pub(crate) cluster_id: String,
}

impl OperatorStore {
    pub(crate) async fn connect(at: &MembersArgs) -> anyhow::Result<Self> {
        let (_, channel) = members::find(at).await?;
        let cluster_id = nodes::summary(channel.clone()).await?.cluster_id;
        Ok(Self {
            channel,
            cluster_id,
        })
    }

    /// Stores a blob. It is removed again unless a document refers to it soon.
    pub(crate) async fn upload(&self, content: Vec<u8>) -> anyhow::Result<Blob> {
        let digest = Digest::of(&content);
        let start = pb::BlobStart {
            cluster_id: self.cluster_id.clone(),
            sha256: digest.0.to_vec().into(),
            ..pb::BlobStart::default()
        };
        let chunks = content
            .chunks(CHUNK_BYTES)
            .map(|chunk| Part::Chunk(chunk.to_vec().into()));
        let parts = std::iter::once(Part::Start(start)).chain(chunks);
        let parts: Vec<_> = parts
            .map(|part| pb::PutBlobRequest { part: Some(part) })
            .collect();
        let mut client = pb::blobs_client::BlobsClient::new(self.channel.clone());
        if let Err(status) =
            with_deadline(client.put(futures::stream::iter(parts)), UPLOAD_LIMIT).await
        {
            bail!("the upload failed: {}", status.message());
        }
        Ok(Blob {
            digest,
            size_bytes: content.len() as u64,
        })
    }

    /// Returns a document's value and revision.
    pub(crate) async fn get<T: DocumentType>(
        &self,
        account: &AccountId,
        name: &str,
    ) -> anyhow::Result<Option<(T, u64)>> {
        let query = DocumentQuery::Get(vec![Key::new(T::KIND, name)]);
        let request = ControlRequest::QueryDocuments {
            account: account.clone(),
            query,
        };
        let ControlReply::Documents(page) = nodes::execute(self.channel.clone(), &request).await?
        else {
            bail!("a controller gave an unexpected response");
        };
        let Some((_, found)) = page.documents.first() else {
            return Ok(None);
        };
        Ok(Some((
            found.content.body.read().context("reading a document")?,
            found.revision,
        )))
    }

    pub(crate) async fn commit(&self, transaction: Transaction) -> anyhow::Result<()> {
        match nodes::execute(
            self.channel.clone(),
            &ControlRequest::Transact { transaction },
        )
        .await?
        {
            ControlReply::Transacted(Ok(_)) => Ok(()),
            ControlReply::Transacted(Err(_)) => {
                bail!("another request changed it at the same time: try again")
            }
            other => bail!("a controller gave an unexpected response: {other:?}"),
        }
    }
}

/// Returns the write that stores `value` under `name`.
pub(crate) fn put<T: DocumentType>(name: &str, value: &T) -> anyhow::Result<DocumentWrite> {
    let content = DocumentContent {
        schema: T::SCHEMA,
        tags: std::collections::BTreeMap::new(),
        body: JsonBody::from_value(value)?,
        secret: None,
        blobs: value.blobs(),
    };
    Ok(DocumentWrite {
        key: Key::new(T::KIND, name),
        content: Some(content),
    })
}
