//! The stored grants, each of which backs the access and refresh tokens that one authorization code yields.

use super::OAuthError;
use hanse_api::access::{OidcClient, OidcGrant, OidcGrantSpec};
use hanse_api::status::ApiResult;
use hanse_apiserver::backend::Backend;
use hanse_auth::authn::sessions;
use hanse_state::objects::{Stored, retry_on_conflict};

/// Reads a grant. Returns `None` if it is missing, expired or invalidated by a sign-out.
pub(super) async fn get_active_grant(backend: &Backend, name: &str) -> ApiResult<Option<Stored<OidcGrant>>> {
    let grant = backend.objects.api::<OidcGrant>().get_readable(name).await?;
    let Some(grant) = grant.filter(|grant| backend.clock.wall() < grant.spec.expires) else {
        return Ok(None);
    };

    // Signing out of all sessions also ends the user's grants.
    if sessions::is_signed_out(&backend.objects, &grant.spec.user, "", grant.created).await? {
        return Ok(None);
    }
    Ok(Some(grant))
}

/// Deletes a grant, which invalidates its access and refresh tokens.
pub(super) async fn revoke_grant(backend: &Backend, name: &str) -> Result<(), OAuthError> {
    retry_on_conflict(|| async {
        if let Some(grant) = get_active_grant(backend, name).await? {
            backend.objects.commit(vec![grant.delete()]).await?;
        }
        Ok(())
    })
    .await
}

/// Returns true if the grant belongs to this client.
pub(super) fn belongs_to_client(grant: &OidcGrantSpec, client: &OidcClient) -> bool {
    grant.client == client.metadata.name && grant.client_uid == client.metadata.uid
}
