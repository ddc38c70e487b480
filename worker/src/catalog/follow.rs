//! The task that subscribes to the worker's functions at one controller. It fails over to the next
//! controller when that one is silent or lacks data.

use std::time::Duration;

use hearth_core::Backoff;
use hearth_core::ids::MonotonicMs;
use hearth_core::staleness::ControllerFailover;
use hearth_node::NodeEnv;
use hearth_proto::internal::v1 as pb;
use pb::catalog_client::CatalogClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Streaming;
use tracing::info;

use super::{Catalog, FunctionKey};
use crate::controllers::Controllers;

/// The time after which a silent controller counts as lost. A controller sends an update every
/// second.
const SILENCE: Duration = Duration::from_secs(4);

/// The backoff before the next controller is tried.
const BACKOFF: Backoff = Backoff::from_millis(50, 2_000);

/// The largest accepted update in bytes, which has room for many function documents.
const UPDATE_MAX_BYTES: usize = 64 << 20;
/// The maximum number of functions in one subscription request. It keeps a request to a few hundred
/// kilobytes.
const REQUEST_MAX: usize = 2_048;
/// The minimum time that the worker follows a controller before it looks for one with newer data.
const TRIED_MS: u64 = 5_000;
/// The maximum number of requests queued for a controller.
const REQUESTS: usize = 16;

/// Keeps the catalog current until the token is cancelled. While no controller responds, the
/// catalog stays as it is.
pub(crate) async fn run(
    catalog: Catalog,
    controllers: Controllers,
    node_id: u64,
    node_env: NodeEnv,
    token: CancellationToken,
) {
    let mut pause = BACKOFF.first;
    let mut leaving = ControllerFailover::default();
    let mut last = String::new();
    while !token.is_cancelled() {
        let mut all = controllers.in_random_order(&node_env);
        // The previously followed controller is tried last, because it was just abandoned as silent
        // or out of date.
        all.sort_by_key(|controller| *controller == last);
        for controller in all {
            let following = follow_one(&catalog, &controllers, &controller, node_id, &mut leaving);
            let ended = tokio::select! {
                () = token.cancelled() => return,
                ended = following => ended,
            };
            match ended {
                Ok(()) => pause = BACKOFF.first,
                Err(error) => info!(%controller, error, "the catalog stream cannot be opened"),
            }
            last = controller;
        }
        tokio::select! {
            () = token.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
        }
        pause = BACKOFF.after(pause);
    }
}

/// Follows one controller until it is silent or lacks data. Returns an error when it never sent an
/// update.
async fn follow_one(
    catalog: &Catalog,
    controllers: &Controllers,
    addr: &str,
    node_id: u64,
    leaving: &mut ControllerFailover,
) -> Result<(), String> {
    let channel = controllers.channel(addr).map_err(|e| e.to_string())?;
    let (requests, outgoing) = mpsc::channel(REQUESTS);
    let hello = pb::FollowRequest {
        node_id,
        ..pb::FollowRequest::default()
    };
    // `try_send` cannot fail for lack of space, because the channel is still empty.
    requests.try_send(hello).map_err(|e| e.to_string())?;
    let mut client = CatalogClient::new(channel).max_decoding_message_size(UPDATE_MAX_BYTES);
    let opening = client.follow(ReceiverStream::new(outgoing));
    let opened = hearth_node::grpc::with_deadline(opening, SILENCE).await;
    let mut updates = opened.map_err(|e| e.message().to_owned())?.into_inner();
    send_message(&requests, catalog.full_subscription_requests()).await?;
    listen(catalog, controllers, &mut updates, &requests, leaving).await
}

