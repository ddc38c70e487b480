//! The memory that a service holds for an account, beyond the bodies of a request.

use std::fmt::Debug;

use hearth_aws_protocol::codes::THROTTLING;

use crate::{Context, Error};

/// The copies of an expanded input while it is sent: the text, the request, and its encoding.
const EXPANSION_COPIES: usize = 3;
/// The size of expanded inputs that needs no reservation, so that an account whose workflows hold
/// its share still gets its ordinary events.
const EXPANSION_FREE_BYTES: usize = 1 << 20;

/// An amount in an account's share of a node's memory. It is released on drop.
pub trait MemoryShare: Debug + Send + Sync {
    /// Adds bytes. Returns `false` and adds nothing if the account has no room for them.
    fn grow(&mut self, bytes: usize) -> bool;

    /// Replaces the amount, even if the account has no room for the new one.
    fn replace(&mut self, bytes: usize);
}

/// The bytes that one piece of work has reserved. They are released on drop.
#[derive(Debug)]
pub struct Reservation {
    /// `None` on a platform without a budget.
    share: Option<Box<dyn MemoryShare>>,
    bytes: usize,
}

impl Context {
    /// Returns an empty reservation in this account's share of the node's memory.
    pub fn reservation(&self) -> Reservation {
        Reservation {
            share: self.platform.memory_share(self.account()),
            bytes: 0,
        }
    }
}

impl Reservation {
    /// Raises the reservation to at least `bytes`, before they are allocated. Returns `false` and
    /// changes nothing if the account has no room.
    #[must_use]
    pub fn grow_to(&mut self, bytes: usize) -> bool {
        let more = bytes.saturating_sub(self.bytes);
        let has_room = more == 0 || self.share.as_mut().is_none_or(|share| share.grow(more));
        if has_room {
            self.bytes += more;
        }
        has_room
    }

    /// Raises the reservation for the `bytes` that templates make of a smaller input.
    ///
    /// # Errors
    /// `ThrottlingException` if the account has no room.
    pub fn grow_for_expansion(&mut self, bytes: usize) -> Result<(), Error> {
        let reserved = bytes.saturating_sub(EXPANSION_FREE_BYTES) * EXPANSION_COPIES;
        self.require(reserved)
    }

    /// Like [`Self::grow_to`], for work that fails without room.
    ///
    /// # Errors
    /// `ThrottlingException` if the account has no room.
    pub fn require(&mut self, bytes: usize) -> Result<(), Error> {
        let text = "The account has used up its share of the gateway's memory. Try again.";
        let has_room = self.grow_to(bytes);
        has_room
            .then_some(())
            .ok_or_else(|| Error::new(THROTTLING, text))
    }

    /// Sets the reservation to the size of data that is in memory already. This cannot fail, so an
    /// earlier reservation must have covered the data.
    pub fn set(&mut self, bytes: usize) {
        if let Some(share) = self.share.as_mut().filter(|_| bytes != self.bytes) {
            share.replace(bytes);
        }
        self.bytes = bytes;
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }
}
