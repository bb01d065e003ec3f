//! Wall-clock timestamps as values. The `base` crate reads the clock.

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::fmt;
use std::time::Duration;

/// A point in wall-clock time, in whole milliseconds since the Unix epoch.
///
/// It is serialized like Kubernetes' `metav1.Time`: RFC 3339 in UTC with whole seconds. Use revisions, never
/// timestamps, to order writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(i64);

impl Timestamp {
    /// Creates a timestamp from milliseconds since the Unix epoch.
    pub const fn from_millis(millis: i64) -> Self {
        Self(millis)
    }

    /// Returns the milliseconds since the Unix epoch.
    pub const fn as_millis(self) -> i64 {
        self.0
    }

    /// Adds a duration, saturating at the maximum timestamp.
    pub fn plus(self, duration: Duration) -> Self {
        Self(
            self.0
                .saturating_add(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)),
        )
    }

    /// Subtracts a duration, saturating at the minimum timestamp.
    pub fn minus(self, duration: Duration) -> Self {
        let millis = i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
        Self(self.0.saturating_sub(millis))
    }

    /// Returns the latest whole second that is not after the timestamp. That is the time which is serialized.
    pub const fn floor_to_second(self) -> Self {
        Self(self.0.saturating_sub(self.0.rem_euclid(1000)))
    }

    /// Returns the earliest whole second that is not before the timestamp.
    pub const fn ceil_to_second(self) -> Self {
        Self(self.0.saturating_add(999)).floor_to_second()
    }

    /// Formats the timestamp like Kubernetes' `metav1.MicroTime`.
    pub fn to_micro_time(self) -> String {
        let millis = self.0.rem_euclid(1000);
        let seconds = self.to_string();
        format!("{}.{millis:03}000Z", seconds.trim_end_matches('Z'))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(u64::try_from(self.0.saturating_sub(earlier.0)).unwrap_or(0))
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0.div_euclid(1000);
        match jiff::Timestamp::from_second(seconds) {
            Ok(time) => write!(f, "{time}"),
            Err(_) => write!(f, "@{seconds}"),
        }
    }
}

impl JsonSchema for Timestamp {
    fn schema_name() -> Cow<'static, str> {
        "Time".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "format": "date-time" })
    }
}

impl Serialize for Timestamp {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Timestamp {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let time: jiff::Timestamp = text.parse().map_err(serde::de::Error::custom)?;
        Ok(Self(time.as_millisecond()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serializes_as_metav1_time() {
        let time = Timestamp::from_millis(1_700_000_000_999);
        assert_eq!(serde_json::to_string(&time).unwrap(), "\"2023-11-14T22:13:20Z\"");
        let back: Timestamp = serde_json::from_str("\"2023-11-14T22:13:20Z\"").unwrap();
        assert_eq!(back.as_millis(), 1_700_000_000_000);
    }

    #[test]
    fn formats_as_metav1_micro_time() {
        assert_eq!(
            Timestamp::from_millis(1_700_000_000_045).to_micro_time(),
            "2023-11-14T22:13:20.045000Z"
        );
        assert_eq!(
            Timestamp::from_millis(-1).to_micro_time(),
            "1969-12-31T23:59:59.999000Z"
        );
    }

    #[test]
    fn since_saturates_at_zero() {
        let a = Timestamp::from_millis(1000);
        let b = Timestamp::from_millis(4000);
        assert_eq!(b.since(a), Duration::from_secs(3));
        assert_eq!(a.since(b), Duration::ZERO);
    }
}
