//! Semantic versions, and ranges of them in the syntax of Helm and Sprig, such as `^1.2` or `>= 1.2, < 2`.
//!
//! The `semver` crate implements the ranges of Cargo, which have no `||`, `!=` or hyphen, and in which `1.2` means
//! `^1.2`. It also rejects the leading `v` and the incomplete versions that Helm accepts.

use std::cmp::Ordering;

/// Maximum length of a constraint or version in bytes.
const MAX_BYTES: usize = 512;

struct Version<'a> {
    numbers: [u64; 3],
    /// How many of the numbers were written, and not as a wildcard.
    given: usize,
    prerelease: &'a str,
}

impl<'a> Version<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let text = text.strip_prefix('v').unwrap_or(text);
        let text = text.split_once('+').map_or(text, |(version, _)| version);
        let (core, prerelease) = text.split_once('-').unwrap_or((text, ""));
        let mut numbers = [0u64; 3];
        let mut given = 0;
        for (index, part) in core.split('.').enumerate() {
            let slot = numbers.get_mut(index)?;
            if !matches!(part, "x" | "X" | "*") && given == index {
                *slot = part.parse::<u64>().ok()?;
                given += 1;
            }
        }
        Some(Self {
            numbers,
            given,
            prerelease,
        })
    }

    /// Compares by precedence (Semantic Versioning 2.0.0, section 11).
    fn compare(&self, other: &Self) -> Ordering {
        let release = |version: &Self| (version.numbers, version.prerelease.is_empty());
        let by_release = release(self).cmp(&release(other));
        by_release.then_with(|| identifiers(self.prerelease).cmp(identifiers(other.prerelease)))
    }
}

/// Returns the parts of a prerelease in a form that sorts numbers before words.
pub fn identifiers(prerelease: &str) -> impl Iterator<Item = (u64, &str)> {
    prerelease
        .split('.')
        .map(|part| (part.parse::<u64>().unwrap_or(u64::MAX), part))
}

/// Returns true if `text` is a constraint, and not just one complete version.
pub fn is_range(text: &str) -> bool {
    let is_exact = !text.contains([' ', ',', '|']) && Version::parse(text).is_some_and(|version| version.given == 3);
    !is_exact && satisfies(text, "0.0.0").is_ok()
}

/// Returns the highest of `versions` that satisfies `constraint`. In the tags of an image registry, `_` stands for `+`.
pub fn highest<'a>(constraint: &str, versions: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let matching = versions.filter_map(|text| {
        let plain = text.split('_').next()?;
        let version = Version::parse(plain)?;
        (satisfies(constraint, plain) == Ok(true)).then_some((version, text))
    });
    let highest = matching.max_by(|(a, a_text), (b, b_text)| a.compare(b).then(a_text.cmp(b_text)));
    highest.map(|(_, text)| text)
}

/// Returns true if `version` satisfies `constraint`. A prerelease satisfies only a constraint that names one.
///
/// # Errors
///
/// Returns the reason if either is invalid.
pub fn satisfies(constraint: &str, version: &str) -> Result<bool, String> {
    if constraint.len().max(version.len()) > MAX_BYTES {
        return Err(format!("a constraint or version is longer than {MAX_BYTES} bytes"));
    }
    let version = Version::parse(version).filter(|version| version.given > 0);
    let version = version.ok_or("invalid semantic version")?;

    let mut is_satisfied = false;
    for alternative in constraint.split("||") {
        let terms = parse_terms(alternative).ok_or("invalid version constraint")?;
        let admits_prereleases = terms.iter().any(|(_, bound)| !bound.prerelease.is_empty());
        let mut all_hold = admits_prereleases || version.prerelease.is_empty();
        for (operator, bound) in &terms {
            all_hold &= holds(&version, operator, bound).ok_or("invalid version constraint")?;
        }
        is_satisfied |= all_hold;
    }
    Ok(is_satisfied)
}

/// Parses terms that must all hold, such as `>= 1.2, < 2` or `1.2 - 1.4`.
fn parse_terms(text: &str) -> Option<Vec<(&str, Version<'_>)>> {
    let mut terms: Vec<(&str, Version<'_>)> = Vec::new();
    let mut pending = "";
    for word in text.split([' ', ',']).filter(|word| !word.is_empty()) {
        if word == "-" {
            terms.last_mut()?.0 = ">=";
            pending = "<=";
            continue;
        }
        let bound = word.trim_start_matches(['<', '>', '=', '!', '~', '^']);
        if bound.len() < word.len() {
            pending = &word[..word.len() - bound.len()];
        }
        if !bound.is_empty() {
            terms.push((std::mem::take(&mut pending), Version::parse(bound)?));
        }
    }
    (pending.is_empty() && !terms.is_empty()).then_some(terms)
}

fn holds<'a>(version: &Version<'a>, operator: &str, bound: &Version<'a>) -> Option<bool> {
    let exact = version.compare(bound);
    let leading = |count: usize| version.numbers[..count].cmp(&bound.numbers[..count]);
    let loose = if bound.given < 3 { leading(bound.given) } else { exact };
    let zeros = bound.numbers.iter().take_while(|number| **number == 0).count();
    Some(match operator {
        "" | "=" => loose.is_eq(),
        "!=" => loose.is_ne(),
        ">" => loose.is_gt(),
        "<=" | "=<" => loose.is_le(),
        "<" => exact.is_lt(),
        ">=" | "=>" => exact.is_ge(),
        "~" | "~>" => exact.is_ge() && leading(bound.given.min(2)).is_eq(),
        "^" => exact.is_ge() && leading(bound.given.min(zeros + 1)).is_eq(),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_selects_the_highest_version_in_it() {
        let versions = ["1.9.0", "v1.10.0_b1", "2.0.0-rc.10", "2.0.0-rc.9", "latest"];
        for (range, expected) in [
            ("*", Some("v1.10.0_b1")),
            ("1.9.x", Some("1.9.0")),
            (">= 1, < 1.10", Some("1.9.0")),
            ("^2.0.0-0", Some("2.0.0-rc.10")),
            ("~2", None),
        ] {
            assert!(is_range(range), "{range}");
            assert_eq!(highest(range, versions.into_iter()), expected, "{range}");
        }
        assert!(
            !["", "1.2.3-rc.1", "latest", "--debug", "../x"]
                .into_iter()
                .any(is_range)
        );
    }
}
