//! WebSockets at a front. The gateway has the protocol and its limits, and the service the
//! messages.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures::channel::mpsc::{Receiver, Sender};

use crate::Context;

/// A message of a WebSocket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// A text.
    Text(String),
    /// Bytes.
    Binary(Bytes),
    /// The end, which the service asks for.
    Close,
}

/// An open WebSocket.
#[derive(Debug)]
pub struct Socket {
    /// The messages of the client. They end when the client has left.
    pub incoming: Receiver<Message>,
    /// The messages to the client.
    pub outgoing: Sender<Message>,
}

/// The running work of a service with a WebSocket.
pub type Talking = Pin<Box<dyn Future<Output = ()> + Send>>;
type Talk = Box<dyn FnOnce(Context, Socket) -> Talking + Send>;

/// The extension of an answer by which a front accepts a WebSocket. The answer's status is 101.
#[derive(Clone)]
pub struct Accept(Arc<Mutex<Option<Talk>>>);

impl Accept {
    /// Accepts a WebSocket. The function gets the socket when it is open.
    pub fn new(talk: impl FnOnce(Context, Socket) -> Talking + Send + 'static) -> Self {
        Self(Arc::new(Mutex::new(Some(Box::new(talk)))))
    }

    /// Begins the work. Returns `None` if it has begun before.
    pub fn begin(&self, cx: Context, socket: Socket) -> Option<Talking> {
        let mut talk = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Some(talk.take()?(cx, socket))
    }
}

impl fmt::Debug for Accept {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Accept")
    }
}
