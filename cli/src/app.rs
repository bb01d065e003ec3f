//! Context shared by all commands: clock, random number generator, output and global flags.

use crate::client::failover::Gateways;
use crate::client::http::Contact;
use crate::client::{BaseUrl, HttpClient, ManagementClient};
use crate::duration::parse_timeout;
use crate::logins::{Login, Logins};
use crate::output::Output;
use hanse_base::clock::{SharedClock, SystemClock};
use hanse_base::rng::{SharedRng, SystemRng};
use hanse_local::error::{Error, ErrorClass, Result};
#[cfg(feature = "server")]
use hanse_local::layout::Layout;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Environment variable that overrides the timeouts of optional lookups.
const LOOKUP_TIMEOUT_ENV_VAR: &str = "HANSE_LOOKUP_TIMEOUT";

/// Context of one command invocation.
pub(crate) struct App {
    pub(crate) clock: SharedClock,
    pub(crate) rng: SharedRng,
    pub(crate) output: Output,
    pub(crate) contact: Arc<Contact>,
    /// The gateways of the logins that the command has used, by the login's URL.
    gateways: Mutex<BTreeMap<String, Arc<Gateways>>>,
    /// Value of `--home`.
    #[cfg_attr(not(feature = "server"), expect(dead_code, reason = "the client has no installer"))]
    pub(crate) home: Option<PathBuf>,
    /// Value of `--server`.
    pub(crate) server: Option<String>,
}

impl App {
    /// Creates the context from the global flags and the process environment.
    pub(crate) fn new(home: Option<PathBuf>, server: Option<String>) -> Self {
        Self {
            clock: SystemClock::shared(),
            rng: SystemRng::shared(),
            output: Output::detect(),
            contact: Arc::default(),
            gateways: Mutex::default(),
            home,
            server,
        }
    }

    /// Returns the timeout of a lookup that the user can do without: the one in the environment, or else `default`.
    pub(crate) fn lookup_timeout(&self, default: Duration) -> Duration {
        let Some(text) = std::env::var_os(LOOKUP_TIMEOUT_ENV_VAR) else {
            return default;
        };

        parse_timeout(&text.to_string_lossy()).unwrap_or_else(|reason| {
            self.output.note(&format!("warning: {LOOKUP_TIMEOUT_ENV_VAR} {reason}"));
            default
        })
    }

    /// Returns the paths of the local installation.
    #[cfg(feature = "server")]
    pub(crate) fn layout(&self) -> Result<Layout> {
        Layout::find(self.home.as_deref())
    }

    /// Returns the login for `--server`, or the most recent login if the flag is not set.
    pub(crate) fn login(&self) -> Result<Login> {
        let logins = Logins::load()?;
        let requested_server = self
            .server
            .as_deref()
            .map(BaseUrl::parse)
            .transpose()?
            .map(|url| url.to_string());
        let hint = if cfg!(feature = "server") {
            "log in with `hanse login URL`. On a machine that has joined an installation, use admin.key from \
             /var/lib/hanse on its first server. If you have no installation, `hanse up` starts a local one"
        } else {
            "log in with `hanse login URL`"
        };
        match requested_server {
            Some(server) => logins.find(&server).cloned().ok_or_else(|| {
                Error::new(ErrorClass::Denied, format!("you are not logged in to {server}")).with_hint(hint)
            }),
            None => logins
                .current()
                .cloned()
                .ok_or_else(|| Error::new(ErrorClass::Denied, "you are not logged in").with_hint(hint)),
        }
    }

    /// Returns an HTTP client that uses the server and credentials of `login`.
    pub(crate) fn http(&self, login: &Login) -> Result<HttpClient> {
        let mut http = HttpClient::new(
            BaseUrl::parse(&login.server)?,
            &login.trust(),
            Some(&login.access_key),
            self.clock.clone(),
        )?;
        http.contact = Arc::clone(&self.contact);

        let new = Arc::new(Gateways::new(http.base().clone(), &login.gateways));
        http.gateways = Arc::clone(self.gateways.lock().entry(login.server.clone()).or_insert(new));
        Ok(http)
    }

    /// Stores the gateways that servers have listed during this command, so that later commands can fail over to them.
    pub(crate) fn save_gateways(&self) -> Result<()> {
        for (server, gateways) in &*self.gateways.lock() {
            let Some(listed) = gateways.listed() else { continue };
            let mut logins = Logins::load()?;
            if logins.set_gateways(server, listed) {
                logins.save()?;
            }
        }
        Ok(())
    }

    /// Returns a management API client for the current login.
    pub(crate) fn management(&self) -> Result<ManagementClient> {
        Ok(ManagementClient::new(self.http(&self.login()?)?))
    }
}
