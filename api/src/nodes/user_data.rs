//! The SSH keys and the user data of a standalone machine.

use super::claim::NodeClaimSpec;
use super::findings::{Findings, entry};
use crate::status::Cause;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

/// Property of a standalone claim: OpenSSH public keys, one per line.
pub const SSH_KEYS: &str = "vcluster.com/ssh-keys";
/// Property of a standalone claim: user data for cloud-init. Everyone in the project can read it.
pub const USER_DATA: &str = "vcluster.com/user-data";
/// Key of the user data in the ProjectSecret that a claim names.
pub const SECRET_KEY: &str = "user-data";
/// Maximum size of the keys, and of the user data, in bytes.
pub const MAX_BYTES: usize = 16 << 10;

/// Returns true if the property `key` of a claim becomes a part of its user data. It needs no permission.
pub fn is_user_data(spec: &NodeClaimSpec, key: &str) -> bool {
    spec.v_cluster_ref.is_empty() && [SSH_KEYS, USER_DATA].contains(&key)
}

fn key_lines(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().map(str::trim);
    lines.filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Returns true if `text` consists of public keys. The data of a key repeats its type (RFC 4253, section 6.6).
pub fn are_public_keys(text: &str) -> bool {
    let is_key = |line: &str| {
        let mut words = line.split_whitespace();
        let kind = words.next()?;
        let data = STANDARD.decode(words.next()?).ok()?;
        Some(data.get(4..)?.starts_with(kind.as_bytes()))
    };
    key_lines(text).next().is_some() && key_lines(text).all(|line| is_key(line) == Some(true))
}

/// Checks the properties and the secret of a claim. No error repeats a key or user data.
pub(super) fn check(findings: &mut Findings, spec: &NodeClaimSpec) {
    let mut others = spec.properties.clone();
    others.retain(|key, _| !is_user_data(spec, key));
    findings.member_properties("spec.properties", &others);

    for (key, value) in spec.properties.iter().filter(|(key, _)| is_user_data(spec, key)) {
        let field = entry("spec.properties", key);
        if value.len() > MAX_BYTES {
            let message = format!("Too long: must have at most {MAX_BYTES} bytes");
            findings.0.push(Cause::too_long(&field, message));
        } else if key == SSH_KEYS && !are_public_keys(value) {
            findings.required(&field, "set OpenSSH public keys, one per line, and not their names");
        }
    }

    let field = "spec.userDataSecret";
    findings.reference(field, &spec.user_data_secret);
    if spec.user_data_secret.is_empty() {
        return;
    }
    if !spec.v_cluster_ref.is_empty() {
        findings.forbidden(field, "only a standalone machine has user data of its own");
    } else if spec.properties.contains_key(USER_DATA) {
        findings.forbidden(
            field,
            &format!("the property {USER_DATA} is also set; remove one of them"),
        );
    }
}

/// Returns the input of cloud-init for a standalone machine. `secret` is the user data from its ProjectSecret, and
/// `boundary` a text that does not occur in it.
pub fn render(spec: &NodeClaimSpec, secret: Option<&str>, boundary: &str) -> String {
    let property = |key: &str| spec.properties.get(key).map_or("", String::as_str);
    let own = secret.unwrap_or(property(USER_DATA));
    let keys = property(SSH_KEYS);
    if keys.is_empty() {
        return own.to_owned();
    }

    let keys = json!(Vec::from_iter(key_lines(keys)));
    let config = format!("#cloud-config\nssh_authorized_keys: {keys}\n");
    if own.is_empty() {
        return config;
    }

    // cloud-init tells the format of plain text by its first line. An archive has its own headers.
    let is_archive = own.starts_with("Content-Type:") || own.starts_with("MIME-Version:");
    let own = if is_archive { own.to_owned() } else { part("plain", own) };
    let config = part("cloud-config", &config);
    format!(
        "Content-Type: multipart/mixed; boundary=\"{boundary}\"\nMIME-Version: 1.0\n\n--{boundary}\n{own}\n\
         --{boundary}\nMerge-Type: list(append)+dict(no_replace,recurse_list)+str()\n{config}\n--{boundary}--\n"
    )
}

/// Returns a part of a MIME archive. cloud-init corrupts text outside ASCII unless it is encoded.
fn part(subtype: &str, text: &str) -> String {
    let header = format!("Content-Type: text/{subtype}; charset=utf-8");
    if text.is_ascii() {
        format!("{header}\n\n{text}")
    } else {
        format!(
            "{header}\nContent-Transfer-Encoding: base64\n\n{}",
            STANDARD.encode(text)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAA ann: \"x\"";

    #[test]
    fn only_a_standalone_machine_has_user_data_and_errors_do_not_repeat_it() {
        for (spec, errors) in [
            (
                json!({ "properties": { SSH_KEYS: KEY, USER_DATA: "a\n".repeat(1000) } }),
                0,
            ),
            (json!({ "properties": { SSH_KEYS: "hunter2" } }), 1),
            (json!({ "properties": { USER_DATA: "hunter2".repeat(MAX_BYTES) } }), 1),
            (json!({ "properties": { USER_DATA: "a" }, "userDataSecret": "a" }), 1),
            (json!({ "vClusterRef": "a", "userDataSecret": "a" }), 1),
        ] {
            let mut findings = Findings::default();
            check(&mut findings, &serde_json::from_value(spec).unwrap());
            assert_eq!(findings.0.len(), errors, "{:?}", findings.0);
            assert!(!format!("{:?}", findings.0).contains("hunter2"));
        }
    }

    #[test]
    fn keys_and_user_data_are_combined_only_if_both_are_set() {
        let mut spec = NodeClaimSpec::default();
        assert_eq!(render(&spec, None, "b"), "");
        assert_eq!(render(&spec, Some("#!/bin/sh"), "b"), "#!/bin/sh");
        spec.properties.insert(SSH_KEYS.into(), format!("# Ann\n{KEY}\n"));
        let config = format!("#cloud-config\nssh_authorized_keys: [{KEY:?}]\n");
        assert_eq!(render(&spec, None, "b"), config);
        spec.properties.insert(USER_DATA.into(), "#!/bin/sh".into());
        assert!(render(&spec, Some("é"), "b").contains("base64\n\nw6k=\n--b\n"));
        let both = render(&spec, None, "b");
        assert!(
            both.contains("\n\n#!/bin/sh\n--b\n") && both.contains(&config),
            "{both}"
        );
    }
}
