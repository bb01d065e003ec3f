//! Kubernetes resource quantities, such as `500m` and `2Gi`.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// Billionths in one unit. Kubernetes has the same precision, and also rounds up.
const UNIT: u128 = 1_000_000_000;
const BINARY_SUFFIXES: [&str; 6] = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
/// Decimal suffixes, in steps of a thousand from a billionth.
const DECIMAL_SUFFIXES: [&str; 10] = ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"];
/// Significant digits that are read exactly, so that they fit 128 bits with a binary or a decimal suffix. Further
/// digits round up.
const BINARY_DIGITS: usize = 20;
const DECIMAL_DIGITS: usize = 30;

/// A quantity that is not negative. Parsing and addition saturate just above [`Quantity::MAX`].
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Quantity(u128);

/// Reason why a text is not a [`Quantity`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuantityError {
    /// The text does not have the syntax of a quantity.
    Malformed,
    /// The quantity is below zero.
    Negative,
}

impl fmt::Display for QuantityError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Malformed => "must be a quantity, such as 10, 500m or 2Gi",
            Self::Negative => "must be greater than or equal to 0",
        })
    }
}

impl std::error::Error for QuantityError {}

impl Quantity {
    /// Zero.
    pub const ZERO: Self = Self(0);
    /// One whole unit.
    pub const ONE: Self = Self(UNIT);
    /// The largest valid limit: 2^63 - 1 units.
    pub const MAX: Self = Self(i64::MAX as u128 * UNIT);
    const SATURATED: Self = Self(Self::MAX.0 + UNIT);

    /// Returns a number of whole units.
    pub fn whole(units: u64) -> Self {
        Self(u128::from(units) * UNIT).min(Self::SATURATED)
    }

    /// Returns the thousandths of a unit, rounded up. The result saturates.
    pub fn as_millis(self) -> u64 {
        u64::try_from(self.0.div_ceil(UNIT / 1000)).unwrap_or(u64::MAX)
    }

    pub(crate) const fn as_billionths(self) -> u128 {
        self.0
    }

    pub(crate) fn from_billionths(billionths: u128) -> Self {
        Self(billionths).min(Self::SATURATED)
    }

    /// Returns a number of thousandths of a unit.
    pub fn from_millis(millis: u64) -> Self {
        Self(u128::from(millis) * (UNIT / 1000))
    }

    /// Returns true if the quantity has no fraction.
    pub const fn is_whole(self) -> bool {
        self.0.is_multiple_of(UNIT)
    }

    /// Returns the sum.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self(self.0 + other.0).min(Self::SATURATED)
    }

    /// Returns the difference, or zero if `other` is larger.
    #[must_use]
    pub const fn minus(self, other: Self) -> Self {
        Self(self.0.saturating_sub(other.0))
    }

    /// Returns the product.
    #[must_use]
    pub fn times(self, factor: u64) -> Self {
        Self(self.0.saturating_mul(factor.into())).min(Self::SATURATED)
    }

    /// Returns how many times `unit` fits into the quantity. It saturates, also if `unit` is zero.
    pub fn in_units_of(self, unit: Self) -> u64 {
        let units = self.0.checked_div(unit.0);
        units.and_then(|units| units.try_into().ok()).unwrap_or(u64::MAX)
    }

    /// Formats a number of bytes with the suffix that makes it shortest.
    pub fn to_bytes_string(self) -> String {
        let binary = BINARY_SUFFIXES
            .into_iter()
            .zip(1_u32..)
            .map(|(suffix, n)| (suffix, UNIT << (10 * n)));
        let decimal = DECIMAL_SUFFIXES
            .into_iter()
            .zip(0_u32..)
            .map(|(suffix, n)| (suffix, 1000_u128.pow(n)));
        let exact = binary
            .chain(decimal)
            .filter(|(_, size)| self.0 >= *size && self.0.is_multiple_of(*size));
        match exact.max_by_key(|(_, size)| *size) {
            Some((suffix, size)) => format!("{}{suffix}", self.0 / size),
            None => self.to_string(),
        }
    }
}

/// Returns the powers of two and of ten that a suffix stands for.
fn parse_suffix(suffix: &str) -> Option<(u32, i64)> {
    if let Some((_, n)) = BINARY_SUFFIXES
        .into_iter()
        .zip(1_u32..)
        .find(|(known, _)| *known == suffix)
    {
        return Some((10 * n, 0));
    }
    if let Some((_, n)) = DECIMAL_SUFFIXES
        .into_iter()
        .zip(-3_i64..)
        .find(|(known, _)| *known == suffix)
    {
        return Some((0, 3 * n));
    }
    Some((0, suffix.strip_prefix(['e', 'E'])?.parse().ok()?))
}

impl FromStr for Quantity {
    type Err = QuantityError;

