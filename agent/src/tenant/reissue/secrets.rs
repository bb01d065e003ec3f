//! The objects in which Kubernetes keeps tokens and CAs for good.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use hanse_api::fleet::intent::TenantPki;
use hanse_crypto::pki::load_certs;
use hanse_k8s::{ApiClient, ApiError, Metadata, Resource, Selection, optional};
use serde::Deserialize;
use serde_json::json;
use std::ops::ControlFlow;

/// Maximum number of Secrets that one pass renews.
const MAX_SECRETS: usize = 256;
/// The ConfigMap from which aggregated APIs learn which client certificates to accept.
const EXTENSION_TRUST: &str = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";

/// The fields of a token Secret, or of the ConfigMap [`EXTENSION_TRUST`].
#[derive(Deserialize)]
struct Holder {
    metadata: Metadata,
    #[serde(default)]
    data: Data,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
struct Data {
    token: String,
    client_ca_file: String,
}

/// Returns the `kid` of the token that a Secret has in base64.
fn key_id_of(encoded: &str) -> Option<String> {
    #[derive(Deserialize)]
    struct Header {
        kid: String,
    }

    let token = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
    let (header, _) = token.split_once('.')?;
    let header: Header = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(header).ok()?).ok()?;
    Some(header.kid)
}

/// Removes the tokens that no key of `pki` has signed from their Secrets, so that the controller manager issues new
/// ones. Returns a description of what remains.
///
/// Kubernetes rejects such a token as soon as its Secret has another. It therefore stays while its key is trusted, or
/// its copies outside the cluster would get no grace period.
pub(super) async fn renew_tokens(api: &ApiClient, pki: &TenantPki) -> Result<Option<String>, ApiError> {
    let trusted = Vec::from_iter(pki.authorities().filter_map(|authority| authority.token_key_id()));

    let mut outdated = Vec::new();
    let collect = |secret: Holder| {
        if key_id_of(&secret.data.token).is_some_and(|id| !trusted.contains(&id)) {
            outdated.push(secret.metadata);
        }
        if outdated.len() < MAX_SECRETS {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    };
    let secrets = Selection::at("/api/v1/secrets").with("fieldSelector", "type=kubernetes.io/service-account-token");
    api.for_each(&secrets, collect).await?;

    // The next pass shows whether they have got tokens of the new key.
    let mut pending = (!outdated.is_empty()).then(|| "renewing the tokens in its Secrets".to_owned());
    for Metadata {
        namespace,
        name,
        resource_version,
        ..
    } in outdated
    {
        let path = Resource::core("secrets", true).path(&namespace, &name);
        let patch = json!({ "metadata": { "resourceVersion": resource_version }, "data": { "token": null } });
        if let Err(error) = optional(api.merge(&path, &patch).await) {
            pending = Some(format!("delete the Secret {namespace}/{name} if this lasts: {error}"));
        }
    }
    Ok(pending)
}

/// Makes aggregated APIs forget the CAs that `pki` no longer has. The API server only ever adds to their list, but
/// writes it anew once it is deleted.
pub(super) async fn forget_retired_cas(api: &ApiClient, pki: &TenantPki) -> Result<(), ApiError> {
    let Some(published) = optional(api.get::<Holder>(EXTENSION_TRUST).await)? else {
        return Ok(());
    };

    let trusted = load_certs(&pki.ca_bundle()).unwrap_or_default();
    let listed = load_certs(&published.data.client_ca_file).unwrap_or_default();
    if listed.iter().any(|ca| !trusted.contains(ca)) {
        optional(api.delete(EXTENSION_TRUST, &published.metadata.uid).await)?;
    }
    Ok(())
}
