//! The timing of a server's HTTP/2 pings.
//!
//! A ping frees the calls of a lost client, such as its wait for a message. Most connections have
//! no call, so they are pinged rarely. tonic's server has no setting for that.

use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use http_body_util::BodyExt as _;
use hyper::rt::{Sleep, Timer};
use hyper_util::rt::TokioTimer;
use tokio::sync::watch;
use tonic::body::Body;

/// The time by which a ping and its timeout are postponed while a connection has no call.
const IDLE_DELAY: Duration = Duration::from_secs(15);

/// The timer of one connection, which hyper uses only for pings. It counts the open calls.
#[derive(Clone, Default)]
pub(super) struct PingTimer(watch::Sender<usize>);

impl PingTimer {
    pub(super) fn open_call(&self) -> OpenCall {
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
pub(super) struct OpenCall(watch::Sender<usize>);

impl OpenCall {
    pub(super) fn last_until_end_of(self, body: Body) -> Body {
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
