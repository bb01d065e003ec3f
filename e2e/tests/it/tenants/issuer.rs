//! Verifies service account tokens as a cloud provider does, with the `openidconnect` crate.

use anyhow::Result;
use hanse_e2e::Installation;
use openidconnect::core::{CoreIdToken, CoreIdTokenVerifier, CoreProviderMetadata};
use openidconnect::{ClientId, HttpRequest, HttpResponse, IssuerUrl, Nonce};
use std::io;

/// Discovers `issuer` without credentials, and verifies a token with the default audience.
pub fn verify(installation: &Installation, issuer: &str, token: &str) -> Result<()> {
    let fetch = |request: HttpRequest| -> io::Result<HttpResponse> {
        let body = installation.run(&format!(
            "curl -fsS --noproxy '*' --cacert {} {}",
            installation.ca_file(),
            request.uri()
        ));
        Ok(HttpResponse::new(body.map_err(io::Error::other)?.into_bytes()))
    };
    let issuer = IssuerUrl::new(issuer.to_owned())?;
    let provider = CoreProviderMetadata::discover(&issuer, &fetch)?;
    let audience = ClientId::new(hanse_api::tenants::issuer::IN_CLUSTER.to_owned());
    let verifier = CoreIdTokenVerifier::new_public_client(audience, issuer, provider.jwks().clone())
        .set_allowed_algs(provider.id_token_signing_alg_values_supported().clone());
    let token: CoreIdToken = token.trim().parse()?;
    token.claims(&verifier, |_: Option<&Nonce>| Ok::<(), String>(()))?;
    Ok(())
}

/// Returns the issuer in the status of a tenant cluster.
pub fn of(installation: &Installation, tenant: &str) -> Result<String> {
    installation.management(&["get", "vci", tenant, "-o=jsonpath={.status.serviceAccountIssuer}"])
}
