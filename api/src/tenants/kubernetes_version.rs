//! Kubernetes versions of tenant clusters, and the rules for upgrades.
//!
//! Admission, the controllers and the agent all decide with [`choose`], so they cannot disagree. The rules follow the
//! [version skew policy](https://kubernetes.io/releases/version-skew-policy/): kube-apiserver must not skip a minor
//! version, and Kubernetes does not support downgrades.

use crate::status::Cause;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Maximum number of Kubernetes versions that are installed locally or configured for one agent.
pub const MAX_VERSIONS: usize = 16;
/// Maximum number of Kubernetes versions that one connected cluster offers, including those of the catalog.
pub const MAX_OFFERED_VERSIONS: usize = 64;
/// Maximum number of characters of a malformed version that an error repeats.
const MAX_QUOTED_CHARS: usize = 40;

/// A release of Kubernetes. It is displayed without a leading `v`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    pub(crate) major: u16,
    pub(crate) minor: u16,
    patch: u16,
}

impl Version {
    /// Parses a complete version as Kubernetes reports it. A suffix, as in `v1.34.3+build`, is ignored.
    pub fn parse(text: &str) -> Option<Self> {
        let selector = Selector::parse(text.split(['-', '+']).next()?)?;
        selector.patch.map(|_| selector.oldest())
    }

    /// Returns true if the versions differ at most in their patch.
    pub const fn has_minor_of(self, other: Self) -> bool {
        self.major == other.major && self.minor == other.minor
    }

    /// Returns the number of minor versions by which `other` is newer, or `None` if its minor version is older.
    pub fn minors_behind(self, other: Self) -> Option<u16> {
        other
            .minor
            .checked_sub(self.minor)
            .filter(|_| self.major == other.major)
    }

    /// Parses a list of versions. Returns the valid ones without duplicates, newest first.
    pub fn parse_all<'a>(texts: impl IntoIterator<Item = &'a String>) -> Vec<Self> {
        let mut versions: Vec<Self> = texts.into_iter().filter_map(|text| Self::parse(text)).collect();
        versions.sort_by(|a, b| b.cmp(a));
        versions.dedup();
        versions
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

/// A requested version: one release, or any release of a minor version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Selector {
    major: u16,
    minor: u16,
    patch: Option<u16>,
}

impl Selector {
    /// Parses a version such as `1.34` or `v1.34.3`.
    pub fn parse(text: &str) -> Option<Self> {
        let number = |part: &str| part.parse::<u16>().ok().filter(|number| number.to_string() == part);
        let mut parts = text.strip_prefix('v').unwrap_or(text).splitn(3, '.');
        let major = number(parts.next()?)?;
        let minor = number(parts.next()?)?;
        let patch = match parts.next() {
            Some(part) => Some(number(part)?),
            None => None,
        };
        Some(Self { major, minor, patch })
    }

    /// Returns true if `version` satisfies the request.
    pub fn matches(self, version: Version) -> bool {
        (self.major, self.minor) == (version.major, version.minor) && self.patch.is_none_or(|n| n == version.patch)
    }

    /// Returns the first release of its minor version.
    pub(super) fn first_patch(self) -> Version {
        Self { patch: None, ..self }.oldest()
    }

    fn oldest(self) -> Version {
        Version {
            major: self.major,
            minor: self.minor,
            patch: self.patch.unwrap_or(0),
        }
    }
}

/// Reason why a tenant cluster cannot use a Kubernetes version, or data that it wrote.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct VersionError(pub String);

/// Returns the version that a tenant cluster should run if `requested` is asked for.
///
/// That is `running` if it satisfies the request, and otherwise the newest of the `available` versions that does. An
/// empty list means that the available versions are unknown, and the oldest matching release is assumed.
///
/// # Errors
///
/// Returns the reason, with the available versions, if the request is malformed, unavailable, a downgrade, or skips a
/// minor version.
pub fn choose(requested: &str, running: Option<Version>, available: &[Version]) -> Result<Version, VersionError> {
    let reject = |problem: String| match available {
        [] => VersionError(problem),
        _ => VersionError(format!("{problem} (available versions: {})", join(available))),
    };

    let selector = Selector::parse(requested).ok_or_else(|| reject(MALFORMED.to_owned()))?;
    if let Some(running) = running.filter(|running| selector.matches(*running)) {
        return Ok(running);
    }
    if let Some(problem) = running.and_then(|running| upgrade_problem(running, selector.oldest())) {
        return Err(reject(problem));
    }

    if available.is_empty() {
        return Ok(selector.oldest());
    }
    let matching = available.iter().copied().filter(|version| selector.matches(*version));
    matching
        .max()
        .ok_or_else(|| reject("this Kubernetes version is not available".to_owned()))
}

