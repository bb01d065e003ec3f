//! What a server adds to its response to a ping, so that its peers know when they need its full status.

use hanse_consensus::MemberStatus;
use hanse_crypto::pki::sha256_hex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Number of hexadecimal digits that are sent of the digest of the settings. It detects mistakes, not attacks.
const DIGEST_DIGITS: usize = 16;

/// Server-level data in the response to a ping.
#[derive(Serialize, Deserialize)]
pub(crate) struct PingExtra {
    /// The result of [`settings_digest`].
    #[serde(rename = "s")]
    pub(crate) settings_digest: String,
    #[serde(rename = "k")]
    pub(crate) keyring_generation: u64,
}

/// Returns one digest of all shared settings, given the digest of each.
pub(crate) fn settings_digest(settings: &BTreeMap<String, String>) -> String {
    let lines = String::from_iter(settings.iter().map(|(key, digest)| format!("{key} {digest}\n")));
    let mut digest = sha256_hex(lines.as_bytes());
    digest.truncate(DIGEST_DIGITS);
    digest
}

/// Returns true if every member that responded reports data that `matches`. One that is starting, or runs an older
/// build, reports none.
fn all_report(pings: &[MemberStatus], matches: impl Fn(&PingExtra) -> bool) -> bool {
    let mut responding = pings.iter().filter(|member| member.online);
    responding.all(|member| serde_json::from_slice::<PingExtra>(&member.extra).is_ok_and(|extra| matches(&extra)))
}

/// Returns true if the shared settings of every member that responded are known to have `digest`.
pub(crate) fn all_have_settings(pings: &[MemberStatus], digest: &str) -> bool {
    all_report(pings, |extra| extra.settings_digest == digest)
}

/// Returns true if every member that responded is known to have the keyring of `generation`, or a later one.
pub(crate) fn all_have_generation(pings: &[MemberStatus], generation: u64) -> bool {
    all_report(pings, |extra| extra.keyring_generation >= generation)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_status_is_needed_unless_every_responding_member_is_known_to_agree() {
        let member = |extra: &str| MemberStatus {
            online: true,
            extra: extra.as_bytes().to_vec(),
            ..MemberStatus::default()
        };

        for (case, peer, has_settings, has_generation) in [
            ("equal", member(r#"{"s": "a", "k": 2}"#), true, true),
            ("offline", MemberStatus::default(), true, true),
            ("other settings", member(r#"{"s": "b", "k": 2}"#), false, true),
            ("behind", member(r#"{"s": "a", "k": 1}"#), true, false),
            ("ahead", member(r#"{"s": "a", "k": 3}"#), true, true),
            ("starting", member(""), false, false),
            ("older build", member(r#"{"agents": []}"#), false, false),
        ] {
            let pings = [member(r#"{"s": "a", "k": 2}"#), peer];
            assert_eq!(all_have_settings(&pings, "a"), has_settings, "{case}");
            assert_eq!(all_have_generation(&pings, 2), has_generation, "{case}");
        }
    }

    #[test]
    fn digest_depends_on_names_and_values() {
        let digest = |key: &str, value: &str| settings_digest(&BTreeMap::from([(key.into(), value.into())]));
        assert_ne!(digest("a", "1"), digest("a", "2"));
        assert_ne!(digest("a", "1"), digest("b", "1"));
    }
}
