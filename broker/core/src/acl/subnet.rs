//! Address ranges in CIDR notation, as hosts of ACLs (KIP-1276).
//!
//! Source: `CidrUtils` of Apache Kafka, for the accepted forms and the error messages.

use core::net::{IpAddr, Ipv6Addr};

/// All addresses of one family that begin with the same bits as `address`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
#[display("{address}/{prefix_bits}")]
pub(crate) struct Subnet {
    address: IpAddr,
    prefix_bits: u32,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SubnetError {
    #[error("Could not parse [{0}]")]
    Malformed(String),
    #[error("Could not parse [{0}] - invalid prefix length")]
    MalformedPrefix(String),
    #[error("Could not parse [{0}] - prefix length must be between 0 and 128")]
    PrefixOutOfRange(String),
    #[error("Could not parse [{0}] - not an IPv6 address")]
    NotIpv6(String),
    #[error("Value [{value}] not in range [0,{max}]")]
    OutOfRange { value: u32, max: u32 },
}

impl Subnet {
    pub(crate) fn parse(text: &str) -> Result<Self, SubnetError> {
        let (address, prefix) = text.split_once('/').ok_or_else(|| SubnetError::Malformed(text.into()))?;
        if !text.contains(':') {
            let octets: Option<Vec<_>> = address.splitn(4, '.').map(|octet| decimal(octet, 3)).collect();
            let (Some(octets @ [_, _, _, _]), Some(bits)) = (octets.as_deref(), decimal(prefix, 2)) else {
                return Err(SubnetError::Malformed(text.into()));
            };
            let address = octets
                .iter()
                .try_fold(0_u32, |high, octet| at_most(*octet, 255).map(|low| (high << 8) | low))?;
            return Ok(Self { address: IpAddr::V4(address.into()), prefix_bits: at_most(bits, 32)? });
        }
        let bits: i32 = prefix.parse().map_err(|_| SubnetError::MalformedPrefix(text.into()))?;
        if !(0..=128).contains(&bits) {
            return Err(SubnetError::PrefixOutOfRange(text.into()));
        }
        Ok(Self { address: parse_ipv6(address)?.into(), prefix_bits: bits.cast_unsigned() })
    }

    /// `address` must be canonical: an IPv4 client is in no IPv6 range.
    pub(super) fn contains(&self, address: IpAddr) -> bool {
        let common_bits = match (self.address, address) {
            (IpAddr::V4(own), IpAddr::V4(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
            (IpAddr::V6(own), IpAddr::V6(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
            _ => return false,
        };
        common_bits >= self.prefix_bits
    }
}

/// Java also accepts brackets and a zone, which do not affect the range.
fn parse_ipv6(text: &str) -> Result<Ipv6Addr, SubnetError> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    let bare = bare.split_once('%').filter(|(_, zone)| !zone.is_empty()).map_or(bare, |(address, _)| address);
    let address: Ipv6Addr = bare.parse().map_err(|_| SubnetError::Malformed(text.into()))?;
    if address.to_ipv4_mapped().is_some() {
        return Err(SubnetError::NotIpv6(text.into()));
    }
    Ok(address)
}

/// Accepts leading zeros, unlike the parser of `Ipv4Addr`.
fn decimal(text: &str, digits_max: usize) -> Option<u32> {
    text.parse().ok().filter(|_| text.len() <= digits_max && !text.starts_with('+'))
}

fn at_most(value: u32, max: u32) -> Result<u32, SubnetError> {
    if value <= max { Ok(value) } else { Err(SubnetError::OutOfRange { value, max }) }
}
