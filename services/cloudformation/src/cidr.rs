//! `Fn::Cidr`: splits an address block into smaller ones.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use serde_json::Value;

use crate::functions::text;

/// The maximum number of blocks: "Valid range is between 1 and 256."
const BLOCKS_MAX: u32 = 256;

/// Returns the blocks for the arguments: the large block, the number of blocks, and the number of
/// host bits in each block.
pub(crate) fn blocks(arguments: &[Value]) -> Result<Value, String> {
    let malformed = || {
        "Template error: every Fn::Cidr object requires two required parameters, (1) Ip address block and (2) count".to_owned()
    };
    let [block, count, bits @ ..] = arguments else {
        return Err(malformed());
    };
    let (address, prefix) = block
        .as_str()
        .and_then(|text| text.split_once('/'))
        .ok_or_else(malformed)?;
    let address: IpAddr = address.parse().map_err(|_| malformed())?;
    let prefix: u32 = prefix.parse().map_err(|_| malformed())?;
    let count: u32 = text(count).parse().map_err(|_| malformed())?;
    let (start, width) = match address {
        IpAddr::V4(address) => (u128::from(u32::from(address)), 32),
        IpAddr::V6(address) => (u128::from(address), 128),
    };
    let default = if width == 32 { 8 } else { 64 };
    let bits = bits.first().map_or(Ok(default), |bits| text(bits).parse());
    let bits: u32 = bits.map_err(|_| malformed())?;
    let host_bits = width.min(128) - prefix.min(width);
    let fits = bits <= host_bits && (host_bits - bits >= 8 || count <= 1 << (host_bits - bits));
    if !(1..=BLOCKS_MAX).contains(&count) || prefix > width || bits == 0 || !fits {
        let text = format!(
            "Template error: Fn::Cidr cannot create {count} blocks with {bits} bits of {block}"
        );
        return Err(text);
    }
    // The shift overflows only for a block with 128 host bits, which is the whole IPv6 address
    // space.
    let size = 1_u128.checked_shl(bits).unwrap_or(0);
    let start = start
        & !(1_u128
            .checked_shl(host_bits)
            .map_or(u128::MAX, |size| size - 1));
    let created = (0..u128::from(count)).map(|index| {
        let address = start + index * size;
        let address = match u32::try_from(address) {
            Ok(address) if width == 32 => IpAddr::V4(Ipv4Addr::from(address)),
            _ => IpAddr::V6(Ipv6Addr::from(address)),
        };
        format!("{address}/{}", width - bits)
    });
    Ok(created.collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn blocks_follow_each_other() {
        let created = blocks(json!(["192.168.0.0/24", 3, 5]).as_array().unwrap()).unwrap();
        assert_eq!(
            created,
            json!(["192.168.0.0/27", "192.168.0.32/27", "192.168.0.64/27"])
        );
        let created = blocks(json!(["2001:db8::/56", "2"]).as_array().unwrap()).unwrap();
        assert_eq!(created, json!(["2001:db8::/64", "2001:db8:0:1::/64"]));
        for wrong in [
            json!(["10.0.0.0/24", 9, 5]),
            json!(["x/8", 1]),
            json!(["10.0.0.0/8"]),
            json!(["0.0.0.0/0", 300, 8]),
            json!(["::/0", 1, 200]),
        ] {
            assert!(blocks(wrong.as_array().unwrap()).is_err(), "{wrong}");
        }
    }
}
