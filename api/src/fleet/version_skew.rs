//! The version skew policy of Hanse: an agent may be one minor version behind the servers, and never ahead.

use crate::tenants::kubernetes_version::Version;

/// Annotation of a Cluster. If it is `true`, the platform does not upgrade the cluster's agent.
pub const ANNOTATION_IGNORE_AGENT: &str = "loft.sh/cluster-ignore-agent";

/// Relation of an agent's version to a server's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Skew {
    /// The same version, or a later patch release of it.
    Current,
    /// An earlier patch release, or the previous minor version. This is supported.
    Behind,
    /// More than one minor version behind.
    TooOld,
    /// A later minor version.
    TooNew,
    /// One of the versions is malformed.
    Unknown,
}

impl Skew {
    /// Compares two versions such as `0.3.1`. Pre-release and build suffixes are ignored.
    pub fn of(agent: &str, server: &str) -> Self {
        let (Some(agent), Some(server)) = (Version::parse(agent), Version::parse(server)) else {
            return Self::Unknown;
        };
        if (agent.major, agent.minor) > (server.major, server.minor) {
            Self::TooNew
        } else if agent >= server {
            Self::Current
        } else if agent.major == server.major && server.minor - agent.minor <= 1 {
            Self::Behind
        } else {
            Self::TooOld
        }
    }

    /// Returns true if the two versions are supported together.
    pub const fn is_supported(self) -> bool {
        matches!(self, Self::Current | Self::Behind)
    }

    /// Returns true if the agent's version is the earlier one.
    pub const fn is_older(self) -> bool {
        matches!(self, Self::Behind | Self::TooOld)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_may_be_one_minor_version_behind() {
        for (agent, skew) in [
            ("1.10.2", Skew::Current),
            ("v1.10.3+build", Skew::Current),
            ("1.10.1", Skew::Behind),
            ("1.9.7", Skew::Behind),
            ("1.8.9", Skew::TooOld),
            ("0.11.0", Skew::TooOld),
            ("1.11.0", Skew::TooNew),
            ("2.0.0", Skew::TooNew),
            ("latest", Skew::Unknown),
        ] {
            assert_eq!(Skew::of(agent, "1.10.2"), skew, "{agent}");
        }
    }
}
