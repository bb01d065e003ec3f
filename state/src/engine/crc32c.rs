//! CRC-32C (RFC 3720, section 12.1), with detection of single-bit errors.

use std::iter::successors;

/// The Castagnoli polynomial in reflected form.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// Number of bytes processed per step (slicing-by-16: Kounavis and Berry, ISCC 2005).
const SLICE: usize = 16;
/// `TABLES[n][byte]` is the contribution of `byte` to the remainder when `n` bytes follow it.
static TABLES: [[u32; 256]; SLICE] = tables();

/// Performs one bit of the polynomial division.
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

/// Extends the checksum `sum` with `bytes`. The checksum of empty input is 0.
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

/// Returns true if flipping one bit in the last `bytes` bytes changes the checksum by exactly `syndrome`.
pub(super) fn is_single_bit_error(syndrome: u32, bytes: usize) -> bool {
    // Flipping the last bit changes the checksum by the polynomial. Each earlier bit adds one division step.
    let changes = successors(Some(POLYNOMIAL), |later| Some(step(*later)));
    changes.take(bytes * 8).any(|change| change == syndrome)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Test vectors from RFC 3720, appendix B.4.
    #[test]
    fn rfc_test_vectors_match_at_any_split() {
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
    fn single_bit_error_is_distinguished_from_double() {
        let whole = Vec::from_iter(0..40);
        let explained = |bits: &[usize]| {
            let mut damaged = whole.clone();
            for bit in bits {
                damaged[bit / 8] ^= 1 << (bit % 8);
            }
            is_single_bit_error(extend(0, &whole) ^ extend(0, &damaged), whole.len())
        };
        for bit in 0..whole.len() * 8 {
            assert!(explained(&[bit]), "{bit}");
            assert!(!explained(&[bit, bit / 2]), "{bit}");
        }
    }
}