async fn listen(
    catalog: &Catalog,
    controllers: &Controllers,
    updates: &mut Streaming<pb::FollowUpdate>,
    requests: &mpsc::Sender<pb::FollowRequest>,
    leaving: &mut ControllerFailover,
) -> Result<(), String> {
    let began = catalog.clock.monotonic_ms();
    let mut spoke = false;
    let mut silence = std::pin::pin!(tokio::time::sleep(SILENCE));
    loop {
        let is_tried = spoke && catalog.clock.monotonic_ms().saturating_sub(began) >= TRIED_MS;
        let update = tokio::select! {
            update = updates.message() => update,
            () = catalog.wanted.notified() => {
                send_message(requests, catalog.subscription_change_requests()).await?;
                continue;
            }
            // This controller has not sent a version that the worker needs, so switch to another
            // one that may have it.
            () = catalog.behind.notified(), if is_tried => return Ok(()),
            () = &mut silence => Ok(None),
        };
        match update {
            Ok(Some(update)) => {
                spoke = true;
                silence.set(tokio::time::sleep(SILENCE));
                if let Some(all) = &update.controllers {
                    controllers.learn(all.addrs.clone());
                }
                catalog.apply(&update);
                let now = MonotonicMs(catalog.clock.monotonic_ms());
                if leaving.is_due(update.behind, now) {
                    info!("the controller is behind; another one is followed");
                    return Ok(());
                }
            }
            Ok(None) if spoke => return Ok(()),
            Err(status) if spoke => {
                info!(%status, "the catalog stream was lost");
                return Ok(());
            }
            Ok(None) => return Err("closed immediately".to_owned()),
            Err(status) => return Err(status.message().to_owned()),
        }
    }
}

async fn send_message(
    requests: &mpsc::Sender<pb::FollowRequest>,
    all: Vec<pb::FollowRequest>,
) -> Result<(), String> {
    for request in all {
        let sending = tokio::time::timeout(SILENCE, requests.send(request)).await;
        if !matches!(sending, Ok(Ok(()))) {
            return Err("the controller does not accept requests".to_owned());
        }
    }
    Ok(())
}

impl Catalog {
    /// Returns requests that subscribe to all followed functions, for a newly connected controller.
    pub(super) fn full_subscription_requests(&self) -> Vec<pb::FollowRequest> {
        let mut state = self.write();
        state.to_follow.clear();
        state.to_leave.clear();
        let followed = state.functions.iter();
        let followed: Vec<pb::FollowedFunction> = followed
            .map(|(key, known)| pb::FollowedFunction {
                key: Some(named(key)),
                digest: known.digest.clone().into(),
            })
            .collect();
        let chunks = followed.chunks(REQUEST_MAX);
        chunks
            .map(|chunk| pb::FollowRequest {
                follow: chunk.to_vec(),
                ..pb::FollowRequest::default()
            })
            .collect()
    }

    /// Returns requests for the changes in the followed functions.
    pub(super) fn subscription_change_requests(&self) -> Vec<pb::FollowRequest> {
        let mut state = self.write();
        let mut leave = std::mem::take(&mut state.to_leave);
        let mut follow = std::mem::take(&mut state.to_follow);
        // A function may have been both added and removed since the last request, in either order.
        // Only its current state is sent.
        leave.retain(|key| !state.functions.contains_key(key));
        follow.retain(|key| state.functions.contains_key(key));
        let leaving = leave.chunks(REQUEST_MAX).map(|chunk| pb::FollowRequest {
            leave: chunk.iter().map(named).collect(),
            ..pb::FollowRequest::default()
        });
        let following = follow.chunks(REQUEST_MAX).map(|chunk| {
            let new = |key: &FunctionKey| pb::FollowedFunction {
                key: Some(named(key)),
                ..pb::FollowedFunction::default()
            };
            pb::FollowRequest {
                follow: chunk.iter().map(new).collect(),
                ..pb::FollowRequest::default()
            }
        });
        leaving.chain(following).collect()
    }
}

fn named(key: &FunctionKey) -> pb::FunctionKey {
    pb::FunctionKey {
        account: key.0.as_str().to_owned(),
        name: key.1.as_str().to_owned(),
    }
}
