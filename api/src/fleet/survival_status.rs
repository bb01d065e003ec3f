//! The part of a tenant cluster's status that says which failures it survives. [`super::survival`] has the rules.

use crate::meta::is_default;
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The largest loss after which something works again without an operator, and with every acknowledged write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum SurvivalLevel {
    /// It cannot be determined now.
    #[default]
    Unknown,
    /// The loss of one server or host can stop it.
    Nothing,
    /// The loss of any one server, together with any one host.
    Server,
    /// The loss of all servers and hosts of any one region.
    Region,
}

impl SurvivalLevel {
    /// All levels, lowest first.
    pub const ALL: [Self; 4] = [Self::Unknown, Self::Nothing, Self::Server, Self::Region];

    /// Returns the word for the level in tables and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Nothing => "nothing",
            Self::Server => "server",
            Self::Region => "region",
        }
    }
}

/// Formats it as the object of "survives", as in `the loss of a region`.
impl fmt::Display for SurvivalLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown | Self::Nothing => f.write_str(self.as_str()),
            Self::Server | Self::Region => write!(f, "the loss of a {}", self.as_str()),
        }
    }
}

/// What a tenant cluster survives in addition to what has failed already.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Survival {
    /// What its Kubernetes API survives.
    pub level: SurvivalLevel,
    /// What its stored objects survive, even if no host could serve them. It is never below `level`.
    pub objects: SurvivalLevel,
    /// Reason why `level` is not higher, or not known.
    #[serde(skip_serializing_if = "is_default")]
    pub reason: String,
    /// What `level` does not cover, as sentences.
    #[serde(skip_serializing_if = "is_default")]
    pub caveats: Vec<String>,
    /// Time of its newest snapshot, or of the newest scheduled backup if that has it. Absent if there is neither.
    #[serde(skip_serializing_if = "is_default")]
    pub last_backup: Option<Timestamp>,
}
