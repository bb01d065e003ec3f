//! Detects whether a CRC-32C mismatch (RFC 3720, section 12.1) is explained by a single flipped bit.

use std::iter::successors;

/// The Castagnoli polynomial in reflected form.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Performs one bit of the polynomial division.
const fn step(remainder: u32) -> u32 {
    (remainder >> 1) ^ ((remainder & 1) * POLYNOMIAL)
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
    use crc32c::crc32c;

    #[test]
    fn single_bit_error_is_distinguished_from_double() {
        let whole = Vec::from_iter(0..40);
        let explained = |bits: &[usize]| {
            let mut damaged = whole.clone();
            for bit in bits {
                damaged[bit / 8] ^= 1 << (bit % 8);
            }
            is_single_bit_error(crc32c(&whole) ^ crc32c(&damaged), whole.len())
        };
        for bit in 0..whole.len() * 8 {
            assert!(explained(&[bit]), "{bit}");
            assert!(!explained(&[bit, bit / 2]), "{bit}");
        }
    }
}
