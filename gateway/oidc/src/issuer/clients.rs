//! Lookup and authentication of OIDC clients.

use super::grants::belongs_to_client;
use super::{OAuthError, credentials_of};
use ::http::StatusCode;
use ::http::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::ObjectMeta;
use hanse_api::access::{OidcClient, OidcGrantSpec};
use hanse_api::kinds::OIDC_CLIENTS;
use hanse_api::ownership::OwnerReference;
use hanse_api::status::ApiResult;
use hanse_apiserver::backend::Backend;
use hanse_apiserver::query::{Query, decode};
use hanse_crypto::pki::sha256_hex;
use hanse_state::objects::{Api, Op, Stored};

/// Looks up a client in local state, so that unauthenticated requests cannot load the leader.
pub(super) async fn find_client(backend: &Backend, id: &str) -> ApiResult<Option<OidcClient>> {
    if hanse_api::name::check_subdomain(id).is_err() {
        return Ok(None);
    }
    let client = get_live(backend.objects.api().local(), id).await?;
    Ok(client.map(|client| client.object))
}

/// Reads a client, unless it is being deleted.
async fn get_live(clients: Api<'_, OidcClient>, name: &str) -> ApiResult<Option<Stored<OidcClient>>> {
    let client = clients.get_readable(name).await?;
    Ok(client.filter(|client| client.metadata.deletion_timestamp.is_none()))
}

/// Returns an operation that requires the client to be unchanged since it authenticated. Deleting a client or changing
/// its secret therefore takes effect immediately.
pub(super) async fn require_client_unchanged(backend: &Backend, client: &OidcClient) -> Result<Op, OAuthError> {
    let name = &client.metadata.name;
    let current = get_live(backend.objects.api(), name).await?;
    let same = |current: &Stored<OidcClient>| {
        current.metadata.uid == client.metadata.uid
            && current.spec.client_secret_sha256 == client.spec.client_secret_sha256
    };
    Ok(current.filter(same).ok_or_else(invalid_client)?.require())
}

/// Returns true if the grant's client still exists.
pub(super) async fn client_exists(backend: &Backend, grant: &OidcGrantSpec) -> ApiResult<bool> {
    let client = get_live(backend.objects.api(), &grant.client).await?;
    Ok(client.is_some_and(|client| belongs_to_client(grant, &client)))
}

/// Makes `client` the owner of an object, so that the object is deleted with it.
pub(super) fn owned_by(client: &OidcClient, mut meta: ObjectMeta) -> ObjectMeta {
    meta.owner_references = vec![OwnerReference {
        api_version: OIDC_CLIENTS.api_version(),
        kind: OIDC_CLIENTS.kind.to_owned(),
        name: client.metadata.name.clone(),
        uid: client.metadata.uid.clone(),
        ..OwnerReference::default()
    }];
    meta
}

fn invalid_client() -> OAuthError {
    let reason = "the client is unknown, or its secret is wrong";
    OAuthError::Protocol(StatusCode::UNAUTHORIZED, "invalid_client", reason.into())
}

/// Authenticates the client that sent a request.
pub(super) async fn authenticate_client(
    backend: &Backend,
    headers: &HeaderMap,
    form: &Query,
) -> Result<OidcClient, OAuthError> {
    let credentials = parse_credentials(headers, form)?;
    let client = find_client(backend, &credentials.id)
        .await?
        .ok_or_else(invalid_client)?;
    if verify_secret(&client, credentials.secret.as_deref()) {
        Ok(client)
    } else {
        Err(invalid_client())
    }
}

fn verify_secret(client: &OidcClient, secret: Option<&str>) -> bool {
    let stored_hash = &client.spec.client_secret_sha256;
    match secret {
        Some(secret) if !stored_hash.is_empty() => {
            let hash = sha256_hex(secret.as_bytes());
            verify_slices_are_equal(hash.as_bytes(), stored_hash.as_bytes()).is_ok()
        }
        Some(_) => false,
        None => client.spec.public && stored_hash.is_empty(),
    }
}

