//! CRC-32C (RFC 3720, 12.1), and what a wrong one says about the damage.

use std::iter::successors;

/// Reflected.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// Bytes that are taken at once ("slicing": Kounavis and Berry, ISCC 2005).
const SLICE: usize = 16;
/// `[n][byte]`: what `byte` adds to the remainder when `n` bytes follow it.
static TABLES: [[u32; 256]; SLICE] = tables();

/// One bit of the division.
const fn step(remainder: u32) -> u32 {
    (remainder >> 1) ^ ((remainder & 1) * POLYNOMIAL)
}

const fn tables() -> [[u32; 256]; SLICE] {
    let mut tables = [[0; 256]; SLICE];
    let mut byte = 0;
    while byte < 256 {
        let (mut remainder, mut bits) = (byte, 0);
        while bits < SLICE * 8 {
            remainder = step(remainder);
            tables[bits / 8][byte as usize] = remainder;
            bits += 1;
        }
        byte += 1;
    }
    tables
}

/// The checksum of `bytes` behind others whose checksum is `sum`; that of none is 0.
pub(super) fn extend(sum: u32, bytes: &[u8]) -> u32 {
    let (slices, rest) = bytes.as_chunks::<SLICE>();
    let mut remainder = !sum;
    for slice in slices {
        let slice = (u128::from_le_bytes(*slice) ^ u128::from(remainder)).to_le_bytes();
        remainder = (0..SLICE).fold(0, |all, at| all ^ TABLES[SLICE - 1 - at][usize::from(slice[at])]);
    }
    for byte in rest {
        remainder = (remainder >> 8) ^ TABLES[0][usize::from(remainder.to_le_bytes()[0] ^ byte)];
    }
    !remainder
}

/// Whether turning one bit of the last `bytes` bytes changes their checksum in just the bits of `syndrome`.
pub(super) fn one_bit_explains(syndrome: u32, bytes: usize) -> bool {
    // The last bit changes it by the polynomial; each earlier one by what one more step makes of that.
    let changes = successors(Some(POLYNOMIAL), |later| Some(step(*later)));
    changes.take(bytes * 8).any(|change| change == syndrome)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Appendix B.4.
    #[test]
    fn the_examples_of_the_rfc_hold_however_they_are_cut() {
        let rising = Vec::from_iter(0..32);
        for (bytes, sum) in [
            (vec![0; 32], 0x8a91_36aa),
            (vec![0xff; 32], 0x62a8_ab43),
            (rising, 0x46dd_794e),
        ] {
            for cut in 0..=bytes.len() {
                assert_eq!(extend(extend(0, &bytes[..cut]), &bytes[cut..]), sum, "cut at {cut}");
            }
        }
    }

    #[test]
    fn one_turned_bit_is_told_from_two() {
        let whole = Vec::from_iter(0..40);
        let explained = |bits: &[usize]| {
            let mut damaged = whole.clone();
            for bit in bits {
                damaged[bit / 8] ^= 1 << (bit % 8);
            }
            one_bit_explains(extend(0, &whole) ^ extend(0, &damaged), whole.len())
        };
        for bit in 0..whole.len() * 8 {
            assert!(explained(&[bit]), "{bit}");
            assert!(!explained(&[bit, bit / 2]), "{bit}");
        }
    }
}
