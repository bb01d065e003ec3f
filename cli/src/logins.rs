//! Stored logins: `config.toml` in the user's configuration directory, with mode 0600.

use hanse_local::error::{Error, Result};
use hanse_local::files;
use hanse_net::http_client::Trust;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

/// Environment variable that overrides the path of the file.
pub(crate) const CONFIG_ENV_VAR: &str = "HANSE_CONFIG";

/// Credentials and TLS settings for one server.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Login {
    /// Server URL, as `https://host[:port]`.
    pub(crate) server: String,
    /// The access key.
    pub(crate) access_key: String,
    /// Skips verification of the server's certificate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) insecure: bool,
    /// CA certificate of the server, in PEM. If absent, the system trust store is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ca: Option<String>,
    /// URLs of all gateways, as the last command has learned them. They are used while `server` cannot be reached.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) gateways: Vec<String>,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login")
            .field("server", &self.server)
            .finish_non_exhaustive()
    }
}

impl Login {
    /// Returns the trust settings for the server's certificate.
    pub(crate) fn trust(&self) -> Trust {
        match (&self.ca, self.insecure) {
            (_, true) => Trust::Insecure,
            (Some(pem), false) => Trust::Pinned(pem.clone()),
            (None, false) => Trust::System,
        }
    }
}

/// Contents of the logins file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct LoginsFile {
    /// Server URL of the login that commands use by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    current: Option<String>,
    /// Project that `hanse project use` has chosen, by server URL.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    projects: BTreeMap<String, String>,
    /// Logins, at most one per server.
    #[serde(rename = "login", skip_serializing_if = "Vec::is_empty")]
    logins: Vec<Login>,
}

/// All logins of this user.
#[derive(Clone, Debug)]
pub(crate) struct Logins {
    path: PathBuf,
    content: LoginsFile,
}

impl Logins {
    /// Loads the file. A missing file means that there are no logins.
    pub(crate) fn load() -> Result<Self> {
        let path = path()?;
        let text = files::read(&path)?.unwrap_or_default();
        // Report only the parser's message: its source excerpt could reveal an access key.
        let content = toml::from_str(&text).map_err(|e| {
            Error::failed(format!("cannot parse {}: {}", path.display(), e.message()))
                .with_hint("fix the file, or remove it and log in again")
        })?;
        Ok(Self { path, content })
    }

    /// Returns the login that commands use by default.
    pub(crate) fn current(&self) -> Option<&Login> {
        self.find(self.content.current.as_deref()?)
    }

    /// Returns the login for `server`.
    pub(crate) fn find(&self, server: &str) -> Option<&Login> {
        self.content.logins.iter().find(|l| l.server == server)
    }

    /// Adds or replaces a login and makes it the current one.
    pub(crate) fn set(&mut self, login: Login) {
        self.content.current = Some(login.server.clone());
        self.content.logins.retain(|l| l.server != login.server);
        self.content.logins.push(login);
    }

    /// Replaces the CA certificates of the login for `server`.
    pub(crate) fn set_ca(&mut self, server: &str, ca: &str) {
        for login in self.content.logins.iter_mut().filter(|l| l.server == server) {
            login.ca = Some(ca.to_owned());
        }
    }

    /// Replaces the gateways of the login for `server`. Returns true if that changes anything.
    pub(crate) fn set_gateways(&mut self, server: &str, gateways: Vec<String>) -> bool {
        match self.content.logins.iter_mut().find(|l| l.server == server) {
            Some(login) if login.gateways != gateways => {
                login.gateways = gateways;
                true
            }
            Some(_) | None => false,
        }
    }

    /// Returns the project that the user has chosen on `server`.
    pub(crate) fn project(&self, server: &str) -> Option<&str> {
        self.content.projects.get(server).map(String::as_str)
    }

    /// Chooses a project on `server`, or forgets the choice.
    pub(crate) fn set_project(&mut self, server: &str, project: Option<&str>) {
        match project {
            Some(project) => self.content.projects.insert(server.to_owned(), project.to_owned()),
            None => self.content.projects.remove(server),
        };
    }

    /// Removes the login for `server`.
    pub(crate) fn remove(&mut self, server: &str) {
        self.set_project(server, None);
        self.content.logins.retain(|l| l.server != server);
        if self.content.current.as_deref() == Some(server) {
            self.content.current = self.content.logins.last().map(|l| l.server.clone());
        }
    }

    /// Returns the path of the file `name` in the same directory.
    pub(crate) fn sibling(&self, name: &str) -> PathBuf {
        self.path.with_file_name(name)
    }

    /// Writes the file.
    pub(crate) fn save(&self) -> Result<()> {
        let text = toml::to_string(&self.content).map_err(|e| Error::failed(format!("cannot write logins: {e}")))?;
        if let Some(dir) = self.path.parent() {
            files::create_dir(dir)?;
        }
        files::write(&self.path, text.as_bytes(), files::PRIVATE)
    }
}

fn path() -> Result<PathBuf> {
    let variable = |name: &str| std::env::var_os(name).filter(|v| !v.is_empty()).map(PathBuf::from);
    if let Some(path) = variable(CONFIG_ENV_VAR) {
        return Ok(path);
    }
    if let Some(config) = variable("XDG_CONFIG_HOME").filter(|p| p.is_absolute()) {
        return Ok(config.join("hanse/config.toml"));
    }
    let home = std::env::home_dir().filter(|home| home.is_absolute()).ok_or_else(|| {
        Error::failed("HOME is not set")
            .with_hint(format!("set {CONFIG_ENV_VAR} to the path of the configuration file"))
    })?;
    Ok(home.join(".config/hanse/config.toml"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login(server: &str) -> Login {
        Login {
            server: server.into(),
            access_key: "hak1.a.secret".into(),
            insecure: false,
            ca: Some("PEM".into()),
            gateways: vec!["https://c".into()],
        }
    }

    #[test]
    fn latest_login_is_current_and_removal_falls_back() {
        let mut logins = Logins {
            path: "unused".into(),
            content: LoginsFile::default(),
        };
        logins.set(login("https://a"));
        logins.set(login("https://b"));
        logins.set(login("https://b"));
        assert_eq!(logins.content.logins.len(), 2);
        assert_eq!(logins.current().unwrap().server, "https://b");
        logins.remove("https://b");
        assert_eq!(logins.current().unwrap().server, "https://a");
        logins.remove("https://a");
        assert!(logins.current().is_none());
    }

    #[test]
    fn login_round_trips_and_debug_hides_key() {
        let mut logins = Logins {
            path: "unused".into(),
            content: LoginsFile::default(),
        };
        logins.set(login("https://a"));
        let text = toml::to_string(&logins.content).unwrap();
        assert_eq!(toml::from_str::<LoginsFile>(&text).unwrap(), logins.content);
        assert!(!format!("{logins:?}").contains("secret"));
    }
}