#[derive(Debug, PartialEq, Eq)]
struct ClientCredentials {
    id: String,
    secret: Option<String>,
}

/// Reads the client ID and secret from the header or from the form, but not from both (RFC 6749, section 2.3.1).
fn parse_credentials(headers: &HeaderMap, form: &Query) -> Result<ClientCredentials, OAuthError> {
    let invalid_request = |reason: &str| OAuthError::bad_request("invalid_request", reason);
    let id = form.non_empty("client_id");
    let secret = form.non_empty("client_secret");

    let Some(header) = headers.get(AUTHORIZATION) else {
        let id = id.ok_or_else(|| invalid_request("client_id is missing"))?.to_owned();
        let secret = secret.map(str::to_owned);
        return Ok(ClientCredentials { id, secret });
    };

    let Some((basic_id, basic_secret)) = parse_basic(header) else {
        return Err(invalid_request(
            "the Authorization header is not valid Basic authentication",
        ));
    };
    if secret.is_some() || id.is_some_and(|id| id != basic_id) {
        return Err(invalid_request("the client used more than one authentication method"));
    }

    Ok(ClientCredentials {
        id: basic_id,
        secret: Some(basic_secret).filter(|secret| !secret.is_empty()),
    })
}

/// Returns the client ID and secret in a Basic `Authorization` header. Both are form-encoded.
fn parse_basic(header: &HeaderValue) -> Option<(String, String)> {
    let bytes = STANDARD.decode(credentials_of(header, "basic")?).ok()?;
    let pair = String::from_utf8(bytes).ok()?;
    let (id, secret) = pair.split_once(':')?;
    Some((decode(id, true).ok()?, decode(secret, true).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_must_use_one_authentication_method() {
        let read = |header: Option<&str>, form: &str| {
            let mut headers = HeaderMap::new();
            if let Some(header) = header {
                headers.insert(AUTHORIZATION, header.parse().unwrap());
            }
            parse_credentials(&headers, &Query::parse(form).unwrap()).ok()
        };
        let basic = |pair: &str| format!("Basic {}", STANDARD.encode(pair));
        let expected = |id: &str, secret: Option<&str>| {
            Some(ClientCredentials {
                id: id.into(),
                secret: secret.map(str::to_owned),
            })
        };
        assert_eq!(read(None, "client_id=a&client_secret=b"), expected("a", Some("b")));
        assert_eq!(read(None, "client_id=a"), expected("a", None));
        assert_eq!(read(Some(&basic("a:b%2Bc")), ""), expected("a", Some("b+c")));
        assert_eq!(read(Some(&basic("a:b")), "client_id=a"), expected("a", Some("b")));
        assert_eq!(read(Some(&basic("a:")), ""), expected("a", None));
        for (header, form) in [
            (None, ""),
            (Some(basic("a:b")), "client_id=c"),
            (Some(basic("a:b")), "client_secret=b"),
            (Some("Bearer x".to_owned()), "client_id=a"),
            (Some("Basic %".to_owned()), ""),
            (Some(basic("a")), ""),
        ] {
            assert_eq!(read(header.as_deref(), form), None, "{header:?} {form}");
        }
    }

    #[test]
    fn secret_is_required_exactly_when_the_client_has_one() {
        let mut client = OidcClient::default();
        assert!(!verify_secret(&client, None) && !verify_secret(&client, Some("")));
        client.spec.client_secret_sha256 = sha256_hex(b"secret");
        assert!(verify_secret(&client, Some("secret")));
        assert!(!verify_secret(&client, Some("other")) && !verify_secret(&client, None));
        client.spec.public = true;
        assert!(!verify_secret(&client, None), "a client with a secret must present it");
        client.spec.client_secret_sha256.clear();
        assert!(verify_secret(&client, None) && !verify_secret(&client, Some("secret")));
    }
}
