//! Versions of a template, and the patterns that select them.

use crate::error::TemplateError;
use data_encoding::HEXLOWER;
use hanse_api::Cause;
use hanse_api::semver::identifiers;
use hanse_api::tenants::{Definition, Parameter, TemplateSpec};
use serde_json::json;
use sha2::{Digest, Sha256};

const FIELD: &str = "spec.templateRef.version";
/// Maximum length of a version in bytes.
const MAX_VERSION_BYTES: usize = 64;

/// The version of a template that a reference selects.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Selected<'a> {
    /// The version. Empty if the template is unversioned.
    pub version: &'a str,
    /// Its definition, not yet rendered.
    pub definition: &'a Definition,
    /// Its parameters.
    pub parameters: &'a [Parameter],
}

impl Selected<'_> {
    /// Returns a short digest of the version, the definition and the parameters.
    pub fn digest(&self) -> String {
        let content = json!([self.version, self.definition, self.parameters]).to_string();
        let mut digest = HEXLOWER.encode(&Sha256::digest(content.as_bytes()));
        digest.truncate(16);
        digest
    }
}

/// Parses a pattern such as `1.x.x`. `None` is a wildcard.
fn parse_pattern(text: &str) -> Option<[Option<u64>; 3]> {
    let component = |part: &str| match part {
        "x" | "X" => Some(None),
        _ => part.parse::<u64>().ok().filter(|n| n.to_string() == part).map(Some),
    };
    let mut parts = text.strip_prefix('v').unwrap_or(text).split('.').map(component);
    let pattern = [parts.next()??, parts.next()??, parts.next()??];
    parts.next().is_none().then_some(pattern)
}

/// A version, ordered by precedence.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version<'a> {
    numbers: [u64; 3],
    is_release: bool,
    prerelease: Vec<(u64, &'a str)>,
}

impl Version<'_> {
    /// Returns true if each number equals that of `pattern`, where `None` is a wildcard.
    fn matches(&self, pattern: [Option<u64>; 3]) -> bool {
        let mut pairs = pattern.into_iter().zip(self.numbers);
        pairs.all(|(wanted, number)| wanted.is_none_or(|wanted| wanted == number))
    }
}

/// Parses a version such as `1.2.0` or `2.0.0-rc.1`. Unlike the `semver` crate, it accepts a leading `v`, and leading
/// zeros in a pre-release.
pub(crate) fn parse_version(text: &str) -> Option<Version<'_>> {
    let is_word = |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric());
    if text.len() > MAX_VERSION_BYTES || !text.split(['.', '-', '+']).all(is_word) {
        return None;
    }

    let text = text.split('+').next()?;
    let (numbers, prerelease) = text.split_once('-').unwrap_or((text, ""));
    let [major, minor, patch] = parse_pattern(numbers)?;
    Some(Version {
        numbers: [major?, minor?, patch?],
        is_release: prerelease.is_empty(),
        prerelease: identifiers(prerelease).collect(),
    })
}

/// Selects the highest version that matches `pattern`. An empty pattern selects the latest version. An unversioned
/// template matches only the empty pattern and `x.x.x` in either case. A pre-release is selected only by its name, or
/// by the empty pattern if there is no release.
///
/// # Errors
///
/// Returns an error if the pattern is invalid or matches no version.
pub fn select<'a>(spec: &'a TemplateSpec, pattern: &str) -> Result<Selected<'a>, TemplateError> {
    let error =
        |reason: &'static str, message: String| TemplateError::new(reason, vec![Cause::invalid(FIELD, message)]);
    let exact = parse_version(pattern);
    let wanted = match &exact {
        Some(version) => Some(version.numbers.map(Some)),
        None => parse_pattern(if pattern.is_empty() { "x.x.x" } else { pattern }),
    };
    let Some(wanted) = wanted else {
        let message = format!("{pattern:?} is not a version; use three numbers or wildcards, such as 1.2.0 or 1.x.x");
        return Err(error("VersionError", message));
    };

    if spec.versions.is_empty() {
        if wanted.iter().any(Option::is_some) {
            let message = format!("the template has no versions, so {pattern} matches none; leave the version empty");
            return Err(error("VersionNotFound", message));
        }
        return Ok(Selected {
            version: "",
            definition: &spec.template,
            parameters: &spec.parameters,
        });
    }

    let parsed = spec
        .versions
        .iter()
        .filter_map(|v| Some((parse_version(&v.version)?, v)));
    let mut versions: Vec<_> = parsed.collect();
    versions.sort_by(|(a, _), (b, _)| b.cmp(a));

    let found = versions.iter().find(|(version, _)| match &exact {
        Some(exact) => version == exact,
        None => version.is_release && version.matches(wanted),
    });
    match found.or_else(|| versions.first().filter(|_| pattern.is_empty())) {
        Some(&(_, found)) => Ok(Selected {
            version: &found.version,
            definition: &found.template,
            parameters: &found.parameters,
        }),
        None => {
            let known: Vec<&str> = versions.iter().map(|(_, v)| v.version.as_str()).collect();
            let message = format!("no version matches {pattern}; the template has {}", known.join(", "));
            Err(error("VersionNotFound", message))
        }
    }
}
