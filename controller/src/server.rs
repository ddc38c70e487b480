//! The controller's gRPC server. It differs from `hearth_node::grpc::serve` in its pings.
//!
//! A ping frees the calls of a lost client, such as its wait for a message. Most connections to a
//! controller have no call, so they are pinged rarely. tonic's server has no setting for that.
//! Clients cancel their calls at their deadlines.

use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::TryFutureExt as _;
use futures::future::{Either, ready};
use hearth_node::config::HumanSize;
use hearth_node::grpc::{ClusterIdCheckService, ServerOptions};
use hearth_node::net::{NetListener, NetStream};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::rt::{Sleep, Timer};
use hyper::server::conn::http2::Builder;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::transport::server::Connected as _;
use tower::ServiceExt as _;

use crate::membership::MembershipCheck;

/// The time by which a ping and its timeout are postponed while a connection has no call.
const IDLE_DELAY: Duration = Duration::from_secs(15);
/// The pause after a failed accept. The usual cause is a lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// The largest HTTP/2 frame, bytes. A chunk of a payload fits into one.
const FRAME_MAX_BYTES: u32 = 128 << 10;

/// All services, behind the check of the caller's cluster and role.
pub(crate) type Router = ClusterIdCheckService<Routes>;

/// Serves until `stop`, and then waits for the running calls.
pub(crate) async fn serve(
    router: Router,
    members: MembershipCheck,
    mut listener: Box<dyn NetListener>,
    options: ServerOptions,
    stop: CancellationToken,
) {
    let window = |size: HumanSize| i32::try_from(size.0).unwrap_or(i32::MAX).unsigned_abs();
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .keep_alive_interval(options.keep_alive_interval.0)
        .keep_alive_timeout(options.keep_alive_timeout.0)
        .max_concurrent_streams(options.max_streams_per_connection)
        .max_frame_size(FRAME_MAX_BYTES)
        .initial_stream_window_size(window(options.stream_window))
        .initial_connection_window_size(window(options.connection_window));
    let mut connections = JoinSet::new();
    loop {
        let has_room = connections.len() < options.max_connections as usize;
        let accepted = tokio::select! {
            () = stop.cancelled() => break,
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept(), if has_room => accepted,
        };
        match accepted {
            Ok(stream) => {
                let (builder, router) = (builder.clone(), router.clone());
                let removal = members.clone().removal(stream.connect_info().caller);
                let serving =
                    serve_connection(builder, router, members.clone(), stream, stop.clone());
                // Dropping a connection also stops its open streams.
                connections.spawn(async move {
                    tokio::select! {
                        biased;
                        () = removal => {}
                        () = serving => {}
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "a connection could not be accepted");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

async fn serve_connection(
    mut builder: Builder<TokioExecutor>,
    router: Router,
    members: MembershipCheck,
    stream: NetStream,
    stop: CancellationToken,
) {
    let (peer, timer) = (stream.connect_info(), PingTimer::default());
    let calls = timer.clone();
    let service = hyper::service::service_fn(move |mut request: http::Request<Incoming>| {
        if let Err(status) = members.check(&peer.caller) {
            return Either::Left(ready(Ok(status.into_http::<Body>())));
        }
        // The router's check of the role, and the services' checks of ids, read the peer.
        request.extensions_mut().insert(peer.clone());
        let call = calls.open_call();
        let response = router.clone().oneshot(request.map(Body::new));
        Either::Right(
            response.map_ok(move |response| response.map(|body| call.last_until_end_of(body))),
        )
    });
    builder.timer(timer.clone());
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    if stop
        .run_until_cancelled(connection.as_mut())
        .await
        .is_none()
    {
        // A lost client must not delay the shutdown.
        let _call = timer.open_call();
        connection.as_mut().graceful_shutdown();
        drop(connection.await);
    }
}

/// The timer of one connection, which hyper uses only for pings. It counts the open calls.
#[derive(Clone, Default)]
struct PingTimer(watch::Sender<usize>);

impl PingTimer {
    fn open_call(&self) -> OpenCall {
        self.0.send_if_modified(|calls| {
            *calls += 1;
            *calls == 1
        });
        OpenCall(self.0.clone())
    }
}

impl Timer for PingTimer {
    fn now(&self) -> Instant {
        TokioTimer::new().now()
    }

    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        let mut calls = self.0.subscribe();
        let with_call = async move {
            while calls.wait_for(|calls| *calls > 0).await.is_ok() {
                TokioTimer::new().sleep_until(deadline).await;
                if *calls.borrow() > 0 {
                    break;
                }
            }
        };
        let without_call = TokioTimer::new().sleep_until(deadline + IDLE_DELAY);
        Box::pin(PingSleep(Some(Box::pin(async move {
            futures::future::select(pin!(with_call), without_call).await;
        }))))
    }
}

/// A sleep of [`PingTimer`]. It is `None` when it is over, because hyper may poll it again.
struct PingSleep(Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>);

impl Sleep for PingSleep {}

impl Future for PingSleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(sleep) = &mut self.0 {
            std::task::ready!(sleep.as_mut().poll(cx));
            self.0 = None;
        }
        Poll::Ready(())
    }
}

/// A call that counts as open until this value is dropped.
struct OpenCall(watch::Sender<usize>);

impl OpenCall {
    fn last_until_end_of(self, body: Body) -> Body {
        Body::new(body.map_err(move |error| {
            let _call = &self;
            error
        }))
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.0.send_if_modified(|calls| {
            *calls -= 1;
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_ping_is_postponed_unless_a_response_is_open() {
        let (timer, interval) = (PingTimer::default(), Duration::from_secs(1));
        let (begun, mut sleep) = (timer.now(), timer.sleep(interval));
        assert!(futures::poll!(&mut sleep).is_pending());
        let body = timer
            .open_call()
            .last_until_end_of(Body::new("text".to_owned()));
        sleep.await;
        assert_eq!(timer.now() - begun, interval);
        drop(body);
        timer.sleep(interval).await;
        assert_eq!(timer.now() - begun, 2 * interval + IDLE_DELAY);
    }
}
