//! What a recovery kit has, and its file: JSON in the age format, encrypted with a passphrase.

use crate::config::ServerConfig;
use crate::error::ServerError;
use crate::files::file_error;
use crate::keys::keyring::Keyring;
use crate::membership::shared_settings;
use hanse_api::Timestamp;
use hanse_api::fleet::ServerSpec;
use hanse_api::fleet::intent::KeyPair;
use hanse_api::fleet::recovery_kit::KitDigests;
use hanse_api::fleet::storage::StorageSettings;
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_base::format;
use hanse_consensus::probe::Prober;
use hanse_consensus::{Member, NodeId, Settings, TlsPem};
use hanse_crypto::pki::{cert_key_sha256, load_certs, sha256_hex};
use hanse_state::backup::{self, BackupError, Passphrase};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;
use zeroize::Zeroizing;

/// Maximum size of a decrypted kit.
const MAX_BYTES: u64 = 16 << 20;
/// Lifetime of the certificate with which the lost servers are probed.
const PROBE_LIFETIME: Duration = Duration::from_secs(3600);

/// The keys and settings of an installation, with the identity of one of its servers. Its serialized form is secret.
#[derive(Serialize, Deserialize)]
pub struct Kit {
    pub(super) format: u32,
    /// Time of the export.
    pub time: Timestamp,
    /// The CAs and all encryption keys, including the retired ones.
    pub keyring: Keyring,
    /// The configuration of the server.
    pub config: ServerConfig,
    /// Its certificate and its key, by which agents and nodes know it.
    pub identity: KeyPair,
    /// The storages, with their credentials.
    pub storage: StorageSettings,
    /// The content of each file that a setting names, such as the secret of an identity provider.
    pub(super) files: BTreeMap<String, String>,
    /// All members.
    pub(super) servers: Vec<KitServer>,
}

/// A member at the time of the export.
#[derive(Serialize, Deserialize)]
pub(super) struct KitServer {
    pub(super) id: NodeId,
    pub(super) name: String,
    pub(super) raft: String,
}

/// The part of a kit that every version can read.
#[derive(Deserialize)]
struct Header {
    format: u32,
}

impl fmt::Debug for Kit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Kit({} at {})", self.config.name, self.time)
    }
}

fn kit_error(error: impl Into<BoxError>) -> ServerError {
    ServerError::component("the recovery kit", error)
}

impl Kit {
    /// Returns the content of its file.
    ///
    /// # Errors
    ///
    /// Returns an error if the passphrase is too short.
    pub fn encrypt(&self, passphrase: &Passphrase) -> Result<Vec<u8>, ServerError> {
        let plain = Zeroizing::new(serde_json::to_vec(self).map_err(kit_error)?);
        if plain.len() as u64 >= MAX_BYTES {
            return Err(kit_error("the files that the settings name are too large"));
        }

        let mut writer = backup::encrypt(Vec::new(), passphrase).map_err(kit_error)?;
        writer.write_all(&plain).map_err(kit_error)?;
        writer.finish().map_err(kit_error)
    }

    /// Decrypts the `content` of the file at `path`.
    ///
    /// # Errors
    ///
    /// Returns an error if the passphrase is wrong, or the file is not an intact kit of this format.
    pub fn decrypt(path: &Path, content: &[u8], passphrase: &Passphrase) -> Result<Self, ServerError> {
        let invalid = |reason: &str| file_error("the recovery kit", path, reason.to_owned());
        let not_a_kit = || invalid("is not a file that `hanse kit export` has written");
        let damaged = || invalid("is damaged: use another copy, or an earlier kit");

        let reader = backup::open(content, Some(passphrase)).map_err(|error| match error {
            BackupError::NotABackup => not_a_kit(),
            BackupError::WrongPassphrase => invalid("was exported with another passphrase"),
            _ => damaged(),
        })?;
        let mut plain = Zeroizing::new(Vec::new());
        reader.take(MAX_BYTES).read_to_end(&mut plain).map_err(|_| damaged())?;

        // The parser's messages could quote a key.
        let header: Header = serde_json::from_slice(&plain).map_err(|_| not_a_kit())?;
        format::check(header.format).map_err(|other| invalid(&format!("was written by {other}: use that build")))?;
        serde_json::from_slice(&plain).map_err(|_| not_a_kit())
    }

