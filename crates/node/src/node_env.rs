//! The environment of a role: clock, randomness and network. A simulation replaces them with its
//! own.

use crate::clock::{SharedClock, SystemClock};
use crate::net::{SharedNet, TcpNet};
use crate::random::{SharedRandom, SystemRandom};

/// The clock, random source and network that every role gets at startup. A simulation can replace
/// each of them.
#[derive(Debug, Clone)]
pub struct NodeEnv {
    pub clock: SharedClock,
    /// The node's source of randomness.
    pub random: SharedRandom,
    /// The network to and from other nodes.
    pub net: SharedNet,
}

impl NodeEnv {
    /// Returns the clock, randomness and network of the operating system.
    pub fn system() -> Self {
        Self {
            clock: SystemClock::shared(),
            random: SystemRandom::shared(),
            net: TcpNet::shared(),
        }
    }
}
