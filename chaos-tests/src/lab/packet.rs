//! The parts of IPv4 (RFC 791) that the relay needs.

use std::net::Ipv4Addr;

const TCP: u8 = 6;
const UDP: u8 = 17;

/// Returns the source and destination address of `packet`, or `None` if it is shorter than a header.
pub(super) fn addresses(packet: &[u8]) -> Option<(Ipv4Addr, Ipv4Addr)> {
    let &[.., a, b, c, d, e, f, g, h] = packet.first_chunk::<20>()?;
    Some((Ipv4Addr::new(a, b, c, d), Ipv4Addr::new(e, f, g, h)))
}

/// Computes the TCP or UDP checksum of `packet`, which the sender's kernel has left to the network device.
///
/// Other protocols and fragments already have their checksums, and are not changed.
pub(super) fn complete_checksum(packet: &mut [u8]) {
    let Some(&header) = packet.first_chunk::<20>() else {
        return;
    };

    // A fragment has the flag "more fragments" or an offset.
    let is_fragment = (u16::from_be_bytes([header[6], header[7]]) & 0x3fff) != 0;
    let protocol = header[9];
    // The position of the checksum in the TCP or UDP header.
    let offset = match protocol {
        TCP if !is_fragment => 16,
        UDP if !is_fragment => 6,
        _ => return,
    };

    let header_length = usize::from(header[0] & 0x0f) * 4;
    let segment = packet.get_mut(header_length..);
    let Some(segment) = segment.filter(|segment| segment.len() >= offset + 2) else {
        return;
    };

    segment[offset..offset + 2].fill(0);
    let pseudo_header = sum(&header[12..]) + u128::from(protocol) + segment.len() as u128;
    // A one's complement sum is the remainder modulo 0xffff (RFC 1071). The result is never 0, which UDP reserves.
    let checksum = 0xffff - ((pseudo_header + sum(segment)) % 0xffff) as u16;
    segment[offset..offset + 2].copy_from_slice(&checksum.to_be_bytes());
}

/// Adds up `bytes` as 64-bit words, which is equivalent to 16-bit words and four times as fast without optimization.
fn sum(bytes: &[u8]) -> u128 {
    let (words, rest) = bytes.as_chunks::<8>();
    let mut last = [0; 8];
    last[..rest.len()].copy_from_slice(rest);
    let mut sum = u128::from(u64::from_be_bytes(last));
    for word in words {
        sum += u128::from(u64::from_be_bytes(*word));
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packet(protocol: u8, segment_length: u8) -> Vec<u8> {
        let header = [
            0x45, 0, 0, 0, 0, 0, 0x40, 0, 64, protocol, 0, 0, 127, 1, 1, 1, 127, 1, 2, 1,
        ];
        let segment = (0..segment_length).map(|n| n.wrapping_mul(37));
        header.into_iter().chain(segment).collect()
    }

    #[test]
    fn receiver_accepts_the_checksum() {
        for (protocol, length) in [(TCP, 20), (TCP, 255), (UDP, 8), (UDP, 13)] {
            let mut packet = packet(protocol, length);
            complete_checksum(&mut packet);
            let covered = [&packet[12..20], &[0, protocol, 0, length][..], &packet[20..], &[0][..]].concat();
            let words = covered.as_chunks::<2>().0.iter();
            let sum = words.fold(0_u16, |sum, word| {
                let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
                sum + u16::from(carry)
            });
            assert_eq!(sum, 0xffff, "{protocol} {length}");
        }
    }

    #[test]
    fn other_protocols_fragments_and_truncated_packets_are_not_changed() {
        let mut fragment = packet(UDP, 40);
        fragment[6] = 0x20;
        for original in [packet(1, 40), fragment, packet(TCP, 17), vec![0x45; 7]] {
            let mut packet = original.clone();
            complete_checksum(&mut packet);
            assert_eq!(packet, original);
        }
    }
}