    /// Returns the hash of its server's key.
    pub(crate) fn key_sha256(&self) -> Result<String, ServerError> {
        let chain = load_certs(&self.identity.cert).map_err(kit_error)?;
        cert_key_sha256(&chain[0]).map_err(kit_error)
    }

    /// Returns the ID and the name of each server that it lists.
    pub(crate) fn members(&self) -> impl Iterator<Item = (NodeId, &str)> {
        let listed = self.servers.iter().map(|server| (server.id, server.name.as_str()));
        listed.chain([(self.config.id, self.config.name.as_str())])
    }

    /// Returns the names of the servers that it lists.
    pub(super) fn server_names(&self) -> BTreeSet<&str> {
        self.servers.iter().map(|server| server.name.as_str()).collect()
    }

    /// Returns the servers that it lists, with their addresses.
    pub(crate) fn addresses(&self) -> BTreeMap<NodeId, Member> {
        let mut members = BTreeMap::new();
        for server in &self.servers {
            let member = Member {
                name: server.name.clone(),
                address: server.raft.clone(),
            };
            members.insert(server.id, member);
        }
        members
    }

    /// Returns the names of those `members` that still respond.
    pub(crate) async fn running_servers(
        &self,
        mut members: BTreeMap<NodeId, Member>,
        clock: &SharedClock,
    ) -> Result<Vec<String>, ServerError> {
        // Its own certificate may have expired, or be from before a rotation of the CA.
        let chain = load_certs(&self.identity.cert).map_err(kit_error)?;
        let cert = self.keyring.ca()?.renew(&chain[0], PROBE_LIFETIME, clock.wall());
        let pem = TlsPem {
            ca: self.keyring.ca_pem(),
            cert: cert.map_err(kit_error)?,
            key: self.identity.key.clone(),
        };
        let prober = Prober::new(&self.config.name, &pem, &Settings::default(), clock).map_err(kit_error)?;

        let probes = prober.probe(&members).await;
        members.retain(|id, _| probes.get(id).is_some_and(Result::is_ok));
        Ok(members.into_values().map(|member| member.name).collect())
    }

    /// Returns its configuration for this machine, and the files to write for it. A file that this machine lacks gets
    /// a path in `dir`.
    ///
    /// # Errors
    ///
    /// Returns an error if `dir` is not valid UTF-8.
    pub fn config_with_files(&self, dir: &Path) -> Result<(ServerConfig, BTreeMap<PathBuf, String>), ServerError> {
        let mut settings = serde_json::to_value(&self.config).map_err(kit_error)?;
        let mut files = BTreeMap::new();

        for (number, (path, content)) in self.files.iter().enumerate() {
            let original = Path::new(path);
            if original.exists() {
                continue;
            }

            let name = original.file_name().unwrap_or_default().display();
            let target = dir.join(format!("{number}-{name}"));
            let text = target.to_str().ok_or_else(|| kit_error("a path is not valid UTF-8"))?;
            shared_settings::for_each_file(&mut settings, &mut |named: &mut String| {
                if *named == *path {
                    text.clone_into(named);
                }
            });
            files.insert(target, content.clone());
        }
        Ok((serde_json::from_value(settings).map_err(kit_error)?, files))
    }
}

/// Returns the digests of what a kit has, or would have now. `server` is absent if it has been removed.
/// `members` has the names of all servers.
pub(super) fn digests(
    keyring: &Keyring,
    storage: &StorageSettings,
    config: &ServerConfig,
    server: Option<&ServerSpec>,
    members: &BTreeSet<&str>,
) -> Result<KitDigests, ServerError> {
    let settings = shared_settings::digests(&shared_settings::extract(config)?);
    let identity = server.map(|server| [&server.key_sha256, &server.gateway, &server.tunnel]);

    Ok(KitDigests {
        keys: keyring.digest(),
        storage: digest(&storage.external)?,
        settings: digest(&settings)?,
        members: digest(members)?,
        server: digest(&identity)?,
    })
}

