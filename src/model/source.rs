//! Where connections come from, for whoever limits what one source may have.

use std::net::IpAddr;

/// What counts as one source: an address, or a network of IPv6, since whoever has an address there usually has 2^64 of them.
#[must_use]
pub fn network_of(source: IpAddr) -> IpAddr {
    match source {
        IpAddr::V4(_) => source,
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> 64 << 64).into()),
    }
}
