//! Admission of a project's connection to Vault.

use crate::admission::AuthzContext;
use hanse_api::access::Project;
use hanse_api::kinds::PROJECTS;
use hanse_api::status::ApiResult;
use hanse_apiserver::errors;
use hanse_net::http_client::{Trust, tls_config};

/// Rejects changed settings with which no request could be sent.
pub(super) fn admit_project(authz: AuthzContext<'_>, old: &Project, new: &Project) -> ApiResult<()> {
    let vault = &new.spec.vault;
    if !vault.enabled || *vault == old.spec.vault {
        return Ok(());
    }

    let invalid = |field: &str, problem: &str| errors::invalid_field(&PROJECTS, new.name(), field, problem);
    let ca = &vault.ca_certificates;
    if !ca.is_empty() && tls_config(&Trust::Pinned(ca.clone())).is_err() {
        return Err(invalid("spec.vault.caCertificates", "must be PEM certificates"));
    }

    let allowed = authz.context.outbound.check_url(&vault.address);
    allowed.map_err(|error| invalid("spec.vault.address", &error.to_string()))
}