/// Same as [`choose`], but a patch that is not offered resolves to the newest offered one of its minor version.
///
/// A tenant cluster that already runs that minor version keeps its patch, so that new offers do not upgrade it. The
/// exception is one that is behind its request, which moves once a later patch than the requested one is offered.
///
/// # Errors
///
/// Returns the reason if the request is malformed, a downgrade, or skips a minor version, or if no patch is offered.
pub fn resolve(requested: &str, running: Option<Version>, available: &[Version]) -> Result<Version, VersionError> {
    let error = match choose(requested, running, available) {
        Ok(version) => return Ok(version),
        Err(error) => error,
    };
    // Only a request for one patch, without a suffix, can be replaced.
    let wanted = Selector::parse(requested).and(Version::parse(requested));
    let wanted = wanted.filter(|wanted| !available.contains(wanted)).ok_or(error)?;

    let minor = format!("{}.{}", wanted.major, wanted.minor);
    let kept = choose(&minor, running, available)?;
    match choose(&minor, None, available) {
        Ok(newest) if kept < wanted && wanted < newest => Ok(newest),
        _ => Ok(kept),
    }
}

/// Returns the start of the warning that [`resolve`] has replaced `requested`.
pub fn not_offered(requested: Version) -> String {
    format!("Kubernetes {requested} is not offered")
}

const MALFORMED: &str = "must be a Kubernetes version such as 1.34 or 1.34.3";

fn upgrade_problem(running: Version, target: Version) -> Option<String> {
    if target < running {
        return Some(format!("the tenant cluster runs {running} and cannot be downgraded"));
    }

    let major = running.major;
    let next_minor = u32::from(running.minor) + 1;
    if target.major != major || u32::from(target.minor) > next_minor {
        return Some(format!(
            "the tenant cluster runs {running} and cannot skip a minor version; upgrade to {major}.{next_minor} first"
        ));
    }
    None
}

/// Formats versions as a list for a message.
pub fn join(versions: &[Version]) -> String {
    Vec::from_iter(versions.iter().map(Version::to_string)).join(", ")
}

/// Returns the error for a version that [`choose`] rejects for `reason`. `field` is its path.
pub fn cause(field: &str, version: &str, reason: &str) -> Cause {
    let quoted = String::from_iter(version.chars().take(MAX_QUOTED_CHARS));
    Cause::invalid(field, format!("Invalid value: {quoted:?}: {reason}"))
}

/// Validates the syntax of a requested version, such as `1.34` or `v1.34.3`. `field` is its path, for the error.
pub fn validate(field: &str, version: &str) -> Option<Cause> {
    let is_valid = Selector::parse(version).is_some();
    (!is_valid).then(|| cause(field, version, MALFORMED))
}

