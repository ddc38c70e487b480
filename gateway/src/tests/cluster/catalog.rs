//! The catalog of the scripted controller.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures::{StreamExt, stream};
use hearth_proto::convert::encode_function;
use hearth_proto::internal::v1 as pb;
use pb::catalog_server::Catalog;
use tonic::{Request, Response, Status, Streaming};

use super::{FrameStream, SharedController};

#[tonic::async_trait]
impl Catalog for SharedController {
    type FollowStream = FrameStream<pb::FollowUpdate>;

    async fn follow(
        &self,
        _request: Request<Streaming<pb::FollowRequest>>,
    ) -> Result<Response<Self::FollowStream>, Status> {
        Err(Status::unimplemented("not scripted"))
    }

    async fn log_groups(
        &self,
        _request: Request<pb::LogGroupsRequest>,
    ) -> Result<Response<pb::LogGroupsReply>, Status> {
        Err(Status::unimplemented("not scripted"))
    }

    async fn runtime_archives(
        &self,
        _request: Request<pb::RuntimeArchivesRequest>,
    ) -> Result<Response<pb::RuntimeArchivesReply>, Status> {
        Err(Status::unimplemented("not scripted"))
    }

    async fn interfaces(
        &self,
        _request: Request<pb::InterfacesRequest>,
    ) -> Result<Response<pb::InterfacesReply>, Status> {
        Err(Status::unimplemented("not scripted"))
    }

    async fn event_sources(
        &self,
        _request: Request<pb::EventSourcesRequest>,
    ) -> Result<Response<pb::EventSourcesReply>, Status> {
        Err(Status::unimplemented("not scripted"))
    }

    type WatchStream = FrameStream<pb::CatalogUpdate>;

    async fn watch(
        &self,
        _request: Request<pb::WatchCatalogRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let functions = self.0.functions.lock();
        let snapshot = pb::CatalogUpdate {
            index: 1,
            restart: true,
            complete: true,
            functions: functions.values().map(encode_function).collect(),
            workers: self
                .0
                .workers
                .iter()
                .map(|(w, addr)| pb::WorkerAddress {
                    id: w.id,
                    incarnation: 1,
                    addr: addr.clone(),
                    draining: false,
                    labels: Default::default(),
                })
                .collect(),
            ..pb::CatalogUpdate::default()
        };
        self.0.catalog.watches.fetch_add(1, SeqCst);
        let alive = stream::unfold(Arc::clone(&self.0), |controller| async move {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let update = pb::CatalogUpdate {
                behind: controller.catalog.is_behind.load(SeqCst),
                ..Default::default()
            };
            Some((Ok(update), controller))
        });
        Ok(Response::new(Box::pin(
            stream::iter([Ok(snapshot)]).chain(alive),
        )))
    }
}
