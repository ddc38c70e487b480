//! The catalog of the scripted controller.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures::{StreamExt, stream};
use hearth_proto::ResponseStream;
use hearth_proto::convert::encode_function;
use hearth_proto::internal::v1 as pb;
use pb::catalog_server::Catalog;
use tonic::{Request, Response, Status};

use super::SharedController;

#[tonic::async_trait]
impl Catalog for SharedController {
    async fn watch(
        &self,
        _request: Request<pb::WatchCatalogRequest>,
    ) -> Result<Response<ResponseStream<pb::CatalogUpdate>>, Status> {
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
