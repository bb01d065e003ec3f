//! `hanse server admin-key`: creates the access key of the initial administrator.
//!
//! The key can be created only on a server's host, because write access to a server's configuration already implies
//! full control. There is no default key or password.

use crate::app::App;
use hanse_base::config::load;
use hanse_crypto::pki::sha256_hex;
use hanse_local::error::{Error, Result};
use hanse_local::files;
use hanse_local::generate::ACCESS_KEY_PREFIX;
use hanse_server::ServerConfig;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// Configuration section that contains the key.
const SECTION: &str = "[bootstrap]";
/// Setting in that section with the ID of the key.
const ID_SETTING: &str = "admin_key_id";
/// Setting in that section with the hash of the key.
const HASH_SETTING: &str = "admin_key_sha256";

/// Returns the configuration text with the administrator's key replaced. Everything else is preserved.
fn with_key(text: &str, id: &str, sha256: &str) -> String {
    let lines = format!("{ID_SETTING} = \"{id}\"\n{HASH_SETTING} = \"{sha256}\"\n");

    let mut out = String::with_capacity(text.len() + 200);
    let mut in_section = false;
    let mut done = false;
    for line in text.lines() {
        let trimmed = line.trim();
        let is_header = trimmed.starts_with('[');
        if is_header {
            in_section = trimmed.split('#').next().unwrap_or_default().trim_end() == SECTION;
        }

        let setting = trimmed.split('=').next().unwrap_or_default().trim();
        if in_section && (setting == ID_SETTING || setting == HASH_SETTING) {
            continue;
        }

        out.push_str(line);
        out.push('\n');
        if is_header && in_section && !done {
            out.push_str(&lines);
            done = true;
        }
    }

    if !done {
        out.push_str(&format!("\n{SECTION}\n{lines}"));
    }
    out
}

/// A new access key of the initial administrator. Its ID is new too, so the earlier keys stay valid.
pub(super) struct AdminKey {
    pub(super) id: String,
    /// SHA-256 of its secret.
    pub(super) sha256: String,
    /// The whole key, as a client sends it.
    pub(super) text: String,
}

impl AdminKey {
    pub(super) fn generate(app: &App) -> Self {
        let id: String = app.rng.uuid().replace('-', "").chars().take(12).collect();
        let id = format!("admin-{id}");
        let secret = app.rng.token();
        Self {
            sha256: sha256_hex(secret.as_bytes()),
            text: format!("{ACCESS_KEY_PREFIX}.{id}.{secret}"),
            id,
        }
    }
}

/// Generates a key, writes its hash to the configuration, and prints the key.
pub(crate) fn create_admin_key(app: &App, path: &Path) -> Result<()> {
    let check = |path: &Path| load::<ServerConfig>(path).map_err(|e| Error::usage(e.to_string()));
    check(path)?;

    let text = files::read_required(path)?;
    let metadata = std::fs::metadata(path).map_err(|e| Error::io("read", path, &e))?;
    let mode = metadata.permissions().mode() & 0o777;

    let key = AdminKey::generate(app);
    let edited = with_key(&text, &key.id, &key.sha256);
    files::write(path, edited.as_bytes(), mode)?;

    if let Err(error) = check(path) {
        files::write(path, text.as_bytes(), mode)?;
        return Err(error.with_hint(format!(
            "{} was not modified; edit the {SECTION} section by hand",
            path.display()
        )));
    }

    app.output.note(
        "this key is shown only once. Restart the server to activate it on all servers. The previous key stays \
         valid until you revoke it (see `hanse key list --all-owners`)",
    );
    app.output.line(&key.text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admin_key_update_changes_only_the_key() {
        let old = "name = \"eu-1\"\n\n[bootstrap] # first\nadmin_key_id = \"a\"\nadmin_key_sha256 = \"b\"\n\n[[member]]\nid = 1\n";
        let new = with_key(old, "x", "y");
        assert_eq!(new, old.replace("\"a\"", "\"x\"").replace("\"b\"", "\"y\""));
        let without = "name = \"eu-1\"\n[[member]]\nid = 1\n";
        let new = with_key(without, "x", "y");
        assert_eq!(
            new,
            format!("{without}\n[bootstrap]\nadmin_key_id = \"x\"\nadmin_key_sha256 = \"y\"\n")
        );
        assert_eq!(with_key(&new, "x", "y"), new);
    }
}
