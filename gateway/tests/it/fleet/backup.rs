//! Tests of the backup endpoint: authorization, scope, and termination when access is revoked.

use crate::fixture::{Fixture, TENANT, soon};
use bytes::Bytes;
use futures::StreamExt as _;
use hanse_api::access::GROUP_ADMINS;
use hanse_api::kinds::ACCESS_KEYS;
use hanse_api::status::ApiResult;
use hanse_gateway::{BackupScope, BackupStream, Backups, access_key};
use hanse_state::StoreError;
use hanse_state::objects::ObjectKey;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use serde_json::json;
use std::sync::Arc;

/// Fake backup source that sends one chunk. A full backup then stays open forever, and a tenant backup ends.
#[derive(Default)]
struct FakeBackups(Mutex<Vec<BackupScope>>);

#[async_trait::async_trait]
impl Backups for FakeBackups {
    async fn create_backup(&self, scope: BackupScope) -> Result<BackupStream, StoreError> {
        self.0.lock().push(scope.clone());
        let chunk = futures::stream::iter([Ok(Bytes::from_static(b"piece"))]);
        Ok(match scope {
            BackupScope::Everything => chunk.chain(futures::stream::pending()).boxed(),
            BackupScope::Tenant(_) | BackupScope::Group(_) => chunk.boxed(),
        })
    }

    async fn import(&self, _key: &ObjectKey, _uid: &str, _file: BackupStream) -> ApiResult<String> {
        Err(hanse_state::objects::ObjectError::Store(StoreError::NoLeader).into())
    }
}

async fn fixture() -> (Fixture, Arc<FakeBackups>) {
    let backups = Arc::new(FakeBackups::default());
    let fixture = Fixture::with(|deps| deps.backups = Arc::clone(&backups) as _).await;
    (fixture, backups)
}

#[tokio::test]
async fn only_administrators_get_a_backup() {
    let (fixture, backups) = fixture().await;
    fixture
        .put(
            &hanse_api::kinds::PROJECTS,
            "",
            "default",
            json!({ "members": [{ "kind": "User", "name": "bob", "clusterRole": "loft-management-project-admin" }] }),
        )
        .await;
    let tenant_backup = "/backup?project=default&name=demo";
    fixture.client(None).get(tenant_backup).await.fails(401);
    let rejection = fixture.bob().get(tenant_backup).await.fails(403);
    assert!(
        rejection["message"].as_str().unwrap().contains("cannot get path"),
        "{rejection}"
    );
    let narrow = "narrow";
    fixture
        .put(
            &ACCESS_KEYS,
            "",
            narrow,
            json!({ "user": "admin", "secretSha256": hanse_crypto::pki::sha256_hex(b"narrow-secret"),
                "binding": { "ownerUid": "uid-admin", "scopeUids": { "projects/default": "uid-default" } },
                "scope": { "projects": [{ "project": "default" }] } }),
        )
        .await;
    let scoped = fixture.client(Some(access_key(narrow, "narrow-secret")));
    scoped.get(tenant_backup).await.fails(403);
    for client in [&scoped, &fixture.bob()] {
        client.get("/storage").await.fails(403);
        client.post("/storage", &json!({ "builtInLimit": {} })).await.fails(403);
        client.get("/keyring").await.fails(403);
        client
            .post("/keyring?step=add&generation=0", &json!({}))
            .await
            .fails(403);
    }
    assert!(
        backups.0.lock().is_empty(),
        "no backup was started for unauthorized callers"
    );
    let response = fixture.admin().get(tenant_backup).await;
    assert_eq!((response.code.as_u16(), response.text.as_str()), (200, "piece"));
    assert_eq!(response.headers["content-type"], "application/octet-stream");
    assert_eq!(*backups.0.lock(), [BackupScope::Tenant(TENANT.to_owned())]);
}

#[tokio::test]
async fn backup_of_missing_or_malformed_target_is_rejected() {
    let (fixture, _) = fixture().await;
    let admin = fixture.admin();
    admin.get("/backup?project=default&name=none").await.fails(404);
    for malformed in [
        "/backup?project=default",
        "/backup?name=demo",
        "/backup?project=..&name=demo",
    ] {
        admin.get(malformed).await.fails(400);
    }
    admin.post("/backup", &json!({})).await.fails(405);
    let fixture = Fixture::start().await;
    fixture.admin().get("/backup").await.fails(503);
}

#[tokio::test]
async fn backup_is_aborted_when_its_key_is_revoked() {
    let (fixture, _) = fixture().await;
    fixture.user("second", &[GROUP_ADMINS]).await;
    fixture.key("second", "second").await;
    let second = fixture.client(Some(access_key("second", "second-secret")));
    let response = second.open(second.request("GET", "/backup", &[], "")).await;
    let mut body = response.into_body();
    let chunk = soon(body.frame()).await.unwrap().unwrap();
    assert_eq!(chunk.into_data().unwrap(), "piece");
    fixture.remove(&ACCESS_KEYS, "", "second").await;
    let broken = soon(body.frame()).await.unwrap();
    assert!(
        broken.is_err(),
        "the stream must fail rather than end as if it were complete"
    );
}