fn digest(value: &impl Serialize) -> Result<String, ServerError> {
    let json = Zeroizing::new(serde_json::to_vec(value).map_err(kit_error)?);
    Ok(sha256_hex(&json))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::fleet::keyring::KeyringStep;
    use hanse_api::fleet::recovery_kit::KitExport;
    use hanse_api::fleet::storage::ExternalStorage;
    use hanse_base::rng::SeededRng;
    use hanse_crypto::pki::Ca;
    use hanse_crypto::seal::KEY_LEN;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);
    const CONFIG: &str = r#"
        name = "eu-1"
        id = 1
        region = "eu"
        data_dir = "data"
        tls = { ca = "a", ca_key = "b", cert = "c", key = "d", seal_key = "e" }
        gateway = { listen = "127.0.0.1:8443", external_url = "https://eu" }
        raft = { listen = "127.0.0.1:8444" }
        tunnel = { listen = "127.0.0.1:8445" }
        [[oidc]]
        id = "corp"
        issuer = "https://id"
        client_id = "hanse"
        client_secret_file = "/lost/secret"
        ca_file = "/"
    "#;

    fn kit() -> Kit {
        let pair = Ca::generate("test", 1, NOW).unwrap().key_pair();
        let files = [("/", "ca"), ("/lost/secret", "secret")];
        Kit {
            format: format::VERSION,
            time: NOW,
            keyring: Keyring::new(pair.clone(), [7; KEY_LEN]),
            config: toml::from_str(CONFIG).unwrap(),
            identity: pair,
            storage: StorageSettings::default(),
            files: files.map(|(path, text)| (path.to_owned(), text.to_owned())).into(),
            servers: Vec::new(),
        }
    }

    #[test]
    fn kit_is_stale_after_exactly_the_changes_that_a_restore_depends_on() {
        type Change = fn(&mut Kit, &mut ServerSpec);
        let cases: [(Change, Option<&str>); 8] = [
            (
                |kit, _| {
                    kit.servers.push(KitServer {
                        id: 2,
                        name: "us-1".to_owned(),
                        raft: "us:8444".to_owned(),
                    });
                },
                Some("has joined"),
            ),
            (
                |kit, _| {
                    let step = KeyringStep::RotateEncryptionKey;
                    kit.keyring = kit.keyring.after(step, &SeededRng::new(1), NOW).unwrap();
                },
                Some("keyring"),
            ),
            (
                |kit, _| kit.storage.external = [(String::new(), ExternalStorage::default())].into(),
                Some("storage"),
            ),
            (|kit, _| kit.config.oidc.clear(), Some("settings")),
            (|_, server| server.key_sha256.push('1'), Some("server eu-1")),
            (|kit, _| kit.storage.built_in_limit_bytes = Some(1), None),
            (|kit, _| kit.config.name.push('1'), None),
            (|_, server| server.id = 9, None),
        ];

        for (change, expected) in cases {
            let of = |kit: &Kit, server: &ServerSpec| {
                digests(
                    &kit.keyring,
                    &kit.storage,
                    &kit.config,
                    Some(server),
                    &kit.server_names(),
                )
            };
            let mut kit = kit();
            let mut server = ServerSpec::default();
            let export = KitExport {
                server: kit.config.name.clone(),
                time: NOW,
                digests: of(&kit, &server).unwrap(),
            };

            change(&mut kit, &mut server);
            let changes = export.changes(&of(&kit, &server).unwrap());
            assert_eq!(changes.len(), usize::from(expected.is_some()), "{changes:?}");
            assert!(changes.concat().contains(expected.unwrap_or_default()), "{changes:?}");
        }
    }

    #[test]
    fn only_the_files_that_the_machine_lacks_are_relocated() {
        let (config, files) = kit().config_with_files(Path::new("/new")).unwrap();

        let relocated = PathBuf::from("/new/1-secret");
        assert_eq!(config.oidc[0].client_secret_file.as_ref(), Some(&relocated));
        assert_eq!(config.oidc[0].ca_file, Some(PathBuf::from("/")));
        assert_eq!(files, BTreeMap::from([(relocated, "secret".to_owned())]));
    }
}
