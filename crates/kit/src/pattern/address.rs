//! CIDR blocks, such as `10.0.0.0/24`.

use core::net::IpAddr;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CidrBlock {
    network: IpAddr,
    /// The prefix length: the number of leading bits that all addresses of the block share.
    bits: u32,
}

impl CidrBlock {
    /// Parses a block.
    ///
    /// # Errors
    /// The reason, worded as by AWS.
    pub(super) fn read(text: &str) -> Result<Self, String> {
        let mut parts = text.split('/');
        let (Some(network), Some(bits), None) = (parts.next(), parts.next(), parts.next()) else {
            return Err("Malformed CIDR, one '/' required".to_owned());
        };
        let bits: i64 = bits
            .parse()
            .map_err(|_| "Malformed CIDR, mask bits must be an integer")?;
        let bits =
            u32::try_from(bits).map_err(|_| "Malformed CIDR, mask bits must not be negative")?;
        let network: IpAddr = network
            .parse()
            .map_err(|_| format!("Nonstandard IP address: {network}"))?;
        match network {
            IpAddr::V4(_) if bits > 32 => Err("IPv4 mask bits must be < 32".to_owned()),
            IpAddr::V6(_) if bits > 128 => Err("IPv6 mask bits must be < 128".to_owned()),
            _ => Ok(Self { network, bits }),
        }
    }

    /// Whether a string is an IP address within the block.
    pub(super) fn has(&self, text: &str) -> bool {
        let is_same = |one: u128, other: u128, width: u32| {
            let rest = width.saturating_sub(self.bits);
            one.checked_shr(rest).unwrap_or(0) == other.checked_shr(rest).unwrap_or(0)
        };
        match (text.parse(), self.network) {
            (Ok(IpAddr::V4(one)), IpAddr::V4(network)) => {
                is_same(one.to_bits().into(), network.to_bits().into(), 32)
            }
            (Ok(IpAddr::V6(one)), IpAddr::V6(network)) => {
                is_same(one.to_bits(), network.to_bits(), 128)
            }
            _ => false,
        }
    }
}