/// Returns true if `spec.kubernetesVersion` requests nothing that the version in `vcluster.yaml` does not imply.
pub fn agree(requested: &str, configured: &str) -> bool {
    let selectors = Selector::parse(requested).zip(Selector::parse(configured));
    selectors.is_some_and(|(requested, configured)| {
        requested == configured || requested.patch.is_none() && requested.matches(configured.oldest())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn version(text: &str) -> Version {
        Version::parse(text).unwrap()
    }

    #[test]
    fn only_minor_and_patch_versions_are_well_formed() {
        for good in ["1.34", "v1.34", "1.34.0", "v1.34.3"] {
            assert_eq!(validate("f", good), None, "{good}");
        }
        for bad in [
            "",
            "1",
            "latest",
            "1.34.",
            "1.034",
            "1.+34",
            "1.34.3.1",
            "1.34.3-rc.1",
            "1.99999",
            " 1.34",
        ] {
            assert_eq!(validate("f", bad).unwrap().field, "f", "{bad}");
        }
        assert_eq!(version("v1.34.3-eks+1").to_string(), "1.34.3");
        assert_eq!(Version::parse("1.34"), None);
    }

    #[test]
    fn request_is_judged_against_the_running_version() {
        let available = ["1.35.0", "1.34.5", "1.34.3", "1.33.4"].map(version);
        for (running, requested, expected) in [
            ("", "1.34", Ok("1.34.5")),
            ("", "v1.33.4", Ok("1.33.4")),
            ("", "1.30", Err("not available")),
            ("1.33.4", "1.34", Ok("1.34.5")),
            ("1.34.3", "1.34", Ok("1.34.3")),
            ("1.34.3", "1.34.5", Ok("1.34.5")),
            ("1.34.3", "1.34.99", Err("not available")),
            ("1.34.3", "1.34.3", Ok("1.34.3")),
            ("1.34.1", "1.34.1", Ok("1.34.1")),
            ("1.34.5", "1.34.3", Err("cannot be downgraded")),
            ("1.34.3", "1.33", Err("cannot be downgraded")),
            ("1.33.4", "1.35", Err("upgrade to 1.34 first")),
            ("1.33.4", "2.0", Err("upgrade to 1.34 first")),
            ("1.33.4", "new", Err("such as 1.34")),
        ] {
            match (choose(requested, Version::parse(running), &available), expected) {
                (Ok(chosen), Ok(expected)) => assert_eq!(chosen, version(expected), "{running} to {requested}"),
                (Err(VersionError(reason)), Err(expected)) => {
                    assert!(reason.contains(expected), "{reason}");
                    assert!(reason.ends_with("1.35.0, 1.34.5, 1.34.3, 1.33.4)"), "{reason}");
                }
                (other, _) => panic!("{running} to {requested}: {other:?}"),
            }
        }
    }

    #[test]
    fn patch_that_is_not_offered_resolves_to_an_offered_one() {
        let available = ["1.35.0", "1.34.5", "1.34.3"].map(version);
        for (running, requested, expected) in [
            ("", "1.34.1", "1.34.5"),
            ("", "v1.34.99", "1.34.5"),
            ("", "1.34.3", "1.34.3"),
            ("1.34.3", "1.34.1", "1.34.3"),
            ("1.34.3", "1.34.4", "1.34.5"),
            ("1.34.3", "1.34.99", "1.34.3"),
            ("1.34.3", "1.35.7", "1.35.0"),
            ("1.34.5", "1.34.3", ""),
            ("1.35.0", "1.34.4", ""),
            ("1.33.4", "1.35.7", ""),
            ("", "1.30.1", ""),
            ("", "1.34.1-rc.1", ""),
        ] {
            let resolved = resolve(requested, Version::parse(running), &available).ok();
            assert_eq!(resolved, Version::parse(expected), "{running} to {requested}");
            if resolved.is_some() {
                assert_eq!(
                    resolve(requested, resolved, &available).ok(),
                    resolved,
                    "{requested} again"
                );
            }
        }
    }

    #[test]
    fn annotation_may_only_repeat_the_configured_version() {
        assert!(agree("1.34", "v1.34.3") && agree("v1.34", "1.34") && agree("1.34.3", "v1.34.3"));
        assert!(!agree("1.33", "1.34") && !agree("1.34.0", "1.34") && !agree("1.34.1", "1.34.3"));
    }

    proptest! {
        #[test]
        fn chosen_version_is_a_supported_upgrade_and_is_then_kept(
            requested in "1\\.[1-4](\\.[0-2])?",
            running in "1\\.[1-4]\\.[0-2]",
            available in prop::collection::vec("1\\.[1-4]\\.[0-2]", 1..8),
        ) {
            let running = version(&running);
            let available = Version::parse_all(&available);
            if let Ok(chosen) = choose(&requested, Some(running), &available) {
                prop_assert!(chosen >= running && chosen.minor <= running.minor + 1);
                prop_assert!(chosen == running || available.contains(&chosen));
                prop_assert_eq!(choose(&requested, Some(chosen), &available), Ok(chosen));
            }
        }
    }
}
