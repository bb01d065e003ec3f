//! The content of the Secrets that change while the pods keep running.

use crate::connected_cluster::host_secrets::{Files, add_pair};
use crate::error::AgentError;
use crate::proxy::egress::Selector;
use crate::store::service::StoreGrant;
use crate::tenant::api_tasks::keys;
use crate::tenant::certificates::{self, KeyStore};
use crate::tenant::renewal;
use hanse_api::Timestamp;
use hanse_api::fleet::intent::TenantIntent;
use std::cell::RefCell;
use std::net::Ipv4Addr;
use std::time::Duration;

/// Minimum lifetime of a certificate. The worker, the kubelet and the program each need minutes to pass on a new one.
const MIN_LIFETIME: Duration = Duration::from_secs(3600);

impl KeyStore for RefCell<Files> {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, AgentError> {
        Ok(self.borrow().get(name).cloned().map(String::into_bytes))
    }

    fn write(&self, name: &str, content: &str) -> Result<(), AgentError> {
        self.borrow_mut().insert(name.to_owned(), content.to_owned());
        Ok(())
    }
}

/// Returns `current` with valid certificates. If one is damaged, all are issued again.
pub(super) fn pki(
    current: Files,
    intent: &TenantIntent,
    lifetime: Duration,
    now: Timestamp,
) -> Result<Files, AgentError> {
    let tenant = &intent.tenant;
    let pki = keys(intent)?;
    let files = RefCell::new(current);
    let update = || {
        certificates::ensure(intent, &files, pki, Ipv4Addr::LOCALHOST.into(), now)?;
        renewal::renew(tenant, &files, pki, lifetime.max(MIN_LIFETIME), now)
    };
    update().or_else(|_damaged| update())?;
    Ok(files.into_inner())
}

/// Returns the client certificates for the agent's store and egress proxy: `current` if they are those of `grant`.
pub(super) fn store(current: Files, grant: &StoreGrant, now: Timestamp) -> Result<Files, AgentError> {
    let mut files = grant.files(current, now)?;
    for selector in Selector::ALL {
        let name = format!("egress-{}", selector.name());
        if !files.contains_key(&format!("{name}.crt")) {
            add_pair(&mut files, &name, grant.issue_egress(selector, now)?);
        }
    }
    Ok(files)
}
