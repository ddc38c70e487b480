//! The Lambda Runtime API 2018-06-01 of one sandbox, over HTTP/1.1 on the driver's listener. The
//! effects of the calls on the sandbox are in [`crate::pool::sandbox`]. The platform's error
//! documents are in [`fault`].

mod extensions;
pub(crate) mod fault;
mod serve;

use std::sync::Arc;

use hearth_node::random::SharedRandom;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tracing::debug;

use crate::pool::sandbox::WeakSandbox;
use crate::sandbox::driver::RuntimeApiListener;

/// The maximum number of connections per sandbox. The limit is Hearth-specific. A runtime uses one
/// or two connections, and so does each of ten extensions. A hostile function must not exhaust the
/// worker.
const CONNECTIONS_MAX: usize = 32;

/// Serves until the listener closes. Dropping the future closes the connections.
pub(crate) async fn serve(
    mut listener: Box<dyn RuntimeApiListener>,
    sandbox: WeakSandbox,
    random: SharedRandom,
) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let place = Arc::clone(&places)
            .acquire_owned()
            .await
            .expect("the semaphore is never closed");
        match listener.accept().await {
            Ok(stream) => {
                let (sandbox, random) = (sandbox.clone(), Arc::clone(&random));
                connections.spawn(async move {
                    let _place = place;
                    serve::connection(stream, sandbox, random).await;
                });
            }
            Err(error) => {
                debug!(%error, "the runtime api listener ended");
                // Open connections may still carry a last response.
                while connections.join_next().await.is_some() {}
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests;
