//! The dependencies of the kinds and their handlers.

use crate::cluster_status::ClusterStatus;
use crate::template_metrics::TemplateMetrics;
use hanse_api::Resource;
use hanse_apiserver::backend::Backend;
use hanse_apiserver::server::Caches;
use hanse_auth::authn::Authenticator;
use hanse_auth::authn::activity::ActivityTracker;
use hanse_auth::authz::Authorizer;
use hanse_auth::passwords::Passwords;
use hanse_net::http_client::Guard;
use hanse_oidc::config::Oidc;
use hanse_state::objects::{Api, AuditAuthor};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

pub use hanse_nodes::Inspector;
pub use hanse_nodes::gpu_activity::LatestSamples;

/// Everything that the management API needs. Cheap to clone.
#[derive(Clone)]
pub struct Context {
    /// Access to the stored objects.
    pub backend: Backend,
    /// Caches of the generic API server.
    pub caches: Arc<Caches>,
    /// Makes access decisions.
    pub authorizer: Arc<Authorizer>,
    /// Authenticates credentials that a request passes as data.
    pub authenticator: Arc<Authenticator>,
    /// Last use of each access key.
    pub activity: ActivityTracker,
    /// Verifies and sets passwords.
    pub passwords: Arc<Passwords>,
    /// Login configuration, if login is enabled.
    pub oidc: Option<Arc<Oidc>>,
    /// Counts admissions with a template.
    pub templates: TemplateMetrics,
    /// Tells what an operation would lose.
    pub inspector: Inspector,
    /// What the GPUs of each node are doing.
    pub gpu_samples: LatestSamples,
    /// Live status of the servers.
    pub cluster_status: Arc<dyn ClusterStatus>,
    /// Reads the controllers' cache. It is set when they start.
    pub host_loads: Arc<OnceLock<HostLoads>>,
    /// SHA-256 of the installation's CA certificate, for enrolment tokens.
    pub ca_sha256: Arc<str>,
    /// The installation's CA certificates in PEM, for kubeconfigs and agents.
    pub ca_pem: Arc<str>,
    /// The host names at which clients see a public certificate instead of one from that CA.
    pub public_names: PublicNames,
    /// Decides which destinations URLs from project members may reach.
    pub outbound: Guard,
    /// Warnings from the admission of the current write. [`Self::with_author`] gives each request its own.
    pub admission_warnings: Arc<Mutex<Vec<String>>>,
}

/// Returns true if the gateway serves a public certificate for a host name.
pub type PublicNames = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// Returns the slots that are used on each connected cluster.
pub type HostLoads = Box<dyn Fn() -> BTreeMap<String, usize> + Send + Sync>;

impl Context {
    /// Returns the stored objects of type `K`.
    pub(crate) fn api<K: Resource>(&self) -> Api<'_, K> {
        self.backend.objects.api()
    }

    /// Replaces the warnings from admission, and returns the previous ones.
    pub(crate) fn replace_warnings(&self, warnings: Vec<String>) -> Vec<String> {
        let mut current = self.admission_warnings.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut current, warnings)
    }

    /// Returns a context whose writes carry audit events from `author`.
    #[must_use]
    pub fn with_author(&self, author: Arc<dyn AuditAuthor>) -> Self {
        Self {
            backend: self.backend.with_author(author),
            admission_warnings: Arc::default(),
            ..self.clone()
        }
    }

    /// Returns a context that discards all writes, for dry runs.
    pub(crate) fn dry_run(&self) -> Self {
        Self {
            backend: self.backend.dry_run(),
            ..self.clone()
        }
    }
}