    fn from_str(text: &str) -> Result<Self, QuantityError> {
        let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
        let end = unsigned.find(|c: char| !c.is_ascii_digit() && c != '.');
        let (number, suffix) = unsigned.split_at(end.unwrap_or(unsigned.len()));
        let (integer, fraction) = number.split_once('.').unwrap_or((number, ""));
        let (twos, tens) = parse_suffix(suffix).ok_or(QuantityError::Malformed)?;
        if fraction.contains('.') || integer.len() + fraction.len() == 0 {
            return Err(QuantityError::Malformed);
        }

        let digits = format!("{integer}{fraction}");
        let digits = digits.trim_start_matches('0');
        if digits.is_empty() {
            return Ok(Self::ZERO);
        }
        if text.starts_with('-') {
            return Err(QuantityError::Negative);
        }

        let precision = if twos > 0 { BINARY_DIGITS } else { DECIMAL_DIGITS };
        let (kept, dropped) = digits.split_at(digits.len().min(precision));
        let kept: u128 = kept.parse().map_err(|_| QuantityError::Malformed)?;
        // Digits beyond the precision round the number up.
        let rounded = if dropped.bytes().any(|digit| digit != b'0') {
            kept + 1
        } else {
            kept
        };
        let mantissa = rounded << twos;

        // The 9 converts to billionths.
        let exponent = i128::from(tens) + 9 + dropped.len() as i128 - fraction.len() as i128;
        let power = u32::try_from(exponent.unsigned_abs()).ok();
        let power = power.and_then(|power| 10_u128.checked_pow(power));
        let billionths = if exponent >= 0 {
            power.and_then(|power| mantissa.checked_mul(power)).unwrap_or(u128::MAX)
        } else {
            power.map_or(1, |power| mantissa.div_ceil(power))
        };
        Ok(Self(billionths).min(Self::SATURATED))
    }
}

impl fmt::Display for Quantity {
    /// Formats a whole number without a suffix, and any other with `m`, `u` or `n`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sizes = [(UNIT, ""), (1_000_000, "m"), (1000, "u")];
        let exact = sizes.into_iter().find(|(size, _)| self.0.is_multiple_of(*size));
        let (size, suffix) = exact.unwrap_or((1, "n"));
        write!(f, "{}{suffix}", self.0 / size)
    }
}

impl fmt::Debug for Quantity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for Quantity {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Quantity {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(serde::de::Error::custom)
    }
}

/// Formats a size for a message, such as `512 bytes`, `1.5 MiB` or `1 GiB`.
pub fn format_bytes(bytes: u64) -> String {
    let units = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    let Some((unit, shift)) = units.into_iter().find(|(_, shift)| bytes >> shift > 0) else {
        return format!("{bytes} bytes");
    };
    let amount = format!("{:.1}", bytes as f64 / (1_u64 << shift) as f64);
    format!("{} {unit}", amount.trim_end_matches(".0"))
}

/// Decodes a map whose quantities may also be numbers, as in Kubernetes.
///
/// # Errors
///
/// Returns an error if a value is neither a string nor a number.
pub fn quantities<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<String, String>, D::Error> {
    let text = |(name, value): (String, Value)| match value {
        Value::String(text) => Ok((name, text)),
        Value::Number(number) => Ok((name, number.to_string())),
        _ => Err(serde::de::Error::custom("each quantity must be a string or a number")),
    };

    let written = BTreeMap::<String, Value>::deserialize(deserializer)?;
    written.into_iter().map(text).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn sizes_have_units() {
        let sizes = [1000, 10 << 10, 3 << 19, 1 << 30].map(format_bytes);
        assert_eq!(sizes, ["1000 bytes", "10 KiB", "1.5 MiB", "1 GiB"]);
    }

    #[test]
    fn quantities_parse_as_in_kubernetes() {
        for (text, expected) in [
            ("0", "0"),
            ("-0", "0"),
            ("+7", "7"),
            ("0.5", "500m"),
            (".25", "250m"),
            ("5.", "5"),
            ("1500m", "1500m"),
            ("2k", "2000"),
            ("1.5Gi", "1610612736"),
            ("1e3", "1000"),
            ("1E3", "1000"),
            ("1E", "1000000000000000000"),
            ("12e-4", "1200u"),
            ("0.0000000001", "1n"),
            ("1e-5000", "1n"),
            ("1.000000000000000000000000000000000001", "1000000001n"),
        ] {
            assert_eq!(text.parse::<Quantity>().unwrap().to_string(), expected, "{text}");
        }
        for text in [
            "", " 1", "1 ", ".", "Gi", "1gi", "1K", "1.2.3", "1e", "1e1.5", "--1", "1Gi1", "١",
        ] {
            assert_eq!(text.parse::<Quantity>(), Err(QuantityError::Malformed), "{text:?}");
        }
        assert_eq!("-1m".parse::<Quantity>(), Err(QuantityError::Negative));
    }

    #[test]
    fn huge_quantities_exceed_every_limit() {
        for text in [
            "8Ei",
            "1e19",
            "1e9223372036854775807",
            &"9".repeat(500),
            &format!("{}Ei", "9".repeat(40)),
        ] {
            let quantity: Quantity = text.parse().unwrap();
            assert!(
                quantity > Quantity::MAX && quantity.plus(quantity) > Quantity::MAX,
                "{text}"
            );
        }
    }

    #[test]
    fn bytes_get_the_largest_exact_suffix() {
        for (text, expected) in [
            ("0", "0"),
            ("1536Mi", "1536Mi"),
            ("2048Mi", "2Gi"),
            ("5000M", "5G"),
            ("1001", "1001"),
        ] {
            assert_eq!(text.parse::<Quantity>().unwrap().to_bytes_string(), expected);
        }
    }

    proptest! {
        #[test]
        fn formatted_quantities_parse_to_the_same_value(units in any::<u64>(), shift in 0..64_u32, part in 0..UNIT) {
            for quantity in [Quantity::whole(units << shift), Quantity::whole(units >> shift).plus(Quantity(part))] {
                prop_assert_eq!(quantity.to_string().parse::<Quantity>(), Ok(quantity));
                prop_assert_eq!(quantity.to_bytes_string().parse::<Quantity>(), Ok(quantity));
            }
        }
    }
}
